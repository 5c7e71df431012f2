// Asks for a token, and opens a session with it.

import { Problem, call, useToken } from './api.js';
import { byId, h, patch } from './dom.js';
import { prose, quiet, trouble } from './parts.js';

/** Shows the form until a login succeeds. @param {Problem} refusal The reason why one is needed. @returns {Promise<void>} */
export function logIn(refusal) {
  return new Promise((resolve) => {
    /** @param {unknown} problem */
    const draw = (problem) => patch(byId('main'), h('form.card.login', { onsubmit },
      h('h1', {}, 'Log in'),
      refusal.reason === 'tls-required'
        ? h('p', {}, 'This cluster accepts encrypted connections only. ', h('a', { href: `https://${location.host}/` }, 'Open it with https.'))
        : [
          h('label', { for: 'token' }, 'Token of your account'),
          h('input', { id: 'token', type: 'password', placeholder: 'qt1_…', autocomplete: 'current-password', required: true }),
          Boolean(problem) && trouble(problem),
          h('button.primary', {}, 'Log in'),
          quiet(prose('An administrator, or root on a member, creates one with `quoratectl account token NAME`. The session lasts 12 h.')),
        ]));

    /** @param {SubmitEvent} event */
    async function onsubmit(event) {
      event.preventDefault();
      try {
        // Copying adds blanks and invisible characters, which a header cannot hold.
        useToken(/** @type {HTMLInputElement} */ (byId('token')).value.replace(/[^!-~]/g, ''));
        await call('POST /v1/access:login');
        useToken('');
        resolve();
      } catch (problem) {
        // A session is a change, which needs a majority. Without one, the token serves until the page is closed.
        if (problem instanceof Problem && problem.status >= 500) return resolve();
        useToken('');
        draw(problem);
      }
    }

    draw(refusal.reason === 'unknown-token' ? new Error('your session has ended') : refusal.status === 403 && refusal);
    document.getElementById('token')?.focus();
  });
}

export async function logOut() {
  await call('POST /v1/access:logout').catch((problem) => {
    if (problem.status !== 401) throw problem;
  });
  location.reload();
}

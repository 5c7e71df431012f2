// Opens a session: with a token, or by a visit to the OIDC provider.

import { Problem, call, sleep, useToken } from './api.js';
import { byId, h, patch } from './dom.js';
import { live } from './live.js';
import { prose, quiet, trouble } from './parts.js';

/** Key in `sessionStorage` of the verifier and the view, which the tab keeps while it is at the provider. */
const VISIT = 'oidc';

/** @type {unknown} Why the last login by OIDC has failed. */
let failure;

/** Finishes the login if the browser has just returned from the provider. */
export async function finishLogin() {
  const { code, state, iss, error, error_description: why } = Object.fromEntries(new URLSearchParams(location.search));
  if (!code && !error) return;
  const { verifier, view = '' } = JSON.parse(sessionStorage.getItem(VISIT) ?? '{}');
  sessionStorage.removeItem(VISIT);
  history.replaceState(null, '', `/${view}`);
  // Without a visit, the parameters may be those of anybody who has sent a link.
  if (!verifier) return;
  patch(byId('main'), quiet('Logging in…'));
  if (error) failure = new Error(`the provider has refused the login: ${why || error}`);
  else await patiently(() => call('POST /v1/access:finishOidcLogin', { verifier, code, state, issuer: iss }, 20_000)).catch((problem) => (failure = problem));
}

async function visitProvider() {
  const { url, verifier } = await patiently(() => call('POST /v1/access:beginOidcLogin', {}, 20_000));
  sessionStorage.setItem(VISIT, JSON.stringify({ verifier, view: location.hash }));
  location.assign(url);
}

/** Repeats a call that has met the tight limit of calls without a login, and so has had no effect.
 * @template T @param {() => Promise<T>} send @returns {Promise<T>} */
function patiently(send, tries = 5) {
  return send().catch((problem) => (tries > 1 && /^(rate-limited|overloaded)$/.test(problem.reason) ? sleep(600).then(() => patiently(send, tries - 1)) : Promise.reject(problem)));
}

/** Shows the form until a login succeeds. @param {Problem} refusal The reason why one is needed. @returns {Promise<void>} */
export async function logIn(refusal) {
  const oidc = await patiently(() => call('GET /v1/access:loginOptions')).catch((problem) => void (failure ||= problem));
  return new Promise((resolve) => {
    /** @param {unknown} problem @returns {void} */
    const draw = (problem) => patch(byId('main'), h('form.card.login', { onsubmit },
      h('h1', {}, 'Log in'),
      refusal.reason === 'tls-required'
        ? h('p', {}, 'This cluster accepts encrypted connections only. ', h('a', { href: `https://${location.host}/` }, 'Open it with https.'))
        : [
          Boolean(problem) && trouble(problem),
          oidc?.issuer && wayToProvider(oidc),
          h('label', { for: 'token' }, oidc?.issuer ? 'Or the token of a local account' : 'Token of your account'),
          h('input', { id: 'token', type: 'password', placeholder: 'qt1_…', autocomplete: 'current-password', required: true }),
          h(oidc?.issuer ? 'button' : 'button.primary', {}, 'Log in'),
          quiet(prose('An administrator, or root on a member, creates one with `quoratectl account token NAME`. The session lasts 12 h.')),
          // The role `metrics` sees no view.
          refusal.status === 403 && live.caller?.person && h('div.buttons', {}, accountButtons()),
        ]));

    /** @param {Api.LoginOptionsReply} options */
    function wayToProvider({ issuer, redirectUrl }) {
      const [home, label] = [new URL(redirectUrl), `Log in with ${new URL(issuer).hostname}`];
      // The provider sends the browser back to one address, and `sessionStorage` belongs to an address.
      if (home.origin !== location.origin) return h('p', {}, h('a', { href: `${home.origin}/${location.hash}` }, `${label} at ${home.host}`));
      return h('button.primary', { id: 'provider', type: 'button', onclick: () => visitProvider().catch(draw) }, label);
    }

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

    draw(failure || (refusal.reason === 'unknown-token' ? new Error('your session has ended') : refusal.status === 403 && refusal));
    failure = undefined;
    (document.getElementById('provider') ?? document.getElementById('token'))?.focus();
  });
}

/** Returns the buttons of whoever is logged in. */
export const accountButtons = () => [
  live.caller?.person && h('button', { type: 'button', onclick: () => import('./accounts.js').then((it) => it.createSessionToken()) }, 'CLI token'),
  h('button', { type: 'button', onclick: () => logOut().catch((error) => alert(`You are still logged in: ${error.message}`)) }, 'Log out'),
];

async function logOut() {
  await call('POST /v1/access:logout').catch((problem) => {
    if (problem.status !== 401) throw problem;
  });
  location.reload();
}

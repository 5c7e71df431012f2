// The manifest of a container as an editor: it shows what a change would do, and then makes it.

import { call, requestId, update } from './api.js';
import { h } from './dom.js';
import { refresh } from './live.js';
import { difference, saveButton, yaml } from './manifest.js';
import { buttons, card, quiet, table, trouble } from './parts.js';
import { Dialog } from './plan.js';
/** @import { Child } from './dom.js' */
/** @import { Route } from './main.js' */

/** Returns the only container in the text of a manifest.
 * @param {string} text */
async function readContainer(text) {
  const { manifest } = await call('POST /v1/manifest:read', { text });
  if (!manifest?.containers.length || Object.values(manifest).flat().length > 1) {
    throw new Error('The text must describe one container and nothing else. `quoratectl apply` accepts several objects.');
  }
  return manifest.containers[0];
}

/** Returns a function that draws the editor. The text follows the cluster while it has neither edits nor the focus.
 * @param {Route} route */
export function editor(route) {
  const area = Object.assign(document.createElement('textarea'), { spellcheck: false, wrap: 'off', ariaLabel: 'Manifest' });
  let [shown, revision] = ['', ''];
  const forget = () => ((shown = area.value), refresh());
  const rebase = (/** @type {string} */ own) => (revision = own);
  route.hasEdits = () => area.value !== shown;
  return (/** @type {Api.Container} */ it, /** @type {Api.ContainerSpec} */ spec) => {
    if (area.value === shown && document.activeElement !== area) {
      [shown, revision] = [yaml('containers', spec), it.revision];
      if (area.value !== shown) area.value = shown;
      area.rows = Math.min(40, shown.split('\n').length + 2);
    }
    return card('Manifest', quiet('Edit the text, then review the plan. Nothing happens before you confirm it.'), area,
      Number(revision) < Number(it.revision) && h('p.note.warn', { role: 'alert' }, 'The container has changed since you began to edit. Discard your edits to see the new version.'),
      h('div.buttons', {}, buttons([['Show the plan', true, () => plan(it.spec ?? spec, area.value, revision, rebase, forget)], ['Discard edits', true, forget]]),
        saveButton(spec.name, () => area.value)));
  };
}

/** @param {Api.ContainerSpec} before @param {string} text @param {string} ifRevision
 * @param {(revision: string) => unknown} rebase Takes the revision of the user's own change, which is no conflict. @param {() => unknown} done */
async function plan(before, text, ifRevision, rebase, done) {
  const { name } = before;
  const dialog = new Dialog(`Change ${name}`);
  dialog.show(quiet('Planning…'), false);
  try {
    const spec = await readContainer(text);
    if (spec.name !== name) throw new Error('The name cannot be changed here. Use "Rename" in the summary.');
    const { changes: [{ fields, problem, kind }] } = await update('POST /v1/manifest:plan', { manifest: { containers: [spec] } }, [{ containers: [before, spec] }]);
    if (problem) throw new Error([problem.field.replace(/^containers\[0\]\.?/, ''), problem.message, problem.hint].filter(Boolean).join(': '));
    if (kind === 'CHANGE_KIND_NONE' && !fields.length) return dialog.show(quiet('This changes nothing.'), false, 'Close');
    let [restart, id] = [false, requestId()];
    const limits = fields.filter((it) => it.field.startsWith('resources.'));
    const waits = (/** @type {Api.FieldChange} */ it) => it.awaitsStart && !limits.includes(it);
    const choice = fields.some(waits) && h('label', {}, 'Restart', h('select', { onchange: ({ target }) => ([restart, id] = [Boolean(target.value), requestId()]) },
      h('option', { value: '' }, 'later, manually'), h('option', { value: 'now' }, 'now')));
    const rows = fields.map((it) => {
      const [setting, ...values] = difference(it);
      return [setting, ...values.map((value) => h('span.value', {}, value)), waits(it) ? 'at the next start' : 'immediately'];
    });
    const apply = async () => {
      // Limits in a definition wait for a start, so without a restart they have a call of their own.
      const request = { requestId: id, spec: restart ? spec : { ...spec, resources: undefined }, restart, ifRevision };
      ifRevision = (await update('PUT /v1/containers/{spec.name}', request, [before, spec])).revision;
      id = requestId();
      rebase(ifRevision);
      if (restart || !limits.length) return;
      const resources = Object.fromEntries(Object.entries(spec.resources ?? {}).filter(([, amount]) => amount !== '0'));
      await call('POST /v1/containers/{container}:setResources', { requestId: requestId(), container: name, ...resources }, 20_000).catch((problem) => {
        problem.message = `${limits.length < fields.length ? 'the other changes were applied, but ' : ''}setting memory and CPU failed: ${problem.message}`;
        throw problem;
      });
    };
    /** @type {(remark: Child, isBusy?: boolean) => void} */
    const draw = (remark, isBusy) => dialog.show([table(['Setting', 'Before', 'After', 'When'], rows), choice, remark], !isBusy && confirm);
    const confirm = () => {
      draw(quiet('Sending…'), true);
      apply().then(() => (dialog.close(), done()), (problem) => draw(trouble(problem)));
    };
    draw('');
  } catch (problem) {
    dialog.show(trouble(problem), false, 'Close');
  }
}

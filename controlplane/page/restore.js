// The dialog that restores a backup of a container: in place, as a copy, or one file or directory of it.

import { call, requestId } from './api.js';
import { h } from './dom.js';
import { refresh } from './live.js';
import { address, quiet, trouble } from './parts.js';
import { Dialog } from './plan.js';
import { bytes, clock } from './words.js';
/** @import { Child } from './dom.js' */

/** Time to wait for a call that reads the repository. */
const PATIENCE_MS = 120_000;

/** @type {Record<string, string>} */
const MEANINGS = {
  all: 'The container must be stopped. Its files are replaced, and kept as a snapshot for three days. Its shared disks stay as they are. A protected container is refused.',
  copy: 'A new, stopped container gets the files. It has its own addresses, and no ports, group, services, shared disks or writable folders.',
  file: 'The container may be running or stopped. The list of operations shows the result.',
  replace: 'What is there is kept as a snapshot for three days, and excluded files stay in place. A protected container is refused.',
};

/** Lets the user choose one of this cluster's backups of a container.
 * @param {string} target @param {string} container @param {string | undefined} clusterId */
export async function restoreBackup(target, container, clusterId) {
  const dialog = new Dialog(`Restore ${container} from ${target}`);
  dialog.show(quiet('Reading the repository…'), false);
  const listed = await call('GET /v1/backups', { target, name: container, clusterId }, PATIENCE_MS).catch((problem) => dialog.show(trouble(problem), false, 'Close'));
  if (!listed) return;
  // Another container may have had its name before. Agents of 0.4.0 do not tell.
  const backups = listed.backups.filter((it) => it.kind === 'BACKUP_KIND_CONTAINER' && (it.currentName === container || !it.subjectId));
  if (!backups.length) return dialog.show(quiet(`${container} has no backup.`), false, 'Close');
  const labels = backups.map((it) => `${clock(it.takenUnixMs)}, ${bytes(it.bytes)}${it.smeared ? ', not crash-consistent' : ''}${it.pinned ? ', pinned' : ''}`);
  const values = { index: '0', scope: 'copy', name: `${container}-copy`, path: '', to: '', replace: '' };
  let [id, isBusy] = [requestId(), false];

  /** @param {keyof typeof values} key */
  const props = (key) => ({
    disabled: isBusy, oninput: (/** @type {{target: HTMLInputElement}} */ { target }) => (([values[key], id] = [target.value, requestId()]), draw()),
  });
  /** @param {string} label @param {keyof typeof values} key */
  const input = (label, key, placeholder = '') => h('label', { key }, label, h('input', { ...props(key), value: values[key], placeholder, autocapitalize: 'off' }));
  /** @param {string} label @param {keyof typeof values} key @param {Record<string, string> | string[]} options */
  const select = (label, key, options) => h('label', { key }, label,
    h('select', props(key), Object.entries(options).map(([value, text]) => h('option', { value, selected: value === values[key] }, text))));

  /** @param {Child} [remark] */
  function draw(remark) {
    dialog.show([h('div.form', {},
      select('Backup', 'index', labels), select('What', 'scope', { copy: 'all files, as a copy', file: 'one file or directory', all: 'all files, in place' }),
      values.scope === 'copy' && input('New name', 'name'),
      values.scope === 'file' && [input('Path', 'path', 'such as /etc/nginx'), input('Destination', 'to', 'the same path'),
        select('If it exists', 'replace', { '': 'keep it, and fail', yes: 'replace it' })]),
    h('p', {}, MEANINGS[values.scope], values.scope === 'file' && values.replace && ` ${MEANINGS.replace}`), remark], !isBusy && confirm, 'Close');
  }

  /** Returns the address of the view that shows the progress. */
  async function send() {
    const { index, scope, name, path, to, replace } = values;
    const { id: backup, bytes } = backups[Number(index)];
    const request = { requestId: id, target, backup };
    if (scope === 'file') {
      await call('POST /v1/backups:restoreFiles', { ...request, container, path, to, replace: Boolean(replace) }, PATIENCE_MS);
      return `#/operations?filter=${container}`;
    }
    const into = scope === 'copy' ? { spec: await specOfCopy(target, backup, name), copy: true } : { container };
    await call('POST /v1/backups:restore', { ...request, bytes, ...into }, PATIENCE_MS);
    return address('containers', scope === 'copy' ? name : container);
  }

  function confirm() {
    isBusy = true;
    draw(quiet('Sending…'));
    send().then((hash) => dialog.signal.aborted || (dialog.element.close(), (location.hash = hash)), (problem) => {
      // The cluster remembers a refusal under its id.
      if (problem.status >= 400 && problem.status < 500) id = requestId();
      isBusy = false;
      draw(trouble(problem));
    }).then(refresh);
  }

  draw();
}

/** Returns the saved definition without what the original holds or takes part in, as `separate` in ctl/src/commands/backup/restore.rs does.
 * @param {string} target @param {string} backup @param {string} name @returns {Promise<Api.ContainerSpec>} */
async function specOfCopy(target, backup, name) {
  const { definition } = await call('GET /v1/backups:find', { target, backup }, PATIENCE_MS);
  const spec = definition?.manifest?.containers[0];
  if (!spec) throw new Error('The backup contains no container definition.');
  return {
    ...spec, name, networks: spec.networks.map((it) => ({ ...it, address: '', mac: '', clientId: '' })), folders: spec.folders.filter((it) => it.readOnly),
    ports: [], services: [], disks: [], group: '', after: '', isOptional: false,
  };
}

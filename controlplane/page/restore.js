// The form that restores a backup: as a copy, in place, one file or directory of it, or as a container that is gone.

import { all, call } from './api.js';
import { fileBrowser } from './browse.js';
import { h } from './dom.js';
import { form } from './form.js';
import { live } from './live.js';
import { address, link } from './parts.js';
import { storageNames } from './templates.js';
import { bytes, clock } from './words.js';
/** @import { Job } from './form.js' */

/** Time to wait for a call that reads the repository. */
const PATIENCE_MS = 120_000;

/** @type {Record<string, string>} */
const MEANINGS = {
  all: 'The container must be stopped. Its files are replaced, and kept as a snapshot for three days. Paths that backups exclude are emptied. Its shared disks stay as they are. A protected container is refused.',
  copy: 'A new, stopped container gets the files. It has its own addresses, and no ports, group, services, shared disks or writable folders.',
  again: 'The container is created again with its definition and its addresses, and stays stopped. Its shared disks are not restored.',
  file: 'The container may be running or stopped. The list of operations shows the result.',
  replace: 'What is there is kept as a snapshot for three days, and excluded files stay in place. A protected container is refused.',
};

/** Lets the user choose one of the backups of a container.
 * @param {string} target @param {string} container @param {{scope?: string, gone?: Api.Backup}} [more] `gone` is a backup of a container that does not exist here. */
export const restoreBackup = (target, container, { scope, gone } = {}) => form(`Restore ${container} from ${target}`, async (changed) => {
  const ownId = live.cluster?.status.clusterId;
  const [listed, storages] = await Promise.all([call('GET /v1/backups', { target, name: container, clusterId: gone?.clusterId ?? ownId }, PATIENCE_MS), storageNames()]);
  // Another container may have had its name before. Agents of 0.4.0 do not tell.
  const isOwn = (/** @type {Api.Backup} */ it) => (gone ? it.subjectId === gone.subjectId : it.currentName === container || !it.subjectId);
  const backups = listed.backups.filter((it) => it.kind === 'BACKUP_KIND_CONTAINER' && isOwn(it));
  if (!backups.length) throw new Error(`${container} has no backup.`);
  const labels = backups.map((it) => [clock(it.takenUnixMs), bytes(it.bytes), it.smeared && 'not crash-consistent', it.repaired && 'repaired, files may be missing',
    it.leftOut && 'incomplete', it.pinned && 'pinned'].filter(Boolean).join(', '));
  // The container of another cluster may still run there, with its addresses.
  const harmless = gone && gone.clusterId === ownId ? 'again' : 'copy';
  const values = { index: '0', scope: scope ?? harmless, name: `${container}-copy`, container: gone ? '' : container, path: '', storage: '' };
  const files = fileBrowser(target, (path) => ((values.path = path), changed()), changed);
  /** @type {Record<string, string>} */
  const whole = gone ? { again: `all files, as ${container}` } : { all: 'all files, in place' };
  return {
    values,
    isDestructive: ({ scope, replace }) => scope === 'all' || (scope === 'file' && replace),
    fields: ({ index, scope, path, replace }) => [
      { key: 'index', path: 'backup', label: 'Backup', options: Object.fromEntries(labels.entries()), hint: backups[Number(index)].leftOut },
      { key: 'scope', label: 'What', options: { copy: 'all files, as a copy', file: 'one file or directory', ...whole }, hint: MEANINGS[scope] },
      scope === 'copy' && { key: 'name', label: 'New name', isRequired: true },
      /copy|again/.test(scope) && { key: 'storage', label: 'Storage', options: Object.fromEntries([['', 'the one that it had'], ...storages.map((name) => [name, name])]) },
      scope === 'again' && { key: 'readdress', path: 'networks', label: 'Give it new addresses', type: 'checkbox', hint: 'needed if another container has taken its own' },
      scope === 'file' && files(backups[Number(index)].id, path),
      scope === 'file' && { key: 'path', label: 'Path', isRequired: true },
      scope === 'file' && gone && { key: 'container', label: 'Into container', isRequired: true },
      scope === 'file' && { key: 'to', label: 'Destination', hint: 'empty for the same path' },
      scope === 'file' && { key: 'replace', label: 'Replace what is there', type: 'checkbox', hint: replace ? MEANINGS.replace : 'otherwise the restore fails if the path exists' },
    ],
    async submit({ index, scope, name, container: into, path, to, replace, storage, readdress }, job) {
      const { id: backup, bytes, clusterId, subjectId } = backups[Number(index)];
      const request = { requestId: job.id(), target, backup };
      if (scope === 'file') {
        await call('POST /v1/backups:restoreFiles', { ...request, container: into, path, to, replace }, PATIENCE_MS);
        return job.go(`#/operations?filter=${encodeURIComponent(into)}`);
      }
      if (scope === 'all') return job.finish(container, await call('POST /v1/backups:restore', { ...request, bytes, container }, PATIENCE_MS));
      const isCopy = scope === 'copy';
      const { spec, lost } = await savedSpec(target, backup, { name: isCopy ? name : container, storage, isCopy }, job);
      if (isCopy || readdress) spec.networks = spec.networks.map((it) => ({ ...it, address: '', mac: '', clientId: '' }));
      const origin = !isCopy && subjectId ? `${clusterId}/${subjectId}` : '';
      const change = await call('POST /v1/backups:restore', { ...request, bytes, spec, copy: isCopy, origin }, PATIENCE_MS);
      const losses = lost.length > 0 && `It goes without what this cluster no longer has: ${lost.join(', ')}.`;
      const finished = job.finish(spec.name, change);
      if (losses) job.say(`Working… ${losses}`);
      await finished;
      return losses ? [h('p', {}, link('containers', spec.name), ' is restored.'), h('p.note.warn', {}, losses)] : job.go(address('containers', spec.name));
    },
  };
});

/** Returns the saved definition as this cluster can take it, and what it has lost. ctl/src/commands/backup/rebuild.rs also
 * creates missing objects; this does so only for templates, whose files the backup has.
 * @param {string} target @param {string} backup @param {{name: string, storage: string, isCopy: boolean}} wanted @param {Job} job */
async function savedSpec(target, backup, { name, storage, isCopy }, job) {
  const { definition, replacedDisks } = await call('GET /v1/backups:find', { target, backup }, PATIENCE_MS);
  const saved = definition?.manifest;
  if (!saved?.containers.length) throw new Error('The backup contains no container definition.');
  const spec = { ...saved.containers[0], name, storage: storage || saved.containers[0].storage };
  if (isCopy) {
    Object.assign(spec, { ports: [], services: [], disks: [], group: '', after: '', isOptional: false, folders: spec.folders.filter((it) => it.readOnly) });
  }
  /** @type {string[]} */
  const lost = [];
  /** @template T @param {string} kind @param {T[]} used @param {(it: T) => string} nameOf @param {(string | undefined)[]} here */
  const kept = (kind, used, nameOf, here) => used.filter((it) => here.includes(nameOf(it)) || !lost.push(`${kind} ${nameOf(it)}`));
  const names = (/** @type {{name: string}[]} */ objects) => objects.map((it) => it.name);
  const [storages, networks, { folders }, services, disks, groups] = await Promise.all([all('storages'), all('networks'), call('GET /v1/folders'), all('services'), all('disks'), all('groups')]);
  const nodes = names(live.cluster?.nodes ?? []);
  spec.networks = kept('network', spec.networks, (it) => it.network, names(networks));
  spec.folders = kept('folder', spec.folders, (it) => it.name, names(folders));
  spec.services = kept('service', spec.services, (it) => it.name, spec.networks.length ? names(services) : []);
  spec.disks = kept('disk', spec.disks, (it) => it.name, names(disks).filter((disk) => !replacedDisks.includes(disk)));
  spec.possibleOwners = kept('node', spec.possibleOwners, String, nodes);
  spec.preferredOwners = spec.preferredOwners.map((tier) => ({ nodes: kept('node', tier.nodes, String, nodes) })).filter((tier) => tier.nodes.length);
  if (spec.group && !kept('group', [spec.group], String, groups.map((it) => it.spec?.name)).length) Object.assign(spec, { group: '', after: '', isOptional: false });
  if (!spec.networks.length) spec.ports = [];
  const place = storages.find((it) => it.name === spec.storage);
  if ((place?.directory || place?.local) && spec.privileges !== 'PRIVILEGES_SYSTEM') spec.diskBytes = '0';
  const layers = [];
  for (const layer of [spec.template, ...spec.applicationTemplates]) layers.push(await templateHere(saved.templates.find((it) => it.name === layer), job) ?? layer);
  [spec.template, ...spec.applicationTemplates] = layers;
  return { spec, lost: [...new Set(lost)] };
}

/** Returns the name of the template that has the same files here, and registers one if there is none.
 * @param {Api.Template | undefined} saved @param {Job} job */
async function templateHere(saved, job) {
  if (!saved) return undefined;
  const here = await all('templates');
  const same = here.filter((it) => it.digest === saved.digest && it.path === saved.path && it.kind === saved.kind);
  // A template of that name may have other files by now, which the container was not built on.
  const stem = saved.name.slice(0, 50);
  for (let number = 1; ; number++) {
    const name = number === 1 ? saved.name : `${stem}-${number}`;
    if (same.some((it) => it.name === name)) return name;
    if (here.some((it) => it.name === name)) continue;
    await call('PUT /v1/templates/{template.name}', { requestId: job.id(name), template: { ...saved, name } });
    return name;
  }
}

// The forms that bring a template to a storage: from the catalogue, from a file, or from a place that a node can read.

import { Problem, all, call, requestId, stream, toBase64 } from './api.js';
import { h } from './dom.js';
import { form, moveRefusal, wrong } from './form.js';
import { prose } from './parts.js';
import { bytes, capital, sentence, word } from './words.js';
/** @import { Job } from './form.js' */

/** The most that `Upload` takes in one call. */
const PART_BYTES = 512 * 1024;
const USUAL_CATALOGUE = 'https://images.linuxcontainers.org';

/** Returns the names of the storages, the shared ones first. */
export async function storageNames() {
  const storages = (await all('storages')).toSorted((one, other) => Number(Boolean(one.local)) - Number(Boolean(other.local)));
  if (!storages.length) throw new Error('The cluster has no storage yet. An admin adds one under Cluster, Storages.');
  return storages.map((it) => it.name);
}

/** Returns a list that fills with the aliases of the catalogue. It stays empty without one. @param {() => void} changed */
export function catalogue(changed, aliases = /** @type {string[]} */ ([])) {
  call('GET /v1/catalogue', {}, 30_000).then(({ entries }) => (aliases.push(...entries.map((it) => it.aliases[0])), changed()), () => {});
  return aliases;
}

/** Shows the progress of an import, and returns its notes. @param {AsyncGenerator<Api.ImportTemplateReply>} steps @param {Job} job */
async function follow(steps, job) {
  for await (const { phase, bytes: done, bytesTotal, template, notes } of steps) {
    if (template) return notes;
    job.say(`${capital(word(phase))}: ${bytes(done)}${bytesTotal === '0' ? '' : ` of ${bytes(bytesTotal)}`}`);
  }
  throw new Error('The import was interrupted. Try again.');
}

/** @param {string} alias @param {string} storage @param {Job} job */
export const fetchTemplate = (alias, storage, job) => follow(stream('POST /v1/templates:fetch', { requestId: requestId(), alias, storage }, job.signal), job);

export const addTemplate = () => form('Add the template', async (changed) => {
  const [storages, { catalogue: url }] = await Promise.all([storageNames(), call('GET /v1/templates', { page: { size: 1 } })]);
  const aliases = url ? catalogue(changed) : [];
  return {
    meaning: 'A template is the operating system that a container begins with. Keep this dialog open until it is imported.',
    values: { from: 'catalogue', url: url || USUAL_CATALOGUE, storage: storages[0] },
    fields: ({ from }) => [
      { key: 'from', label: 'From', options: { catalogue: 'the catalogue', file: 'a file on this computer', source: 'a URL, a registry, or a path on a node' } },
      from === 'catalogue' && { key: 'url', label: 'Catalogue', hint: 'the cluster keeps this address, and a node downloads from it', isRequired: true },
      from === 'catalogue' && { key: 'alias', path: 'source', label: 'System', suggestions: aliases, hint: 'such as debian/13', isRequired: true },
      from === 'file' && { key: 'file', path: 'source', label: 'Archive', type: 'file', hint: 'a tar archive of a root file system, or of an OCI image', isRequired: true },
      from === 'source' && { key: 'source', label: 'Source', isRequired: true },
      from !== 'catalogue' && { key: 'name', label: 'Name', isRequired: true },
      { key: 'storage', label: 'Storage', options: storages },
      from !== 'catalogue' && { key: 'isPlain', label: 'Leave out capabilities and ACLs', type: 'checkbox', hint: 'NFS cannot keep them' },
    ],
    async submit({ from, alias, file, source, name, storage, isPlain, url: wanted }, job) {
      /** @type {Api.ImportTemplateRequest['leaveOut']} */
      const leaveOut = isPlain ? ['TEMPLATE_TRAIT_CAPABILITIES', 'TEMPLATE_TRAIT_ATTRIBUTES'] : [];
      const fetched = () => withCatalogue(wanted, url, () => fetchTemplate(alias, storage, job));
      const importFrom = (/** @type {Api.Asked<Api.ImportTemplateRequest>} */ place) =>
        follow(stream('POST /v1/templates/{name}:import', { requestId: job.id(), name, storage, leaveOut, ...place }, job.signal), job);
      const notes = await (from === 'catalogue' ? fetched() : from === 'file' ? uploaded(file, storage, job, importFrom) : importFrom({ source }))
        .catch(moveRefusal('source', 'alias', ''));
      return notes.length > 0 && [h('p.note.good', {}, 'The template is imported.'), notes.map((note) => h('p', {}, prose(sentence(note))))];
    },
  };
});

/** Sets the cluster's catalogue for `use`, and puts the old one back if that fails.
 * @template T @param {string} wanted @param {string} old @param {() => Promise<T>} use */
async function withCatalogue(wanted, old, use) {
  if (wanted === old) return use();
  await call('PUT /v1/catalogue', { requestId: requestId(), url: wanted });
  return use().catch(async (problem) => {
    await call('PUT /v1/catalogue', { requestId: requestId(), url: old });
    throw problem;
  });
}

/** Uploads a file for `use`, and leaves nothing behind.
 * @template T @param {File} file @param {string} storage @param {Job} job @param {(place: {upload: string, node: string, source: string}) => Promise<T>} use */
async function uploaded(file, storage, job, use) {
  const place = { storage, upload: `u${requestId().replaceAll('-', '')}`, node: '' };
  try {
    for (let offset = 0; offset === 0 || offset < file.size; offset += PART_BYTES) {
      job.signal.throwIfAborted();
      job.say(`Uploading: ${bytes(offset)} of ${bytes(file.size)}`);
      const data = toBase64(new Uint8Array(await file.slice(offset, offset + PART_BYTES).arrayBuffer()));
      place.node = (await call('POST /v1/storages/{storage}:upload', { ...place, offset: String(offset), data }, 120_000)).node;
    }
    return await use({ upload: place.upload, node: place.node, source: file.name });
  } catch (problem) {
    await call('POST /v1/storages/{storage}:upload', { ...place, discard: true }).catch(() => {});
    throw problem;
  }
}

/** @param {string} template */
export const syncTemplate = (template) => form(`Bring template ${template} back`, async () => {
  const [storages, { containers }] = await Promise.all([storageNames(), call('GET /v1/containers:search', { text: template })]);
  const container = containers.find((it) => it.template === template)?.name;
  const storage = container && (await call('GET /v1/containers/{container}', { container })).container?.spec?.storage;
  return {
    meaning: 'The source must have the same files as the template had. Restoring a backup of one of its containers as a copy brings it back too.',
    values: { storage },
    fields: () => [{ key: 'storage', label: 'Storage', options: storages, isRequired: true },
      { key: 'source', label: 'Source', hint: 'a URL, a registry, or a path on a node; empty for another storage that has it' }],
    async submit({ storage, source }, job) {
      for await (const { nodes } of stream('POST /v1/templates:sync', { requestId: job.id(), templates: [template], storage, source }, job.signal)) {
        const { node, problem } = nodes.find((it) => it.problem) ?? {};
        if (problem) throw new Problem({ detail: `${node}: ${problem.message}`, hint: problem.hint, status: 400 });
        if (nodes.length && nodes.every((it) => it.wasThere)) throw wrong('storage', `${storage} has the template already`);
      }
    },
  };
});

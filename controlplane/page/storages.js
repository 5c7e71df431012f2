// The form that adds a storage.

import { call } from './api.js';
import { h } from './dom.js';
import { faultsOf, reported } from './findings.js';
import { form, moveRefusal, readValues } from './form.js';
import { live } from './live.js';
import { prose } from './parts.js';
/** @import { Field } from './form.js' */

/** @type {Record<string, {label: string, hint: string, place: Omit<Field, 'isRequired'>}>} */
const KINDS = {
  mirror: {
    label: 'mirror on the nodes\' disks', hint: 'Two nodes keep a copy of each volume. They need DRBD.',
    place: { key: 'path', label: 'Directory', hint: 'the same path on every node, such as /var/lib/quorate/mirror' },
  },
  loop: {
    label: 'NFS or another share, one image for each volume', hint: 'Every node must have mounted the share.',
    place: { key: 'path', label: 'Directory', hint: 'the same path on every node, such as /mnt/share' },
  },
  directory: {
    label: 'cluster file system, with plain files', hint: 'Every node must have mounted it. On NFS, choose images.',
    place: { key: 'path', label: 'Directory', hint: 'the same path on every node' },
  },
  rbd: { label: 'Ceph pool', hint: 'Every node needs ceph-common and the key of the user.', place: { key: 'pool', label: 'Pool' } },
  san: {
    label: 'LUN of a SAN', hint: 'Two nodes prove the fence, and the LUN is formatted. One that holds other data is refused.',
    place: { key: 'device', label: 'Device', hint: 'its path in /dev/disk/by-id' },
  },
  local: {
    label: 'local directory, without failover', hint: 'A container stays on its first node, and is down while that node is.',
    place: { key: 'path', label: 'Directory', hint: 'the same path on every node' },
  },
};

export const addStorage = () => form('Add the storage', {
  meaning: 'A storage holds the files of containers. The nodes test it before it is added.',
  values: { kind: 'mirror', encrypt: live.caller?.encrypted },
  fields: ({ kind }) => [
    { key: 'name', label: 'Name', isRequired: true },
    { key: 'kind', label: 'Kind', options: Object.fromEntries(Object.entries(KINDS).map(([name, it]) => [name, it.label])), hint: KINDS[kind].hint },
    { ...KINDS[kind].place, isRequired: true },
    kind === 'rbd' && { key: 'user', label: 'Ceph user', hint: 'empty for quorate' },
    hasSize(kind) && { key: 'size', label: 'Size of a volume', hint: 'for containers that set none; empty for 10GiB' },
    kind === 'mirror' && { key: 'encrypt', label: 'Encrypt the traffic between the copies', type: 'checkbox', hint: 'it uses WireGuard, on UDP port 7443' },
  ],
  async submit(values, job) {
    const { name, kind, size, user, encrypt } = values;
    const { key } = KINDS[kind].place;
    const place = { [key]: values[key], user: kind === 'rbd' ? user : '', size: hasSize(kind) ? size || '10GiB' : '' };
    const { storages: [storage] } = await readValues({ storages: [{ name, [kind]: place }] });
    const settings = kind === 'mirror' && encrypt ? { encrypt } : undefined;
    job.say('The nodes test the storage…');
    await call('PUT /v1/storages/{storage.name}', { requestId: job.id(), storage: { ...storage, settings }, probe: true }, 180_000).catch(moveRefusal(key, 'storage'));
    const read = async () => (await call('GET /v1/storages/{storage}', { storage: name })).storage;
    const findings = await reported(async () => (await read())?.findings, job);
    if (!(await read())?.lun?.foreign) return faultsOf('storages', name, findings);
    return h('p.note.warn', {}, prose(`The LUN belongs to another cluster, and is unchanged. \`quoratectl storage adopt ${name} --plan\` lists its containers.`));
  },
});

/** @param {string} kind */
const hasSize = (kind) => kind !== 'directory' && kind !== 'local';

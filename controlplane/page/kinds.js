// The kinds of objects, as one table. An entry gives a kind its list, and its page unless it has one of its own.

import { backUp, groupActions, verify } from './actions.js';
import { stateOf } from './alarms.js';
import { all, call } from './api.js';
import { h } from './dom.js';
import { order } from './form.js';
import { isAdmin } from './live.js';
import { copies, degraded, mirrorTable, withCopies } from './mirrors.js';
import { addNetwork } from './networks.js';
import { badge, buttons, inodeBar, link, links, memoryBar, prose, table, volumeBar } from './parts.js';
import { addStorage } from './storages.js';
import { addTarget, changeSchedule, showPassword } from './targets.js';
import { addTemplate } from './templates.js';
import { bytes, count, memberState, nodeState, sentence, span, word } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Cluster } from './live.js' */
/** @import { Offer } from './parts.js' */
/** @import { Tone } from './words.js' */

/**
 * @template T
 * @typedef {object} Kind
 * @property {string} one Name of one object.
 * @property {string} [none] Stands in an empty list, and says what such an object is for.
 * @property {() => unknown} [add] Opens the form with which an admin adds one.
 * @property {(cluster: Cluster) => Promise<T[]> | T[]} all
 * @property {(name: string) => Promise<T | undefined>} [get] Reads one object, if that says more than the list.
 * @property {(it: T, cluster: Cluster) => [string, Tone]} state
 * @property {Record<string, (it: T) => Child>} columns Shown in the list and on the page.
 * @property {(it: T, cluster: Cluster) => [string, Child][]} [facts] Shown on the page.
 * @property {(it: T) => [string, Child][]} [cards] Further sections of the page, by title; empty ones are left out.
 * @property {(it: T) => Child} [actions]
 * @property {string[]} [events] Kinds of the events that name such an object; any if unset.
 * @property {(it: T) => object} [spec] Returns the fields that a manifest gives.
 */

/** @template T @param {Kind<T>} kind */
const kind = (kind) => kind;

/** Offers to remove an object, and then opens the list.
 * @param {string} kind @param {string} name @param {string} meaning @param {(requestId: string) => Promise<unknown>} send @returns {Offer} */
const removal = (kind, name, meaning, send) => ['Remove', isAdmin(), () => order(`Remove ${KINDS[kind].one} ${name}`, meaning,
  (requestId) => send(requestId).then(() => (location.hash = `#/${kind}`)), 'danger'), 'danger'];

/** @param {number} nodes @param {string} fault @param {string} well @returns {[string, Tone]} */
const unlessOn = (nodes, fault, well) => (nodes ? [`${fault} on ${count(nodes, 'node')}`, 'warn'] : [well, 'good']);

/** @type {Record<string, Tone>} Tones of the states of groups and of backends; the others are busy. */
const TONES = {
  running: 'good', ready: 'good', 'partly-running': 'warn', unready: 'warn', held: 'bad', unplaced: 'bad', down: 'bad', empty: 'idle', stopped: 'idle', drained: 'idle',
};
/** @param {string} state @returns {[string, Tone]} */
const toned = (state) => [word(state).replace('-', ' '), TONES[word(state)] ?? 'busy'];
/** @param {Api.Group | undefined} group */
const named = (group) => group && { ...group, name: group.spec?.name ?? '' };

/** @param {Api.Service} it @returns {[string, Tone]} */
function serviceState({ directors, members }) {
  const ready = members.filter((member) => member.state === 'SERVICE_MEMBER_STATE_READY').length;
  if (!members.length) return ['no backends', 'idle'];
  if (directors.some((address) => !address.node)) return ['VIP has no node', 'bad'];
  return [`${ready} of ${members.length} ready`, ready === members.length ? 'good' : ready ? 'warn' : 'bad'];
}

/** @type {Record<string, Tone>} */
const DISK_TONES = { held: 'good', free: 'idle', failed: 'bad', blocked: 'bad' };

const STORAGE_KINDS = /** @type {const} */ (['directory', 'local', 'loop', 'mirror', 'rbd', 'san']);

/** @param {Api.Storage} it @returns {[string, Tone]} */
function storageState({ name, nodesLost }) {
  const [text, tone] = unlessOn(nodesLost, 'lost', 'usable');
  const lacking = degraded().filter((it) => it.storage === name).length;
  return lacking ? [`${text}, ${count(lacking, 'volume lacks', 'volumes lack')} a copy`, 'warn'] : [text, tone];
}

/** @param {Api.BackupTarget} it @returns {[string, Tone]} */
function targetState({ overdue, fault, failing, schedule }) {
  if (overdue || fault) return [overdue ? 'overdue' : 'maintenance failed', 'bad'];
  if (failing) return ['failing', 'warn'];
  return Number(schedule?.everyMs) ? ['scheduled', 'good'] : ['on request', 'idle'];
}

/** @param {string | undefined} ms */
const period = (ms = '0') => ms !== '0' && span(ms);
/** Returns the `keep` fields that are set, as `7 daily, 4 weekly`. @param {Api.BackupSchedule | undefined} schedule */
const retention = (schedule) => Object.entries(schedule ?? {})
  .filter(([key, number]) => key.startsWith('keep') && key !== 'keepWithinMs' && number)
  .map(([key, number]) => `${number} ${key === 'keepLast' ? 'newest' : key.slice(4).toLowerCase()}`).join(', ');

/** @type {Record<string, Kind<any>>} */
export const KINDS = {
  nodes: kind({
    one: 'node',
    all: (cluster) => cluster.nodes,
    state: (/** @type {Api.NodeBrief} */ it) => nodeState(it),
    columns: {
      Role: (it) => word(it.role),
      Containers: (it) => it.containerCount,
      Memory: (it) => memoryBar(it.memoryAssignedBytes, it.memoryBytes),
      Note: (it) => it.faults.join('; '),
    },
  }),
  groups: kind({
    one: 'group',
    none: 'A group keeps containers on one node, and starts them in order. `quoratectl group add` creates one.',
    all: async () => (await all('groups')).flatMap((group) => named(group) ?? []),
    get: async (group) => named((await call('GET /v1/groups/{group}', { group })).group),
    state: (/** @type {Api.Group} */ it) => toned(it.state),
    columns: { Node: (it) => link('nodes', it.node), 'Home node': (it) => link('nodes', it.home), Containers: (it) => it.members.length },
    facts: (it) => [['Failback', it.spec?.failback]],
    cards: ({ why, members }) => [
      ['Why', why.map((line) => h('p', {}, prose(sentence(line))))],
      ['Containers', table(['Name', 'State', 'Starts after', 'Note'],
        members.map((it) => [link('containers', it.container), badge(stateOf({ name: it.container, state: it.state, troubled: false })), it.after, it.text && prose(it.text)]))],
    ],
    actions: groupActions,
    spec: (it) => ({ ...it.spec }),
  }),
  services: kind({
    one: 'service',
    none: 'A service spreads the connections to one address over several containers. `quoratectl service add` creates one.',
    all: () => all('services'),
    get: async (service) => (await call('GET /v1/services/{service}', { service })).service,
    state: serviceState,
    columns: {
      VIPs: (it) => it.directors.map(({ address }) => address).join(', '),
      Ports: (it) => it.rules.map((rule) => `${rule.port}${rule.lastPort ? `-${rule.lastPort}` : ''}/${word(rule.protocol) || 'tcp'}`).join(', '),
    },
    cards: ({ directors, members }) => [
      ['Backends', table(['Name', 'State', 'Node', 'Weight', 'Note'],
        members.map((it) => [link('containers', it.container), badge(toned(it.state)), link('nodes', it.node), it.weight, it.text && prose(it.text)]))],
      ['VIPs', table(['Address', 'Network', 'Node', 'Fault'],
        directors.map((it) => [it.address, link('networks', it.network), link('nodes', it.node), it.fault]))],
    ],
    spec: ({ directors, members, tableVersion, settled, ...given }) => given,
  }),
  disks: kind({
    one: 'disk',
    none: 'A shared disk passes from one container to another. `quoratectl disk add` creates one.',
    all: () => all('disks'),
    get: (disk) => call('GET /v1/disks/{disk}', { disk }).then((reply) => reply.disk && { ...reply.disk, usage: reply.usage }),
    state: (/** @type {Api.Disk} */ it) => withCopies([word(it.state), DISK_TONES[word(it.state)] ?? 'busy'], it.mirror),
    columns: { Holder: (it) => link('containers', it.holder), Location: (it) => it.device || link('storages', it.storage), Mode: (it) => word(it.mode) },
    facts: (/** @type {Api.Disk & { usage?: Api.VolumeUsage }} */ it) => [
      ['Status', prose(it.text)], ['Space', it.usage && volumeBar(it.usage)], ['Inodes', it.usage && inodeBar(it.usage)],
      ['Snapshots', it.snapshots.map(({ name }) => name).join(', ')],
    ],
    cards: ({ members, mirror }) => [
      ['Copies', mirror && copies(mirror)],
      ['Containers', table(['Name', 'Node', 'Rank', 'Note'],
        members.map((it) => [link('containers', it.container), link('nodes', it.node), it.rank, prose(it.text)]))],
    ],
    spec: ({ name, storage, sizeBytes, device, mode, together }) => ({ name, storage, sizeBytes, device, mode, together }),
  }),
  members: kind({
    one: 'member',
    all: (cluster) => cluster.status.members,
    state: (/** @type {Api.Member} */ it, cluster) => memberState(it, cluster.status),
    columns: { 'API address': (it) => it.address?.api, 'Peer address': (it) => it.address?.peer },
    facts: (it, { quorum }) => [
      ['If it is lost', quorum.losses.find((loss) => loss.member === it.id)?.text],
    ],
    events: ['member-added', 'member-removed', 'membership-changed', 'path-lost', 'path-back'],
  }),
  storages: kind({
    one: 'storage',
    none: 'Containers need a storage for their files.',
    add: addStorage,
    all: () => all('storages'),
    get: async (storage) => (await call('GET /v1/storages/{storage}', { storage })).storage,
    state: storageState,
    columns: {
      Kind: (it) => STORAGE_KINDS.find((name) => it[name]),
      Path: (it) => it.san?.device ?? (it.local ?? it.loop ?? it.directory ?? it.mirror)?.path,
      Pool: (it) => it.rbd?.pool,
      Containers: (it) => it.containers,
    },
    facts: ({ checks, mirror, rbd }) => [
      ['Ports', mirror && `from ${mirror.firstPort}`],
      ['Lost copies', mirror && `are replaced after ${span(mirror.replaceAfterMs)}`],
      ['Ceph user', rbd && `client.${rbd.user}`],
      ...checks.map(/** @returns {[string, Child]} */ (it) =>
        [it.remedy ? 'Warning' : 'Safety', prose(it.remedy ? `${it.measured}; ${it.remedy}` : it.measured)]),
    ],
    cards: ({ findings, mirror, mirrors, lun }) => [
      ['Copies', mirror && mirrorTable(mirrors, 50)],
      ['Paths', lun && table(['Node', 'Paths', 'Key'], lun.nodes.slice(0, 50)
        .map((it) => [link('nodes', it.node), badge([`${it.pathsUp} of ${it.paths} up`, it.pathsUp < it.paths ? 'warn' : 'good']), it.key]))],
      ['Volumes', lun && table(['Id', 'Container', 'Size', 'Holder'], lun.volumes.slice(0, 50)
        .map((it) => [it.container, it.orphan ? 'not adopted' : link('containers', it.name), bytes(it.bytes), link('nodes', it.holder)]))],
      ['Status on each node', table(['Node', 'Free', 'Size', 'Sync latency', 'Fault'],
        [...findings].sort((one, other) => Number(one.usable) - Number(other.usable)).slice(0, 50)
          .map((it) => [link('nodes', it.node), bytes(it.bytesFree), bytes(it.bytesTotal), span(it.latencyMs), it.fault]))],
    ],
    actions: ({ name: storage, containers }) => containers === '0' && buttons([removal('storages', storage, 'The files on it stay where they are.',
      (requestId) => call('DELETE /v1/storages/{storage}', { requestId, storage }, 60_000))]),
    events: ['storage-registered', 'storage-marked', 'storage-lost', 'storage-back', 'san-key-revoked', 'san-key-gone',
      'san-reservation-lost', 'san-labels-read', 'san-path-lost', 'san-path-back'],
    spec: ({ name, directory, local, loop, mirror, rbd, san }) => ({ name, directory, local, loop, mirror, rbd, san }),
  }),
  networks: kind({
    one: 'network',
    none: 'Without a network, containers have no address.',
    add: addNetwork,
    all: () => all('networks'),
    state: (/** @type {Api.Network} */ it) => unlessOn(it.findings.filter((found) => found.fault).length, 'lost', 'usable'),
    columns: { Subnet: (it) => it.subnet, Bridge: (it) => it.bridge, 'Addresses in use': (it) => it.addresses },
    facts: (it) => [['Role', word(it.role)], ['Default', it.isDefault && 'for new containers'], ['Gateway', it.gateway], ['Pool', it.pool], ['Members', links('members', it.members)]],
    cards: ({ findings }) => [['Faults', table(['Node', 'Fault'],
      findings.filter((it) => it.fault).slice(0, 50).map((it) => [link('nodes', it.node), it.fault]))]],
    actions: ({ name: network, addresses }) => addresses === '0' && buttons([removal('networks', network, 'The bridge on the nodes stays.',
      (requestId) => call('DELETE /v1/networks/{network}', { requestId, network }))]),
    events: ['network-registered', 'network-lost', 'network-back'],
    spec: ({ registeredRevision, addresses, findings, members, isDefault, ...given }) => given,
  }),
  templates: kind({
    one: 'template',
    none: 'A container begins with the operating system of a template.',
    add: addTemplate,
    all: () => all('templates'),
    state: (/** @type {Api.Template} */ it) => unlessOn(it.missingOn.length + it.damagedOn.length, 'not usable', 'present'),
    columns: { Kind: (it) => word(it.kind), Version: (it) => it.version, Size: (it) => it.bytes !== '0' && bytes(it.bytes) },
    facts: (it) => [
      ['Missing on', links('nodes', it.missingOn)],
      ['Damaged on', links('nodes', it.damagedOn)],
      ['Origin', it.origin],
      ['Digest', it.digest],
      ['Command', it.command.join(' ')],
    ],
    actions: ({ name: template }) => buttons([removal('templates', template, 'No new container can use it. That is refused while a container needs it.',
      (requestId) => call('DELETE /v1/templates/{template}', { requestId, template }))]),
    events: ['template-registered', 'template-brought', 'template-not-brought'],
    spec: ({ registeredRevision, missingOn, damagedOn, unknownOn, ...given }) => given,
  }),
  backups: kind({
    one: 'backup target',
    none: 'Nothing is backed up without a target.',
    add: addTarget,
    all: async () => (await call('GET /v1/backupTargets')).targets,
    state: targetState,
    columns: {
      Address: (it) => it.address,
      Schedule: ({ schedule: it }) => it && period(it.everyMs) && `every ${span(it.everyMs)}${it.at && `, from ${it.at} UTC`}`,
      Covered: (it) => it.covered,
      Overdue: (it) => it.overdue || '',
      Fault: (it) => it.fault && prose(it.fault),
    },
    facts: ({ schedule: it }) => [
      ['Retention', retention(it) || 'all backups'],
      ['Verifies every', period(it?.verifyEveryMs)],
      ['Maximum pause', period(it?.pauseMaxMs)],
      ['Alarm after', period(it?.alarmAfterMs)],
    ],
    actions: (it) => buttons([
      ['Back up now', !it.readOnly, () => backUp(it.name, [])], ['Verify', it.covered + it.overdue, () => verify(it.name, [])],
      ['Schedule', isAdmin() && !it.readOnly, () => changeSchedule(it)], ['Password', isAdmin(), () => showPassword(it.name)],
      removal('backups', it.name, 'Its backups stay where they are, but the cluster forgets its password. Without a copy of that, nobody can read them.',
        (requestId) => call('DELETE /v1/backupTargets/{target}', { requestId, target: it.name })),
    ]),
    events: ['backup-target-changed', 'backup-target-removed', 'backup-done', 'backup-failed', 'backup-missing', 'backup-verified', 'backup-verify-failed', 'run-interrupted', 'run-done', 'run-failed'],
    spec: ({ name, address, schedule }) => ({ name, address, schedule }),
  }),
};

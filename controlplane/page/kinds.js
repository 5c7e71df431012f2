// The kinds of objects, as one table. An entry gives a kind its list, and its page unless it has one of its own.

import { call } from './api.js';
import { link, links, memoryBar, table } from './parts.js';
import { bytes, count, memberState, nodeState, span, word } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Cluster } from './live.js' */
/** @import { Tone } from './words.js' */

/**
 * @template T
 * @typedef {object} Kind
 * @property {string} one Name of one object.
 * @property {(cluster: Cluster) => Promise<T[]> | T[]} all
 * @property {(name: string) => Promise<T | undefined>} [get] Reads one object, if that says more than the list.
 * @property {(it: T, cluster: Cluster) => [string, Tone]} state
 * @property {Record<string, (it: T) => Child>} columns Shown in the list and on the page.
 * @property {(it: T, cluster: Cluster) => [string, Child][]} [facts] Shown on the page.
 * @property {(it: T) => [string, Child][]} [cards] Further sections of the page, by title.
 * @property {string[]} [events] Kinds of the events that name such an object.
 * @property {(it: T) => object} [spec] Returns the fields that a manifest gives.
 */

/** @template T @param {Kind<T>} kind */
const kind = (kind) => kind;

/** Returns the items of all pages.
 * @template {{page?: Api.PageReply}} R @template T
 * @param {(request: {page: Api.PageRequest}) => Promise<R>} ask @param {(reply: R) => T[]} items */
async function pages(ask, items) {
  const all = [];
  let token = '';
  do {
    const reply = await ask({ page: { size: 1000, token } });
    all.push(...items(reply));
    token = reply.page?.nextToken ?? '';
  } while (token);
  return all;
}

/** @param {number} nodes @param {string} fault @param {string} well @returns {[string, Tone]} */
const unlessOn = (nodes, fault, well) => (nodes ? [`${fault} on ${count(nodes, 'node')}`, 'warn'] : [well, 'good']);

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
  members: kind({
    one: 'member',
    all: (cluster) => cluster.status.members,
    state: (/** @type {Api.Member} */ it, cluster) => memberState(it, cluster.status),
    columns: { 'API address': (it) => it.address?.api, 'Peer address': (it) => it.address?.peer },
    facts: (it, { quorum }) => [
      ['If it is lost', quorum.losses.find((loss) => loss.member === it.id)?.text],
      ['Log index', it.matchedIndex !== '0' && it.matchedIndex],
    ],
    events: ['member-added', 'member-removed', 'membership-changed', 'path-lost', 'path-back'],
  }),
  storages: kind({
    one: 'storage',
    all: () => pages((page) => call('GET /v1/storages', page), (reply) => reply.storages),
    get: async (storage) => (await call('GET /v1/storages/{storage}', { storage })).storage,
    state: (/** @type {Api.Storage} */ it) => unlessOn(it.nodesLost, 'lost', 'usable'),
    columns: {
      Kind: (it) => (it.local ? 'local' : it.loop ? 'loop' : 'directory'),
      Path: (it) => (it.local ?? it.loop ?? it.directory)?.path,
      Containers: (it) => it.containers,
    },
    cards: ({ findings }) => [['As the nodes find it', table(['Node', 'Free', 'Size', 'Sync within', 'Fault'],
      [...findings].sort((one, other) => Number(one.usable) - Number(other.usable)).slice(0, 50)
        .map((it) => [link('nodes', it.node), bytes(it.bytesFree), bytes(it.bytesTotal), span(it.latencyMs), it.fault]))]],
    events: ['storage-registered', 'storage-marked', 'storage-lost', 'storage-back'],
    spec: ({ name, directory, local, loop }) => ({ name, directory, local, loop }),
  }),
  networks: kind({
    one: 'network',
    all: () => pages((page) => call('GET /v1/networks', page), (reply) => reply.networks),
    state: (/** @type {Api.Network} */ it) => unlessOn(it.findings.filter((found) => found.fault).length, 'lost', 'usable'),
    columns: { Subnet: (it) => it.subnet, Bridge: (it) => it.bridge, 'Addresses in use': (it) => it.addresses },
    facts: (it) => [['Role', word(it.role)], ['Gateway', it.gateway], ['Pool', it.pool], ['Members', links('members', it.members)]],
    cards: ({ findings }) => [['Faults', table(['Node', 'Fault'],
      findings.filter((it) => it.fault).slice(0, 50).map((it) => [link('nodes', it.node), it.fault]))]],
    events: ['network-registered', 'network-lost', 'network-back'],
    spec: ({ registeredRevision, addresses, findings, members, ...given }) => given,
  }),
  templates: kind({
    one: 'template',
    all: () => pages((page) => call('GET /v1/templates', page), (reply) => reply.templates),
    state: (/** @type {Api.Template} */ it) => unlessOn(it.missingOn.length + it.damagedOn.length, 'not usable', 'present'),
    columns: { Kind: (it) => word(it.kind), Version: (it) => it.version, Size: (it) => it.bytes !== '0' && bytes(it.bytes) },
    facts: (it) => [
      ['Missing on', links('nodes', it.missingOn)],
      ['Damaged on', links('nodes', it.damagedOn)],
      ['Origin', it.origin],
      ['Digest', it.digest],
      ['Command', it.command.join(' ')],
    ],
    events: ['template-registered', 'template-brought', 'template-not-brought'],
    spec: ({ registeredRevision, missingOn, damagedOn, unknownOn, ...given }) => given,
  }),
};

// The files that deleted containers have left on a storage, and undeleting those containers.

import { buttons, order } from './actions.js';
import { call } from './api.js';
import { h } from './dom.js';
import { PAGE_SIZE, offsetOf, pager } from './lists.js';
import { lazily } from './live.js';
import { address, card, prose, quiet, table, trouble } from './parts.js';
import { bytes, clock } from './words.js';
/** @import { Route } from './main.js' */

/** Time between two reads while no container comes or goes. It is long, because a node measures the files for each. */
const EVERY_MS = 30_000;

/** Returns a function that draws the card. @param {Route} route */
export function leftoversCard(route) {
  let node = '';
  const read = () => call('GET /v1/storages/{storage}:leftovers', { storage: route.name, node }, 60_000);
  const latest = lazily(() => read().catch((/** @type {Error} */ problem) => problem), EVERY_MS);
  return (/** @type {Api.Storage} */ storage) => {
    // These kinds have other files on each node.
    const differsByNode = storage.local || storage.mirror;
    const nodes = differsByNode ? storage.findings.filter((it) => it.usable).map((it) => it.node) : [];
    node = nodes.find((name) => name === route.query.get('node')) ?? nodes[0] ?? '';
    if (differsByNode && !node) return card('Leftovers', quiet('No node can read this storage.'));
    const choice = node && h('label', {}, 'On node', h('select', { onchange: ({ target }) => route.set({ node: target.value, from: '' }) },
      nodes.map((name) => h('option', { key: name, selected: name === node }, name))));
    const reply = latest(`${node} ${storage.containers}`);
    if (!reply || reply instanceof Error) return card('Leftovers', choice, reply ? trouble(reply) : quiet('Loading…'));
    const disks = reply.removedDisks.map((it) => ({ ...it, name: 'Shared disk' }));
    const all = [...reply.leftovers, ...disks].toSorted((one, other) => Number(other.deletedUnixMs) - Number(one.deletedUnixMs));
    const rows = all.slice(offsetOf(route), offsetOf(route) + PAGE_SIZE).map(row);
    return card('Leftovers', choice, table(['Name', 'Deleted', 'Account', 'Size', 'Actions'], rows, 'No deleted container has files here.'), pager(route, all.length),
      all.length > 0 && quiet(reply.more && 'There are more. ', prose('`quoratectl storage discard` removes leftovers permanently.')));
  };
}

/** @param {Api.Leftover} it */
function row(it) {
  const undelete = () => order(`Undelete ${it.name}`, 'The container is restored with its files and snapshots, and stays stopped.', async (requestId, name) => {
    await call('POST /v1/containers/{container}:undelete', { requestId, container: `@${it.container}`, name }, 20_000);
    location.hash = address('containers', name || it.name);
  }, (value, onchange) => h('label', {}, 'Name', h('input', { value, onchange, maxlength: 63 })), it.name);
  return [
    [it.name, ' ', h('span.quiet', {}, it.container)], it.deletedUnixMs !== '0' && h('time', {}, clock(it.deletedUnixMs)), it.deletedBy,
    it.bytes !== '0' && bytes(it.bytes), it.canUndelete && buttons([['Undelete', true, undelete]]),
  ];
}

// The files that deleted containers have left on a storage, and undeleting or discarding them.

import { call } from './api.js';
import { h } from './dom.js';
import { form, order } from './form.js';
import { PAGE_SIZE, offsetOf, pager } from './lists.js';
import { isAdmin, lazily } from './live.js';
import { address, buttons, card, quiet, table, trouble } from './parts.js';
import { bytes, clock } from './words.js';
/** @import { Route } from './main.js' */

/** Time between two reads while no container comes or goes. It is long, because a node measures the files for each. */
const EVERY_MS = 30_000;

/** Returns a function that draws the card. @param {Route} route */
export function leftoversCard(route) {
  let [node, discarded] = ['', 0];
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
    const reply = latest(`${node} ${storage.containers} ${discarded}`);
    if (!reply || reply instanceof Error) return card('Leftovers', choice, reply ? trouble(reply) : quiet('Loading…'));
    const disks = reply.removedDisks.map((it) => ({ ...it, name: 'Shared disk' }));
    const all = [...reply.leftovers, ...disks].toSorted((one, other) => Number(other.deletedUnixMs) - Number(one.deletedUnixMs));
    const rows = all.slice(offsetOf(route), offsetOf(route) + PAGE_SIZE).map((it) => row(it, storage.name, node, () => discarded++));
    return card('Leftovers', choice, table(['Name', 'Deleted', 'Account', 'Size', 'Actions'], rows, 'No deleted container has files here.'), pager(route, all.length),
      reply.more && quiet('There are more.'));
  };
}

/** @param {Api.Leftover} it @param {string} storage @param {string} node @param {() => unknown} discarded */
function row(it, storage, node, discarded) {
  const undelete = () => form(`Undelete ${it.name}`, {
    meaning: 'The container is restored with its files and snapshots, and stays stopped.',
    values: { name: it.name },
    fields: () => [{ key: 'name', label: 'Name', isRequired: true },
      { key: 'force', label: 'Even if one of its shared disks or folders is gone', type: 'checkbox' }],
    async submit({ name, force }, job) {
      await call('POST /v1/containers/{container}:undelete', { requestId: job.id(), container: `@${it.container}`, name, force }, 20_000);
      job.go(address('containers', name));
    },
  });
  const discard = () => order(`Discard ${it.name} (${it.container})`, 'Its files and snapshots are deleted for good. Only a backup can bring it back.', async (requestId) => {
    const { leftovers } = await call('POST /v1/storages/{storage}:discard', { requestId, storage, node, containers: [it.container] }, 600_000).finally(discarded);
    if (leftovers[0]?.fault) throw new Error(leftovers[0].fault);
  }, 'danger');
  return [
    [it.name, ' ', h('span.quiet', {}, it.container)], it.deletedUnixMs !== '0' && h('time', {}, clock(it.deletedUnixMs)), it.deletedBy,
    it.bytes !== '0' && bytes(it.bytes), buttons([['Undelete', it.canUndelete, undelete], ['Discard', isAdmin() && it.deletedUnixMs !== '0', discard, 'danger']]),
  ];
}

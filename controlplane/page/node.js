// The page of a node: its state and the reason, its containers, history and figures.

import { nodeActions } from './actions.js';
import { call } from './api.js';
import { Usage } from './charts.js';
import { h } from './dom.js';
import { containerTable, pager, searchOf } from './lists.js';
import { manifest } from './manifest.js';
import { objectPage } from './object.js';
import { card, facts, link, links, memoryBar, prose, timeline } from './parts.js';
import { cores, count, nodeState, sentence, sorted, span, word } from './words.js';
/** @import { View } from './main.js' */

/** @type {View} */
export function nodePage(route) {
  const node = route.name;
  const usage = new Usage(route, { node });
  return async (picture) => {
    const [{ node: it }, { containers, total }, { events }, cluster] = await Promise.all([
      call('GET /v1/nodes/{node}', { node }),
      call('GET /v1/containers:search', { node, ...searchOf(route) }),
      call('GET /v1/events', { last: 30, filter: { node } }),
      picture,
    ]);
    if (!it) return '';
    const head = { state: nodeState(it), detail: count(total, 'container'), actions: nodeActions(it), tabs: ['manifest'] };
    if (route.tab === 'manifest') return objectPage(route, head, manifest(route, { name: it.name, role: it.role }));
    const why = reasons(it, cluster.nodes.find((brief) => brief.name === it.name)?.faults ?? []);
    return objectPage(route, head, h('div.columns', {},
      h('div', {}, why.length > 0 && card('Why', why.map((line) => h('p', {}, line))),
        card('Containers', containerTable(route, containers, 'None.', ['Name', 'State', 'CPU', 'Memory', 'Network', 'Volume']), pager(route, total)),
        usage.card(it.report?.machine?.total), card('History', timeline(events))),
      h('div', {}, card('Details', details(it)))));
  };
}

/** @param {Api.Node} it @param {string[]} faults */
function reasons(it, faults) {
  const lines = [
    it.health === 'NODE_HEALTH_SUSPECT' && `no heartbeat for ${span(it.silentMs)}`,
    it.fencingCause && `it is being fenced: ${it.fencingCause}`,
    it.awaitsOperator,
    it.receipt && `Fencing proof: ${it.receipt.text}`,
    it.drain && (it.drain.left ? `${count(it.drain.left, 'container has', 'containers have')} yet to leave` : 'it is empty'),
    it.flapping && 'it missed heartbeats three times within an hour, so other nodes are preferred',
    it.versionSkew,
    ...faults.map((fault) => `it ${fault}`),
  ];
  const blockers = it.drain?.blockers.map((blocker) => [link('containers', blocker.container), ' stays: ', prose(blocker.text)]);
  return [...lines.flatMap((line) => (line ? [prose(sentence(line))] : [])), ...blockers ?? []];
}

/** @param {Api.Node} it */
function details(it) {
  return facts([
    ['Memory', memoryBar(it.assigned?.memoryBytes, it.capacity?.memoryBytes)],
    ['CPU', `${Number(it.assigned?.cpuMillis) / 1000} of ${cores(it.capacity?.cpuMillis)} assigned`],
    ['Role', word(it.role)],
    ['Fencing', `${word(it.fencingClass).toUpperCase()}${it.fencingClassReason && `: ${it.fencingClassReason}`}`],
    ['Failure domain', it.failureDomain],
    ['Labels', sorted(it.labels).map(([key, value]) => h('div', {}, `${key}=${value}`))],
    ['Missing templates', links('templates', it.report?.templatesMissing ?? [])],
    ['Runtimes', it.runtimes.join(', ')],
    ['Kernel', it.report?.machine?.kernel],
    ['Agent', it.agentVersion],
  ]);
}

// The first view: the verdict, what is wrong, the nodes with their containers, and what the next failure would do.

import { findingList, stateOf } from './alarms.js';
import { call } from './api.js';
import { h } from './dom.js';
import { lazily, live, mayOperate, refresh } from './live.js';
import { degradedCard } from './mirrors.js';
import { address, badge, card, link, mark, memoryBar, prose, quiet, timeline } from './parts.js';
import { bytes, capital, count, memberState, nodeState, some } from './words.js';
/** @import { Cluster } from './live.js' */
/** @import { View } from './main.js' */
/** @import { Tone } from './words.js' */

/** Maximum number of nodes that get a card. With more, all are tiles, and only those that stand out get a card too. */
const CARDS_MAX = 48;

/** @type {(typeof import('./remedies.js') & typeof import('./setup.js') & typeof import('./shutdown.js')) | undefined} */
let controls;
/** Fetches the code of the buttons. The first drawing does not wait for it. */
const loadControls = () => Promise.all([import('./remedies.js'), import('./setup.js'), import('./shutdown.js')])
  .then((modules) => ((controls = Object.assign({}, ...modules)), refresh()), () => {});

/** @type {View} */
export function overview() {
  /** @type {Api.CapacityReply | undefined} The rehearsal costs the leader time, so it is repeated only after a change. */
  let known;
  const rehearse = async () => (known?.revision === live.cluster?.revision ? known : (known = await call('GET /v1/cluster/capacity', {}, 60_000)));
  const capacity = lazily(rehearse, 1000);
  /** @type {(() => import('./dom.js').Child) | undefined} */
  let setup;
  return async (picture) => {
    const recent = call('GET /v1/events', { last: 10 }).catch(() => undefined);
    const cluster = await picture;
    const { tone, headline, detail, findings } = cluster.verdict;
    const events = (await recent)?.events ?? [];
    if (!controls && mayOperate()) setTimeout(loadControls, 500);
    setup ??= controls?.setupCard();
    const [steps, isNew] = [setup?.(), !cluster.nodes.some((node) => node.containerCount)];
    const actions = controls?.shutdownActions(cluster);
    return [
      h(`section.verdict.${tone}`, {},
        h('header', {}, mark(tone), h('div', {}, h('h1', {}, headline), h('p', {}, detail))),
        findingList(findings, controls?.remedies)),
      h('div.columns', {},
        h('div', {}, isNew && steps, nodes(cluster), !isNew && steps, degradedCard(),
          card('Latest events', timeline(events), h('a.more', { href: '#/events' }, 'All events'))),
        h('div', {}, nextNodeLoss(cluster, capacity()), nextMemberLoss(cluster), actions && card('The whole cluster', actions))),
    ];
  };
}

/** @param {Cluster} cluster */
function nodes({ nodes: all, troubled }) {
  if (!all.length) return card('Nodes', quiet(prose('No machine has joined yet. `quoratectl cluster join-token` prints a token for one.')));
  const homeless = troubled.filter((container) => !container.node);
  const waiting = homeless.length > 0 && h('article.node.waiting', { key: '' }, h('h2', {}, 'Without a node'), h('ul.chips', {}, homeless.slice(0, 24).map(chip)));
  if (all.length <= CARDS_MAX) return h('section.nodes', { 'aria-label': 'Nodes' }, all.map(nodeCard), waiting);
  const notable = all.filter((node) => !/^(up|standby)$/.test(nodeState(node)[0]));
  notable.sort((one, other) => Number(nodeState(other)[1] === 'bad') - Number(nodeState(one)[1] === 'bad'));
  const legend = [['good', 'up, filled by assigned memory'], ['standby', 'standby'], ['warn', 'silent'], ['bad', 'cut off or down']];
  return [
    (waiting || notable.length > 0) && h('section.nodes', { 'aria-label': 'Nodes that need attention' }, notable.slice(0, 6).map(nodeCard), waiting),
    card(count(all.length, 'node'), h('div.tiles', { 'aria-hidden': 'true' }, all.map(tile)),
      h('p.legend', { 'aria-hidden': 'true' }, legend.map(([look, text]) => h('span', {}, h(`i.${look}`, { '--share': look === 'good' ? 0.5 : 0 }), text))),
      h('a.more', { href: '#/nodes' }, 'List of all nodes')),
  ];
}

/** @param {Api.NodeBrief} node */
const look = (node) => `${nodeState(node)[1]}.${node.role === 'NODE_ROLE_STANDBY' ? 'standby' : ''}`;

/** @param {Api.NodeBrief} node */
function nodeCard(node) {
  const more = node.containerCount - node.containers.length;
  const state = nodeState(node);
  const unused = state[0] === 'standby' ? 'Takes over when the others are full.' : 'No containers.';
  return h(`article.node.${look(node)}`, { key: node.name, 'aria-label': node.name },
    h('header', {}, h('h2', {}, link('nodes', node.name)), badge(state)),
    node.containerCount ? h('ul.chips', {}, node.containers.map(chip),
      more > 0 && h('li', {}, h('a.more', { href: address('nodes', node.name) }, count(more, node.containers.length ? 'more container' : 'container')))) : quiet(unused),
    memoryBar(node.memoryAssignedBytes, node.memoryBytes));
}

/** @param {Api.ContainerBrief} container */
function chip(container) {
  const [{ name, node }, [text, tone]] = [container, stateOf(container)];
  const props = { href: address('containers', name), title: text, 'aria-label': `${name}, ${text}`, 'data-flies': name, 'data-on': node };
  return h('li', { key: name }, h(`a.chip.${tone}`, props, mark(tone), name));
}

/** @param {Api.NodeBrief} node */
function tile(node) {
  const share = (Number(node.memoryAssignedBytes) / Number(node.memoryBytes) || 0).toFixed(2);
  const title = `${node.name}: ${nodeState(node)[0]}, ${node.containerCount} containers`;
  return h(`a.${look(node)}`, { key: node.name, href: address('nodes', node.name), title, tabindex: -1, '--share': share });
}

/** @param {Tone} tone @param {string} text */
const answer = (tone, text) => h('p.answer', {}, mark(tone), h('b', {}, text));

/** @param {Cluster} cluster @param {Api.CapacityReply | undefined} capacity */
function nextNodeLoss({ noMajority, quorum, status }, capacity) {
  const title = 'If a node fails next';
  if (noMajority) return card(title, answer('bad', 'No container would fail over'));
  if (status.nodes?.suspect || status.nodes?.fencing) return card(title, answer('idle', 'Not known while a node is silent'));
  if (!capacity) return card(title, quiet('Simulating the loss of each node…'));
  const { losses } = capacity;
  const short = losses.filter((loss) => !loss.covered);
  const tightest = [...losses].sort((one, other) => Number(one.memoryLeftBytes) - Number(other.memoryLeftBytes) || other.containers - one.containers)[0];
  const bound = losses.filter((loss) => loss.bound).map((loss) => loss.name);
  const weak = adviceOn(quorum, 'fencing-class');
  return card(title,
    short.length ? answer('warn', 'Not enough failover capacity') : answer(tightest ? 'good' : 'idle', tightest ? 'Enough failover capacity' : 'No node accepts containers'),
    short.slice(0, 3).map((loss) => quiet('Without ', link('nodes', loss.name), ': ', prose(loss.text))),
    !short.length && tightest && quiet('The worst case is ', link('nodes', tightest.name), `: ${bytes(tightest.memoryLeftBytes)} of memory would be left.`),
    bound.length > 0 && quiet(`Some containers can only run on ${some(bound)}, and would wait.`),
    weak.map((line) => h('p.note.warn', {}, capital(line))));
}

/** @param {Api.QuorumReply} quorum @param {string} topic */
function adviceOn({ advice, adviceTopics }, topic) {
  return advice.filter((_, at) => adviceTopics[at] === topic);
}

/** @param {Cluster} cluster */
function nextMemberLoss({ status, quorum, noMajority }) {
  const { survives, reachable, needed, voters } = quorum;
  const member = (/** @type {Api.Member} */ it) => h('li', { key: it.id }, link('members', it.name), badge(memberState(it, status)));
  return card('If a member fails next',
    survives && !noMajority ? answer('good', `The cluster survives ${count(survives, 'loss', 'losses')}`)
      : answer(noMajority ? 'bad' : 'warn', noMajority ? 'The majority is already lost' : 'The majority would be lost'),
    quiet(`${reachable} of ${count(voters, 'voter')} reachable, ${needed} needed.`),
    h('ul.rows', {}, status.members.map(member)),
    adviceOn(quorum, 'voters').map((line) => quiet(prose(capital(line)))));
}

// The page of a container: its alarms, state and usage, its backups and snapshots, its log, console and manifest.

import { containerActions, rareActions } from './actions.js';
import { alarmsOf, stateOf } from './alarms.js';
import { call } from './api.js';
import { backupsCard, runsCard } from './backups.js';
import { Usage } from './charts.js';
import { h } from './dom.js';
import { editor } from './editor.js';
import { mayOperate } from './live.js';
import { logs } from './logs.js';
import { manifest } from './manifest.js';
import { copies } from './mirrors.js';
import { objectPage } from './object.js';
import { address, badge, buttons, card, facts, inodeBar, link, links, prose, quiet, table, timeline, volumeBar } from './parts.js';
import { changeHealth, changeNetworks, changeResources } from './reconfigure.js';
import { snapshotsCard } from './snapshots.js';
import { terminal } from './terminal.js';
import { bytes, cores, count, sentence, sorted, word } from './words.js';
/** @import { Children } from './dom.js' */
/** @import { Route, View } from './main.js' */

/** @type {Record<string, string>} Reason why a candidate lost, by the first field of its score that differs. */
const LOST_BY = {
  astray: 'A restart stays on its node, unless that node has given the container up.',
  'copies-lacking': 'It would need a copy of the files first.',
  standby: 'It is a standby node.',
  flapping: 'It missed heartbeats several times recently.',
  'preferred-tier': 'The container prefers other nodes.',
  'kept-apart-there': 'It runs a container that has anti-affinity with this one.',
  'kept-apart-nearby': 'Its failure domain has a container that has anti-affinity with this one.',
  'memory-headroom-permille': 'It would have less memory left.',
  'cpu-headroom-permille': 'It would have less CPU left.',
};

/** Kinds of the events that only lead up to another one, which tells the outcome. */
const STEPS = ['container-starting', 'container-stop-ordered', 'container-stopping', 'container-ready', 'handover-ready', 'handoff-begun', 'job-begun', 'run-begun'];

/** Carries a click on "Rescue shell" to the console. It is not part of the address, so that no link starts a rescue. */
let isRescueAsked = false;

/** @type {View} */
export function containerPage(route) {
  const container = route.name;
  const usage = new Usage(route, { container });
  let name = '';
  const [runs, backups] = [runsCard((run) => run.container === name), backupsCard(container)];
  /** @type {Element | undefined} The log, which keeps itself current. */
  let log;
  const drawTerminal = route.tab === 'console' && terminal(container, route.signal, isRescueAsked);
  isRescueAsked = false;
  const rescue = () => ((isRescueAsked = true), (location.hash = `${address('containers', container)}/console`));
  const edit = editor(route);
  return async (picture) => {
    const tabs = mayOperate() ? ['backups', 'logs', 'console', 'manifest'] : ['backups', 'manifest'];
    const tab = tabs.includes(route.tab) ? route.tab : '';
    const [{ container: it }, why, history] = await Promise.all([
      call('GET /v1/containers/{container}', { container }),
      !tab && call('GET /v1/containers/{container}:why', { container }),
      !tab && call('GET /v1/events', { last: 150, filter: { container } }),
      picture,
    ]);
    if (!it?.spec) return '';
    name = it.spec.name;
    const head = {
      state: stateOf({ name, state: it.state, troubled: Boolean(it.unready) }, it.mirror),
      alarms: alarmsOf(name),
      detail: [it.assignment && ['on ', link('nodes', it.assignment.node)], it.upkeep?.hold && [' ', badge(['on hold', 'warn'])],
        it.isInRescue && [' ', badge(['in rescue', 'warn'])], it.spec.protected && [' ', badge(['protected', 'idle'])]],
      actions: containerActions(it, drawTerminal ? undefined : rescue),
      tabs,
    };
    if (tab === 'backups') return objectPage(route, head, [runs(), backups(), snapshotsCard(it, name)]);
    if (tab === 'logs') return objectPage(route, head, (log ??= logs(container, route.signal)));
    if (tab && drawTerminal) return objectPage(route, head, drawTerminal(it));
    if (!why || !history) return objectPage(route, head, mayOperate() ? edit(it, it.spec) : manifest(route, it.spec));
    const placement = why.decision && why.decisionLines.length > 0 && card('Placement', quiet(`The last decision (${why.decision.trigger}):`), choices(why.decision));
    const isAtHome = it.desired !== 'DESIRED_STATE_RUNNING' || it.assignment?.node === it.home;
    const changes = buttons([['Resources', true, () => changeResources(name)], ['Networks', true, () => changeNetworks(name)], ['Health checks', true, () => changeHealth(name)]]);
    return objectPage(route, head, h('div.columns', {},
      h('div', {}, reason(why), !isAtHome && placement, runs(), usage.card((it.runsAs ?? it.spec).resources), it.mirror && card('Copies', copies(it.mirror)),
        isAtHome && placement, historyCard(route, history.events)),
      h('div', {}, card('Details', details(it, it.spec, usage.history?.series[0]?.volume), changes && [h('small', {}, 'Change its'), changes]),
        Object.keys(it.spec.annotations).length > 0 && card('Annotations', facts(sorted(it.spec.annotations))), mayOperate() && card('Manage', rareActions(it)))));
  };
}

/** @param {Api.WhyReply} why */
function reason({ lines, decisionLines }) {
  // The table says what these lines say.
  const told = lines.filter((line) => !decisionLines.includes(line));
  return card('Why', told.map((line, at) => h(at ? 'p' : 'p.lead', {}, prose(sentence(line)))));
}

/** @param {Route} route @param {Api.Event[]} events */
function historyCard(route, events) {
  const showsSteps = route.query.has('steps');
  const isStep = (/** @type {Api.Event} */ { kind, detail }) =>
    STEPS.includes(kind) || (kind === 'container-assigned' && detail !== 'failover') || (kind === 'container-closed' && detail !== '');
  const toggle = h('input', { type: 'checkbox', checked: showsSteps, onchange: ({ target }) => route.set({ steps: target.checked ? 'all' : '' }) });
  return h('section.card', { key: 'History' }, h('header.toolbar', {}, h('h2', {}, 'History'), h('label', {}, toggle, 'All steps')),
    timeline(showsSteps ? events : events.filter((event) => !isStep(event)).slice(-20)));
}

/** @param {Api.Decision} decision */
function choices({ candidates, chosen, examples, rejections, feasible }) {
  /** @type {Children[]} */
  const rows = candidates.map(({ node, score }) => {
    const left = Number(score.find((field) => field.name === 'memory-headroom-permille')?.value ?? 0) / 10;
    if (node === chosen) return [link('nodes', node), badge(['chosen', 'good']), `${Math.round(left)} % of its memory stays free.`];
    const differs = score.find(({ name, value }) => value !== candidates[0].score.find((best) => best.name === name)?.value);
    return [link('nodes', node), badge(['possible', 'idle']), differs ? LOST_BY[differs.name] ?? `It ranks lower by ${differs.name}.` : 'It has the same score, and lost the tie.'];
  });
  for (const { rule, nodes } of rejections) {
    const named = examples.filter((example) => example.rule === rule);
    const more = nodes > named.length && ` and ${nodes - named.length} more`;
    rows.push([[links('nodes', named.map((it) => it.node)), more], badge(['ruled out', 'bad']), prose(sentence(named[0]?.text ?? rule))]);
  }
  const others = feasible - candidates.length;
  return [table(['Node', 'Result', 'Reason'], rows, 'There were no nodes.'), others > 0 && quiet(`${count(others, 'more node')} could have run it.`)];
}

/** @param {Api.Container} it @param {Api.ContainerSpec} spec @param {Api.VolumeUsage | undefined} volume */
function details(it, spec, volume) {
  return facts([
    ['Memory', bytes(spec.resources?.memoryBytes)],
    ['CPU', cores(spec.resources?.cpuMillis)],
    ['Volume', volume && volumeBar(volume)],
    ['Inodes', volume && inodeBar(volume)],
    ['Addresses', it.addresses.map((one) => h('div', {}, `${one.address || 'pending'} in `, link('networks', one.network)))],
    ['Health checks', spec.health?.probes.map(({ http, tcp, exec, ping }) =>
      h('div', {}, http ? `HTTP ${http.port}${http.path}` : tcp ? `TCP ${tcp.port}` : exec ? h('code', {}, exec.command.join(' ')) : ping ? 'ping' : 'boot'))],
    ['Ports', spec.ports.map((port) => `${port.nodePort} → ${port.containerPort}`).join(', ')],
    ['Template', links('templates', [spec.template, ...spec.applicationTemplates])],
    ['Storage', link('storages', spec.storage)],
    ['Group', link('groups', spec.group)],
    ['Services', links('services', spec.services.map((service) => service.name))],
    ['Shared disks', links('disks', spec.disks.map((disk) => disk.name))],
    ['Home node', link('nodes', it.home)],
    ['Class', `${word(spec.class)}, priority ${spec.priority}`],
    ['Restarts', it.restarts || ''],
    ['Last exit', it.lastEnd],
    ['On hold', it.upkeep?.hold],
    ['Changes', it.runsAs && 'take effect at the next start'],
    ['Folders', spec.folders.map((it) => h('div', {}, `${it.name} at ${it.path}`))],
    ['Command', spec.command.length > 0 && h('code', {}, spec.command.join(' '))],
  ]);
}

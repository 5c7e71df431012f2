// Judges the cluster in one sentence, and lists what is wrong, worst first.

import { COPY_ALARM } from './mirrors.js';
import { address } from './parts.js';
import { capital, containerState, count, nodeState, sentence, some, span } from './words.js';
/** @import { Cluster } from './live.js' */
/** @import { Tone } from './words.js' */

/** @typedef {{tone: Tone, title: string, text: string, href?: string}} Finding */
/** @typedef {{tone: Tone, headline: string, detail: string, findings: Finding[]}} Verdict */

export const SHUTDOWN_ALARM = /^the cluster (is shut|shuts) down/;

/** @type {Tone[]} */
const WORST_FIRST = ['bad', 'warn', 'busy', 'idle'];

/** @type {Record<string, [Tone, string]>} Tone and meaning of each state of a node that deserves a line. */
const NODE_FINDINGS = {
  silent: ['warn', 'No heartbeats arrive. If that lasts, its containers start elsewhere.'],
  'cut off': ['bad', 'Its containers start elsewhere as soon as it is proven that they have stopped there.'],
  down: ['warn', 'Nothing runs there. Switch it on, or repair its network.'],
  'never seen': ['warn', 'It has joined, but its agent has not connected yet.'],
  draining: ['busy', 'Its containers move away, and it takes no new ones until it is returned.'],
  cordoned: ['idle', 'It takes no new containers.'],
  maintenance: ['idle', 'It takes no containers until it is returned.'],
};

/** @param {Cluster} cluster @returns {Verdict} */
export function judge(cluster) {
  const { status, troubled, troubledCount } = cluster;
  const findings = [...ofMajority(cluster), ...status.alarms.map(ofAlarm), ...ofNodes(cluster), ...ofContainers(cluster), ...ofMembers(cluster)];
  if (cluster.onHold.length) {
    const text = 'Nothing on hold is started again after a failure, until it is released.';
    findings.push({ tone: 'idle', title: `${some(cluster.onHold)}: on hold`, text, href: address('containers', cluster.onHold[0]) });
  }
  findings.sort((one, other) => WORST_FIRST.indexOf(one.tone) - WORST_FIRST.indexOf(other.tone));
  const { wanted = 0, running = 0, starting = 0 } = status.containers ?? {};
  const hosts = cluster.nodes.filter((node) => node.health === 'NODE_HEALTH_UP').length;
  const detail = `${running.toLocaleString('en')} of ${count(wanted, 'container')} running · `
    + `${hosts.toLocaleString('en')} of ${count(cluster.nodes.length, 'node')} up`;
  const verdict = (/** @type {Tone} */ tone, /** @type {string} */ headline) => ({ tone, headline, detail, findings });
  const lost = cluster.nodes.filter((node) => /SUSPECT|FENCING/.test(node.health) && node.containerCount);
  const worst = findings[0];
  if (cluster.noMajority) return { ...verdict('bad', 'The members have no majority'), detail: `Last known: ${detail}` };
  const shutdown = status.alarms.map((alarm) => SHUTDOWN_ALARM.exec(alarm)).find(Boolean);
  if (shutdown) return { ...verdict(shutdown[1] === 'shuts' ? 'busy' : 'idle', capital(shutdown[0])), findings: status.alarms.map(ofAlarm) };
  if (status.alarms.some((alarm) => ofAlarm(alarm).tone === 'bad')) return verdict('bad', 'The cluster needs you');
  if (lost.length) {
    const isFencing = lost.some((node) => node.health === 'NODE_HEALTH_FENCING');
    const names = some(lost.map((node) => node.name));
    return verdict('warn', isFencing ? `Failing over from ${names}` : `No heartbeats from ${names}`);
  }
  if (troubledCount) {
    return verdict('bad', troubledCount === 1 ? `${troubled[0].name} is in trouble` : `${count(troubledCount, 'container')} are in trouble`);
  }
  if (starting) return verdict('busy', `${count(starting, 'container is', 'containers are')} starting`);
  if (worst?.tone === 'bad' || worst?.tone === 'warn') {
    return verdict('warn', wanted ? `All containers run, but ${worst.title}` : worst.title);
  }
  return verdict('good', 'Everything is well');
}

/** @param {string} text @returns {Finding} */
function ofAlarm(text) {
  if (SHUTDOWN_ALARM.test(text)) return { tone: 'idle', title: text.split('; ')[0], text: sentence(text.split('; ').slice(1).join('; ')) };
  const [, disk, volume] = COPY_ALARM.exec(text) ?? [];
  // The states of the other copies stand in brackets, and have colons of their own.
  const [title, ...rest] = (volume ? text.replace(/ \((.*)\)/, ': $1') : text).split(': ');
  const isBackup = /(good|recent) backup on |verification|backup target /.test(title);
  const href = volume ? address(disk ? 'disks' : 'containers', volume) : isBackup ? '#/backups' : undefined;
  const tone = /not enough room|older version|only one current copy|volumes lack a copy|of anti-affinity group \S+ share| runs on standby |update has failed|nearly full|% full|cannot be verified/.test(title) ? 'warn' : 'bad';
  return { tone, title, text: sentence(rest.join(': ')), href };
}

/** @param {Cluster} cluster @returns {Finding[]} */
function ofMajority({ status, quorum, noMajority }) {
  if (!noMajority) return [];
  const age = noMajority.ageMs ? `${span(noMajority.ageMs)} old` : 'of unknown age';
  const others = status.members.filter((member) => !member.reachable).map((member) => member.name);
  const text = `Nothing can be changed or failed over, and containers stop unless they are set to keep running. Bring back `
    + `${some(others) || 'the other members'}. This picture is ${age}.`;
  return [{ tone: 'bad', title: `${quorum.needed} of ${quorum.voters} members are needed to decide`, text, href: '#/members' }];
}

/** @param {Cluster} cluster @returns {Finding[]} */
function ofMembers({ status, quorum, noMajority }) {
  if (noMajority) return [];
  const text = quorum.survives ? 'The others have a majority.' : 'The others still have a majority, but none of them may fail.';
  return status.members.filter((member) => !member.reachable)
    .map(({ name }) => ({ tone: 'warn', title: `${name} is unreachable`, text, href: address('members', name) }));
}

/** Gives containers with the same trouble one line. @param {Cluster} cluster @returns {Finding[]} */
function ofContainers({ troubled, troubledCount }) {
  const groups = grouped(troubled, (container) => `${container.state} ${container.text}`);
  /** @type {Finding[]} */
  const findings = groups.slice(0, 6).map((group) => {
    const [state, tone] = containerState(group[0].state, true);
    const title = `${some(group.map((container) => container.name))}: ${state}`;
    return { tone, title, text: sentence(group[0].text), href: group[1] ? '#/containers' : address('containers', group[0].name) };
  });
  const more = troubledCount - groups.slice(0, 6).flat().length;
  if (more) findings.push({ tone: 'warn', title: `${count(more, 'more container')} in trouble`, text: '', href: '#/containers' });
  return findings;
}

/** @param {Cluster} cluster @returns {Finding[]} */
function ofNodes({ nodes }) {
  /** @type {(group: Api.NodeBrief[], tone: Tone, claim: string, text: string) => Finding} */
  const finding = (group, tone, claim, text) => ({
    tone, text, title: `${some(group.map((node) => node.name))} ${claim}`, href: group[1] ? '#/nodes' : address('nodes', group[0].name),
  });
  const byState = grouped(nodes.filter((node) => NODE_FINDINGS[nodeState(node)[0]]), (node) => nodeState(node)[0]).map((group) => {
    const [state] = nodeState(group[0]);
    const [tone, text] = NODE_FINDINGS[state];
    return finding(group, tone, `${group[1] ? 'are' : 'is'} ${state === 'maintenance' ? 'in ' : ''}${state}`, text);
  });
  const byFault = grouped(nodes.filter((node) => node.faults.length), (node) => node.faults[0]).slice(0, 6).map((group) => {
    const [claim, ...why] = group[0].faults[0].split(': ');
    return finding(group, 'warn', claim, sentence(why.join(': ')));
  });
  return [...byState, ...byFault];
}

/** @template T @param {T[]} items @param {(item: T) => string} key */
function grouped(items, key) {
  /** @type {Map<string, T[]>} */
  const groups = new Map();
  for (const item of items) groups.get(key(item))?.push(item) ?? groups.set(key(item), [item]);
  return [...groups.values()];
}

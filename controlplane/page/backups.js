// The last backups and the open runs, on the pages of backup targets, containers and storages.

import { backUp, runActions, verify } from './actions.js';
import { call, pages } from './api.js';
import { h } from './dom.js';
import { KINDS } from './kinds.js';
import { leftoversCard } from './leftovers.js';
import { PAGE_SIZE, offsetOf, pager } from './lists.js';
import { lazily, live, mayOperate } from './live.js';
import { genericPage } from './object.js';
import { badge, buttons, card, link, prose, quiet, table, trouble } from './parts.js';
import { changeBackups } from './reconfigure.js';
import { restoreBackup } from './restore.js';
import { bytes, capital, clock, count, span } from './words.js';
/** @import { Child, Children } from './dom.js' */
/** @import { Tone } from './words.js' */

/** Maximum number of runs in a table. A target works on 8 at a time, and thousands may wait. */
const RUNS_SHOWN = 12;
/** Time between two lists of a repository. It is long, because a node runs restic for each. */
const LIST_EVERY_MS = 300_000;
const HEADINGS = ['State', 'Last good', 'Size', 'Pause', 'Verified'];

export const smearedBadge = () => badge(['not crash-consistent', 'warn']);

/** @param {Api.BackupCoverage} it @returns {[string, Tone]} */
function coverageState({ overdue, fault, verifyFault, targetFault, outdated, off, good }) {
  if (overdue) return ['overdue', 'bad'];
  if (verifyFault) return ['verification failed', 'bad'];
  if (fault) return ['last attempt failed', 'warn'];
  if (good && targetFault) return ['not confirmed', 'warn'];
  if (good?.smeared) return ['may be damaged', 'warn'];
  if (outdated) return ['changes pending', 'busy'];
  if (good?.leftOut) return ['incomplete', 'warn'];
  return off ? ['excluded', 'idle'] : good ? ['good', 'good'] : ['no backup', 'idle'];
}

/** Returns the cells for `HEADINGS`. @param {Api.BackupCoverage} it @returns {Children} */
const coverageCells = (it) => [
  [badge(coverageState(it)), [it.fault, it.verifyFault, it.good?.leftOut, it.verifyNote].map((text) => text && h('small.fault', {}, prose(text)))],
  it.good && [h('time', {}, clock(it.good.takenUnixMs)), it.good.smeared && [' ', smearedBadge()]],
  it.good && bytes(it.good.bytes),
  it.pauseMs !== '0' && span(it.pauseMs),
  it.verifiedUnixMs !== '0' && !it.verifyFault && clock(it.verifiedUnixMs),
];

/** Returns a function that draws the latest coverage. It is read in the background, because it may have thousands of rows.
 * @param {{target?: string, container?: string}} filter @param {(all: Api.BackupCoverage[]) => Child} draw */
function coverageCard(filter, draw) {
  const read = () => pages((page) => call('GET /v1/backups:status', { ...filter, ...page }), (reply) => reply.coverage);
  const latest = lazily(() => read().catch((/** @type {Error} */ problem) => problem), 900);
  return () => {
    const all = latest();
    if (!all || Array.isArray(all)) return all && draw(all);
    // During an upgrade, the leader may not know this call yet.
    return Object(all).status !== 501 && card('Backups', trouble(all));
  };
}

/** Returns a function that draws the open runs, if there are any. @param {(run: Api.Run) => boolean} fits */
export function runsCard(fits) {
  const latest = lazily(() => pages((page) => call('GET /v1/runs', { open: true, ...page }), (reply) => reply.runs.filter(fits)), 900);
  const row = (/** @type {Api.Run} */ it) => [
    [capital(it.work), it.text && h('small.fault', {}, prose(it.text))],
    badge(it.node ? ['running', 'busy'] : ['waiting', 'idle']),
    link('nodes', it.node),
    it.bytesTotal !== '0' ? [h('progress', { max: it.bytesTotal, value: it.bytes, 'aria-label': `Progress of the ${it.work}` }),
      h('small', {}, `${bytes(it.bytes)} of ${bytes(it.bytesTotal)}`)] : it.bytes !== '0' && bytes(it.bytes),
    runActions(it),
  ];
  return () => {
    const runs = (latest() ?? []).toSorted((one, other) => Number(!one.node) - Number(!other.node));
    return runs.length > 0 && card('Operations', table(['Operation', 'State', 'Node', 'Progress', 'Actions'], runs.slice(0, RUNS_SHOWN).map(row)),
      runs.length > RUNS_SHOWN && quiet(`And ${count(runs.length - RUNS_SHOWN, 'more operation')}.`));
  };
}

export const targetPage = genericPage(KINDS.backups, (route) => {
  const rank = (/** @type {Api.BackupCoverage} */ it) => ['warn', 'bad'].indexOf(coverageState(it)[1]) + (it.good?.smeared ? 0.5 : 0);
  const subject = (/** @type {Api.BackupCoverage} */ { kind, name }) =>
    (kind === 'BACKUP_KIND_CONTAINER' ? link('containers', name) : kind === 'BACKUP_KIND_DISK' ? ['Disk ', link('disks', name)] : 'Cluster manifest');
  const coverage = coverageCard({ target: route.name }, (all) => {
    const shown = all.toSorted((one, other) => rank(other) - rank(one)).slice(offsetOf(route), offsetOf(route) + PAGE_SIZE);
    return card('Backups', table(['Name', ...HEADINGS], shown.map((it) => [subject(it), ...coverageCells(it)])), pager(route, all.length));
  });
  return [runsCard((run) => run.target === route.name), coverage, goneCard(route.name)];
});

/** Returns a function that draws the backups of containers that are deleted, or belong to another cluster. @param {string} target */
function goneCard(target) {
  const latest = lazily(() => call('GET /v1/backups', { target, latest: true }, 120_000).catch((/** @type {Error} */ problem) => problem), LIST_EVERY_MS);
  let filter = '';
  const row = (/** @type {Api.Backup} */ it) => [
    [it.name, ' ', h('span.quiet', {}, it.subjectId)], h('time', {}, clock(it.takenUnixMs)), bytes(it.bytes),
    it.clusterId !== live.cluster?.status.clusterId && (it.clusterName || it.clusterId), restoreButtons(target, it.name, it),
  ];
  return (/** @type {Api.BackupTarget} */ { covered, overdue }) => {
    if (!mayOperate()) return false;
    const title = 'Containers that are gone';
    // The numbers change when a container that has a backup comes or goes.
    const reply = latest(String(covered + overdue));
    if (!reply || reply instanceof Error) return card(title, reply ? trouble(reply) : quiet('Reading the repository…'));
    const gone = reply.backups.filter((it) => it.kind === 'BACKUP_KIND_CONTAINER' && !it.currentName);
    const found = gone.filter((it) => it.name.includes(filter));
    return card(title,
      gone.length > PAGE_SIZE && h('input', { type: 'search', placeholder: 'Filter', 'aria-label': 'Filter the containers that are gone', oninput: ({ target }) => (filter = target.value.trim()) }),
      table(['Name', 'Last backup', 'Size', 'Cluster', 'Actions'], found.slice(0, PAGE_SIZE).map(row), 'No deleted container has a backup here.'),
      found.length > PAGE_SIZE && quiet(`And ${count(found.length - PAGE_SIZE, 'more container')}.`),
      gone.length > 0 && quiet('While its files are among the leftovers of its storage, "Undelete" there brings back more: its newest files and its snapshots.'));
  };
}

/** @param {string} target @param {string} name @param {Api.Backup} [gone] @param {import('./parts.js').Offer[]} more */
const restoreButtons = (target, name, gone, more = []) => buttons([...more,
  ['Browse', true, () => restoreBackup(target, name, { gone, scope: 'file' })], ['Restore', true, () => restoreBackup(target, name, { gone })]]);

/** Shows the moves to a storage and its leftovers too. */
export const storagePage = genericPage(KINDS.storages, (route) => [runsCard((run) => run.toStorage === route.name), leftoversCard(route)]);

/** Returns a function that draws the backups of a container. @param {string} container Its name, or its id with `@`. */
export const backupsCard = (container) => coverageCard({ container }, (all) => {
  if (!all.length) return card('Backups', quiet('The cluster has no ', h('a', { href: '#/backups' }, 'backup target'), ' yet.'));
  const actions = (/** @type {Api.BackupCoverage} */ { target, name, good }) => (good
    ? restoreButtons(target, name, undefined, [['Back up now', true, () => backUp(target, [name])], ['Verify', true, () => verify(target, [name])]])
    : buttons([['Back up now', true, () => backUp(target, [name])]]));
  return card('Backups', table(['Target', ...HEADINGS, 'Actions'], all.map((it) => [link('backups', it.target), ...coverageCells(it), actions(it)])),
    buttons([['Settings for backups', true, () => changeBackups(all[0].name)]]));
});

// The last backups and the open runs, on the pages of backup targets, containers and storages.

import { backupActions, runActions } from './actions.js';
import { call } from './api.js';
import { h } from './dom.js';
import { KINDS, pages } from './kinds.js';
import { leftoversCard } from './leftovers.js';
import { PAGE_SIZE, offsetOf, pager } from './lists.js';
import { lazily } from './live.js';
import { genericPage } from './object.js';
import { badge, card, link, prose, quiet, table, trouble } from './parts.js';
import { bytes, capital, clock, count, span } from './words.js';
/** @import { Child, Children } from './dom.js' */
/** @import { Tone } from './words.js' */

/** Maximum number of runs in a table. A target works on 8 at a time, and thousands may wait. */
const RUNS_SHOWN = 12;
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
  it.good && [h('div', {}, clock(it.good.takenUnixMs)), it.good.smeared && smearedBadge()],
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
function runsCard(fits) {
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
  return [runsCard((run) => run.target === route.name), coverage];
});

/** Shows the moves to a storage and its leftovers too. */
export const storagePage = genericPage(KINDS.storages, (route) => [runsCard((run) => run.toStorage === route.name), leftoversCard(route)]);

/** Returns the functions that draw the cards of a container. @param {string} container Its name, or its id with `@`. @param {() => string} name */
export const containerCards = (container, name) => [
  runsCard((run) => run.container === name()),
  coverageCard({ container }, (all) => all.length > 0 && card('Backups', table(['Target', ...HEADINGS, 'Actions'],
    all.map((it) => [link('backups', it.target), ...coverageCells(it), backupActions(it.target, Boolean(it.good), it.name)])))),
];

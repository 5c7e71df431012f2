// The copies of mirrored volumes: where they are, which volumes lack one, and how far the repair is.

import { all, call } from './api.js';
import { h } from './dom.js';
import { lazily, live } from './live.js';
import { badge, card, link, prose, quiet, table } from './parts.js';
import { clock, count, sentence } from './words.js';
/** @import { Tone } from './words.js' */

/** The alarms of a volume that lacks a copy. */
export const COPY_ALARMS = ['mirror-degraded', 'mirror-unusable'];

const troubled = lazily(async () => {
  const storages = await all('storages');
  const replies = await Promise.all(storages.filter((it) => it.mirror).map(({ name }) => call('GET /v1/storages/{storage}', { storage: name })));
  return replies.flatMap(({ storage }) => storage?.mirrors.filter((it) => it.alarm) ?? []);
}, 900);

/** Returns the mirrors that lack a copy. Alarms name only a few, so all are read in the background while there is one. */
export const degraded = () => (live.cluster?.status.alarmKinds.some((kind) => COPY_ALARMS.includes(kind)) && troubled()) || [];

/** @param {string} container */
export const degradedOf = (container) => degraded().find((it) => it.container === container);

/** @param {Api.Mirror} mirror */
const usable = (mirror) => mirror.copies.filter((copy) => copy.usable).length;

/** @param {Api.Mirror} mirror @returns {[string, Tone]} */
const mirrorState = (mirror) => (!mirror.alarm ? ['two copies', 'good'] : usable(mirror) ? ['one copy', 'warn'] : ['no usable copy', 'bad']);

/** Adds the lack of a copy to the state of a container or disk.
 * @param {[string, Tone]} state @param {Api.Mirror | undefined} mirror @returns {[string, Tone]} */
export function withCopies([text, tone], mirror) {
  if (!mirror?.alarm) return [text, tone];
  const [lack, lackTone] = mirrorState(mirror);
  return [`${text}, ${lack}`, tone === 'bad' ? tone : lackTone];
}

/** @param {Api.MirrorCopy} copy */
const progress = ({ syncPercent, node }) =>
  syncPercent !== undefined && h('progress', { max: 100, value: syncPercent, 'aria-label': `Progress of the copy on ${node}` });

/** Shows the copies of one volume. @param {Api.Mirror} mirror */
export const copies = (mirror) => [
  mirror.alarm && h(`p.note.${mirrorState(mirror)[1]}`, {}, prose(sentence(mirror.alarm))),
  mirror.damage && h('p.note.bad', {}, prose(sentence(mirror.damage))),
  table(['Node', 'Usable', 'State'], mirror.copies.map((it) =>
    [link('nodes', it.node), badge(it.usable ? ['yes', 'good'] : ['no', 'warn']), [prose(it.text), progress(it)]])),
  Number(mirror.verifiedUnixMs) > 0 && quiet(`Last verified: ${clock(mirror.verifiedUnixMs)}.`),
];

/** Shows up to `rowsMax` volumes, those with the fewest usable copies first. @param {Api.Mirror[]} all @param {number} rowsMax */
export function mirrorTable(all, rowsMax) {
  const rows = all.toSorted((one, other) => usable(one) - usable(other)).slice(0, rowsMax).map((it) => [
    it.disk ? ['Disk ', link('disks', it.disk)] : link('containers', it.container),
    badge(it.damage ? ['damaged', 'bad'] : mirrorState(it)),
    it.copies.map((copy) => h('div', {}, link('nodes', copy.node), ': ', prose(copy.text), progress(copy))),
  ]);
  return [table(['Name', 'State', 'Copies'], rows), all.length > rowsMax && quiet(`And ${count(all.length - rowsMax, 'more volume')}.`)];
}

export const degradedCard = () => degraded().length > 0 && card('Volumes that lack a copy', mirrorTable(degraded(), 12));

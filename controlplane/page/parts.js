// Small parts that several views are made of.

import { Problem } from './api.js';
import { h } from './dom.js';
import { live, mayOperate } from './live.js';
import { bytes, capital, clock, eventTone, opening } from './words.js';
/** @import { Child, Children } from './dom.js' */
/** @import { Tone } from './words.js' */

/** @param {string} kind @param {string} name */
export const address = (kind, name) => `#/${kind}/${encodeURIComponent(name)}`;
/** @param {string} kind @param {string | undefined} name */
export const link = (kind, name) => (name ? h('a', { href: address(kind, name) }, name) : '');
/** @param {string} kind @param {string[]} names */
export const links = (kind, names) => names.slice(0, 50).map((name, at) => [at ? ', ' : '', link(kind, name)]);
/** @param {[string, Tone]} state */
export const badge = ([text, tone]) => h(`span.badge.${tone}`, {}, text);
/** @param {string} tone */
export const mark = (tone) => h(`span.mark.${tone}`, { 'aria-hidden': 'true' });
/** @param {Children} text */
export const quiet = (...text) => h('p.quiet', {}, text);
/** @param {string} title @param {Children} content */
export const card = (title, ...content) => h('section.card', { key: title }, h('h2', {}, title), content);

/** Shows the head of a view. @param {string} title @param {string} [detail] @param {Children} controls */
export const titled = (title, detail, ...controls) => h('header.title', {}, h('div', {}, h('h1', {}, title), detail && quiet(detail)), controls);

/** @typedef {[string, unknown, () => unknown, ('danger' | 'primary')?]} Offer Label, condition, effect and look of a button. */

/** Shows the offers whose condition holds, unless the account may only read. @param {Offer[]} offers */
export function buttons(offers) {
  const button = (/** @type {Offer} */ [label, , onclick, look]) =>
    h(`button.${look ?? ''}`, { key: label, type: 'button', onclick, disabled: Boolean(live.problem || live.cluster?.noMajority) }, label);
  const offered = offers.filter(([, fits]) => fits);
  return mayOperate() && offered.length > 0 && h('div.buttons', { role: 'group', 'aria-label': 'Actions' }, offered.map(button));
}

/** Shows a text of the API, with its commands set off. @param {string} text */
export const prose = (text) => text.split('`').map((part, at) => (at % 2 ? h('code', {}, part) : part));

/** @param {unknown} error */
export function trouble(error) {
  const hint = error instanceof Problem && error.hint;
  const text = error instanceof Error ? error.message : String(error);
  return h('p.note.bad', { role: 'alert' }, prose(opening(text)), hint && h('small', {}, prose(capital(hint))));
}

/** @param {number} share From 0 to 1. @param {string} text @param {Tone} tone */
const meter = (share, text, tone = share > 0.99 ? 'bad' : share >= 0.9 ? 'warn' : 'busy') =>
  h('div.meter', {}, h(`span.bar.${tone}`, { '--share': (Number.isFinite(share) ? share : 0).toFixed(3) }), h('small', {}, text));

/** Shows how much memory is promised to containers, which is not what they use.
 * @param {string | undefined} part @param {string | undefined} whole */
export const memoryBar = (part, whole) => meter(Number(part) / Number(whole), `${bytes(part)} of ${bytes(whole)} assigned`, 'busy');

/** @param {string} used @param {string} limit */
export const usedBar = (used, limit) => meter(Number(used) / Number(limit), `${bytes(used)} of ${bytes(limit)}`);

/** Shows a volume as `df` does: reserved blocks do not count as free. @param {Api.VolumeUsage} it */
export const volumeBar = (it) => meter(Number(it.usedBytes) / (Number(it.usedBytes) + Number(it.freeBytes)),
  `${bytes(it.usedBytes)} of ${bytes(it.bytes)}${it.isShared ? ', shared' : ''}`);

const COMPACT = new Intl.NumberFormat('en', { notation: 'compact' });

/** @param {Api.VolumeUsage} it */
export function inodeBar(it) {
  const [used, all] = [Number(it.usedInodes), Number(it.inodes)];
  return all > 0 && meter(used / all, `${COMPACT.format(used)} of ${COMPACT.format(all)}`);
}

/** Shows labelled values; empty ones are left out. @param {[string, Child][]} rows */
export function facts(rows) {
  const given = rows.filter(([, value]) => (Array.isArray(value) ? value.length : value || value === 0));
  return h('dl', {}, given.map(([label, value]) => h('div', { key: label }, h('dt', {}, label), h('dd', {}, value))));
}

/** @typedef {{keys: Record<string, string>, order: string, set: (order: string) => void}} Sorting
 * `keys` has the first order of each heading that sorts. An order with `-` before it is descending. */

/** Shows rows; empty columns are left out.
 * @param {string[]} headings @param {Children[]} rows @param {string} [empty] @param {Sorting} [sorting] */
export function table(headings, rows, empty = 'None.', sorting) {
  if (!rows.length) return quiet(prose(empty));
  const heads = headings.map((label) => heading(label, sorting));
  const used = [...headings.keys()].filter((at) => heads[at].props['aria-sort'] || rows.some((cells) => cells[at] || cells[at] === 0));
  const row = (/** @type {Children} */ cells) => h('tr', {}, used.map((at) => h('td', { 'data-label': headings[at] }, cells[at])));
  return h(sorting ? 'table.sortable' : 'table', {}, h('thead', {}, h('tr', {}, used.map((at) => heads[at]))), h('tbody', {}, rows.map(row)));
}

/** A heading that sorts goes through its first order, the reverse, and none. @param {string} label @param {Sorting} [sorting] */
function heading(label, sorting) {
  const [props, first] = [{ key: label, scope: 'col' }, sorting?.keys[label]];
  if (!sorting || !first) return h('th', props, label);
  const orders = [first, first.startsWith('-') ? first.slice(1) : `-${first}`, ''];
  const at = sorting.order ? orders.indexOf(sorting.order) : -1;
  const isDescending = sorting.order.startsWith('-');
  return h('th', { ...props, 'aria-sort': at >= 0 && (isDescending ? 'descending' : 'ascending') },
    h('button', { onclick: () => sorting.set(orders[at + 1]) }, label, at >= 0 && h('span', { 'aria-hidden': 'true' }, isDescending ? ' ↓' : ' ↑')));
}

/** Shows events, newest first. @param {Api.Event[]} events Oldest first. */
export function timeline(events) {
  const item = (/** @type {Api.Event} */ event) => {
    const parts = event.text.split(/([\w-]+|`[^`]*`)/).map((part) => {
      if (part && part === event.container) return link('containers', part);
      return part && part === event.node ? link('nodes', part) : prose(part);
    });
    return h(`li.${eventTone(event.kind)}`, { key: `${event.revision}-${event.ordinal}` },
      h('time', {}, clock(event.timeUnixMs)), h('span', {}, parts, event.actor && h('i', {}, ` by ${event.actor}`)));
  };
  return events.length ? h('ol.timeline', {}, events.map(item).reverse()) : quiet('No recent events.');
}

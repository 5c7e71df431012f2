// Small parts that several views are made of.

import { Problem } from './api.js';
import { h } from './dom.js';
import { bytes, capital, clock, eventTone } from './words.js';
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
/** @param {Tone} tone */
export const mark = (tone) => h(`span.mark.${tone}`, { 'aria-hidden': 'true' });
/** @param {Children} text */
export const quiet = (...text) => h('p.quiet', {}, text);
/** @param {string} title @param {Children} content */
export const card = (title, ...content) => h('section.card', { key: title }, h('h2', {}, title), content);

/** Shows a text of the API, with its commands set off. @param {string} text */
export const prose = (text) => text.split('`').map((part, at) => (at % 2 ? h('code', {}, part) : part));

/** @param {unknown} error */
export function trouble(error) {
  const hint = error instanceof Problem && error.hint;
  const text = error instanceof Error ? error.message : String(error);
  return h('p.note.bad', { role: 'alert' }, prose(capital(text)), hint && h('small', {}, prose(capital(hint))));
}

/** Shows how much memory is promised to containers, which is not what they use.
 * @param {string | undefined} part @param {string | undefined} whole */
export function memoryBar(part, whole) {
  const share = Number(whole) ? Number(part) / Number(whole) : 0;
  const bar = h('span.bar', { '--share': share.toFixed(3) });
  return h('div.meter', {}, bar, h('small', {}, `${bytes(part)} of ${bytes(whole)} assigned`));
}

/** Shows labelled values; empty ones are left out. @param {[string, Child][]} rows */
export function facts(rows) {
  const given = rows.filter(([, value]) => (Array.isArray(value) ? value.length : value || value === 0));
  return h('dl', {}, given.map(([label, value]) => h('div', { key: label }, h('dt', {}, label), h('dd', {}, value))));
}

/** Shows rows; empty columns are left out. @param {string[]} headings @param {Children[]} rows @param {string} [empty] */
export function table(headings, rows, empty = 'None.') {
  if (!rows.length) return quiet(empty);
  const used = [...headings.keys()].filter((at) => rows.some((cells) => cells[at] || cells[at] === 0));
  const row = (/** @type {Children} */ cells) => h('tr', {}, used.map((at) => h('td', { 'data-label': headings[at] }, cells[at])));
  return h('table', {}, h('thead', {}, h('tr', {}, used.map((at) => h('th', { scope: 'col' }, headings[at])))), h('tbody', {}, rows.map(row)));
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
  return events.length ? h('ol.timeline', {}, events.map(item).reverse()) : quiet('The members remember no such events.');
}

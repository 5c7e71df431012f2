// Lists of objects and of events, with a filter and in pages. Filter, order and page are part of the address.

import { alarmsOf, stateOf } from './alarms.js';
import { call } from './api.js';
import { h } from './dom.js';
import { isAdmin } from './live.js';
import { degradedCard } from './mirrors.js';
import { badge, buttons, inodeBar, link, prose, table, timeline, titled, usedBar, volumeBar } from './parts.js';
import { Selection } from './selection.js';
import { bytes, capital, cores, count, rate } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Kind } from './kinds.js' */
/** @import { Route, View } from './main.js' */

export const PAGE_SIZE = 50;

/** @type {Record<string, (it: Api.ContainerBrief, selection?: Selection) => Child>} */
const COLUMNS = {
  Name: (it, selection) => h('div.named', {}, selection?.boxes.get(it.name), link('containers', it.name)),
  State: (it) => [badge(stateOf(it)), it.onHold && [' ', badge(['on hold', 'warn'])],
    [it.text, alarmsOf(it.name)[0]?.title].map((text) => text && h('small.fault', {}, prose(text)))],
  Node: (it) => link('nodes', it.node),
  Address: (it) => it.address,
  CPU: (it) => it.usage && cores(it.usage.cpuMillis),
  Memory: (it) => (it.usage ? usedBar(it.usage.memoryBytes, it.memoryBytes) : h('small', {}, `limit ${bytes(it.memoryBytes)}`)),
  Network: (it) => it.usage && rate(it.usage.networkBytes),
  // The figures of a shared file system would be the same in every row.
  Volume: ({ volume, usage }) => (volume && !volume.isShared ? volumeBar(volume) : Number(usage?.volumeBytes) ? bytes(usage?.volumeBytes) : volume && h('small', {}, 'shared')),
  Inodes: ({ volume }) => volume && !volume.isShared && inodeBar(volume),
  Template: (it) => link('templates', it.template),
};
const ORDERS = {
  Name: 'name', State: 'state', Node: 'node', Address: 'address', CPU: '-cpu', Memory: '-memory', Network: '-network', Volume: '-volume', Template: 'template',
};

/** Returns the order and the page that the address asks for. @param {Route} route */
export const searchOf = (route) => ({ sort: route.query.get('sort') ?? '', offset: offsetOf(route), size: PAGE_SIZE });

/** @param {Route} route @param {Api.ContainerBrief[]} containers @param {string} empty @param {Selection} [selection] */
export const containerTable = (route, containers, empty, headings = Object.keys(COLUMNS), selection) =>
  h('div.wide', {}, table(headings, containers.map((it) => headings.map((heading) => COLUMNS[heading](it, selection))), empty,
    { keys: ORDERS, order: searchOf(route).sort, set: (sort) => route.set({ sort, from: '' }) }));

/** @param {Route} route */
export const offsetOf = (route) => Math.max(0, Math.floor(Number(route.query.get('from'))) || 0);

/** @param {Route} route @param {number} total */
export function pager(route, total) {
  const offset = offsetOf(route);
  const step = (/** @type {string} */ label, /** @type {number} */ to, /** @type {boolean} */ isEnd) =>
    h('button', { 'aria-disabled': String(isEnd), onclick: () => isEnd || route.set({ from: String(Math.max(0, to)) }) }, label);
  return (total > PAGE_SIZE || offset > 0) && h('nav.pager', { 'aria-label': 'Pages' },
    step('Previous', offset - PAGE_SIZE, !offset),
    h('span', {}, `${Math.min(total, offset + 1)} to ${Math.min(total, offset + PAGE_SIZE)} of ${total.toLocaleString('en')}`),
    step('Next', offset + PAGE_SIZE, offset + PAGE_SIZE >= total));
}

/** @param {Route} route @param {string} detail @param {Child} content @param {number} total @param {Child} [above] @param {Child} [actions] */
export function listPage(route, detail, content, total, above, actions) {
  const oninput = (/** @type {{target: HTMLInputElement}} */ event) => route.set({ filter: event.target.value, from: '' });
  const onkeyup = (/** @type {KeyboardEvent} */ { key }) => key === 'ArrowDown' && /** @type {HTMLElement | null} */ (document.querySelector('td a'))?.focus();
  const props = { type: 'search', id: 'filter', placeholder: 'Filter', 'aria-label': `Filter ${route.kind}`, 'aria-keyshortcuts': '/' };
  return [
    titled(capital(route.kind), detail, actions, h('input', { ...props, value: route.query.get('filter') ?? '', oninput, onkeyup })),
    above,
    h('section.card', {}, content, pager(route, total)),
  ];
}

/** @type {View} */
export function containerList(route) {
  const selection = new Selection();
  return async (picture) => {
    const text = route.query.get('filter') ?? '';
    const [{ containers, total }] = await Promise.all([call('GET /v1/containers:search', { text, ...searchOf(route) }), picture]);
    const empty = text ? 'No name, node, template, state, address or annotation matches.' : 'No containers yet.';
    const content = [selection.bar(containers.map((it) => it.name)), containerTable(route, containers, empty, undefined, selection)];
    return listPage(route, `${count(total, 'container')}${searchOf(route).sort ? '' : ', those with problems first'}`, content, total, !text && degradedCard(),
      buttons([['New container', true, () => import('./create.js').then((it) => it.create())]]));
  };
}

/** @param {Kind<any>} kind @returns {View} */
export const objectList = (kind) => (route) => async (picture) => {
  const text = (route.query.get('filter') ?? '').trim().toLowerCase();
  const cluster = await picture;
  const all = (await kind.all(cluster)).filter((it) => it.name.includes(text) || kind.state(it, cluster)[0].split(', ').includes(text));
  const rank = (/** @type {any} */ it) => ['warn', 'bad'].indexOf(kind.state(it, cluster)[1]);
  const shown = all.sort((one, other) => rank(other) - rank(one)).slice(offsetOf(route), offsetOf(route) + PAGE_SIZE);
  const columns = Object.values(kind.columns);
  const rows = shown.map((it) => [link(route.kind, it.name), badge(kind.state(it, cluster)), ...columns.map((cell) => cell(it))]);
  return listPage(route, count(all.length, kind.one), table(['Name', 'State', ...Object.keys(kind.columns)], rows, text ? 'No name or state matches.' : kind.none),
    all.length, '', kind.add && buttons([[`Add a ${kind.one}`, isAdmin(), kind.add]]));
};

/** @type {View} */
export const eventList = (route) => async () => {
  const text = (route.query.get('filter') ?? '').trim().toLowerCase();
  const { events } = await call('GET /v1/events', { last: 1000 });
  const found = events.filter((event) => `${event.kind} ${event.text} ${event.actor}`.toLowerCase().includes(text));
  const end = Math.max(0, found.length - offsetOf(route));
  return listPage(route, `The latest ${count(events.length, 'event')}`, timeline(found.slice(Math.max(0, end - PAGE_SIZE), end)), found.length);
};

// The frame of the page of any object, and the page of those that `kinds.js` describes.

import { findingList } from './alarms.js';
import { Problem, call } from './api.js';
import { h } from './dom.js';
import { live } from './live.js';
import { manifest } from './manifest.js';
import { address, badge, card, facts, timeline } from './parts.js';
import { remedies } from './remedies.js';
import { capital } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Kind } from './kinds.js' */
/** @import { Cluster } from './live.js' */
/** @import { Route, View } from './main.js' */
/** @import { Tone } from './words.js' */

/**
 * @param {Route} route
 * @param {{state: [string, Tone], detail?: Child, actions?: Child, tabs: string[], alarms?: Api.VerdictFinding[]}} head
 *   Without `alarms`, it shows those that name this object.
 * @param {Child} content
 */
export function objectPage(route, { state, detail, actions, tabs, alarms }, content) {
  alarms ??= live.cluster?.verdict.findings.filter((it) => it.alarm && it.kind === route.kind && it.name === route.name) ?? [];
  const tab = (/** @type {string} */ name) => h('a', {
    href: `${address(route.kind, route.name)}${name && `/${name}`}`, 'aria-current': route.tab === name && 'page',
  }, capital(name || 'summary'));
  return [
    h('header.title', {},
      h('div', {}, h('a.quiet', { href: `#/${route.kind}` }, capital(route.kind)),
        h('div.named', {}, h('h1', {}, route.name), badge(state), h('span.quiet', {}, detail))),
      actions),
    findingList(alarms, remedies),
    tabs.length > 0 && h('nav.tabs', { 'aria-label': `Tabs of ${route.name}` }, ['', ...tabs].map(tab)),
    content,
  ];
}

/** @param {Kind<any>} kind @param {(route: Route) => ((it: any) => Child)[]} [open] Returns what draws further cards. @returns {View} */
export const genericPage = (kind, open) => (route) => {
  const cards = open?.(route) ?? [];
  return async (picture) => drawPage(kind, route, await picture, cards);
};

/** @param {Kind<any>} kind @param {Route} route @param {Cluster} cluster @param {((it: any) => Child)[]} cards */
async function drawPage(kind, route, cluster, cards) {
  const { name } = route;
  const it = kind.get ? await kind.get(name) : (await kind.all(cluster)).find((one) => one.name === name);
  if (!it) throw new Problem({ reason: 'not-found', detail: `there is no ${kind.one} ${name}` });
  const head = { state: kind.state(it, cluster), actions: kind.actions?.(it), tabs: kind.spec ? ['manifest'] : [] };
  if (kind.spec && route.tab === 'manifest') return objectPage(route, head, manifest(route, kind.spec(it)));
  const { events } = await call('GET /v1/events', { last: 1000, filter: { kinds: kind.events } });
  const object = `${kind.one.replace(' ', '-')}/${name}`;
  const columns = Object.entries(kind.columns).map(([label, cell]) => /** @type {[string, Child]} */ ([label, cell(it)]));
  return objectPage(route, head, h('div.columns', {},
    h('div', {}, cards.map((draw) => draw(it)), kind.cards?.(it).map(([title, content]) => content && card(title, content)),
      card('History', timeline(events.filter((event) => event.objects.includes(object)).slice(-30)))),
    h('div', {}, card('Details', facts([...columns, ...kind.facts?.(it, cluster) ?? []])))));
}

// The list of long work: operations that are under way, then those that have ended.

import { call } from './api.js';
import { h } from './dom.js';
import { order } from './form.js';
import { PAGE_SIZE, listPage, offsetOf } from './lists.js';
import { badge, buttons, link, prose, table } from './parts.js';
import { clock, opening, word } from './words.js';
/** @import { View } from './main.js' */
/** @import { Tone } from './words.js' */

/** @type {Record<string, Tone>} */
const TONES = { running: 'busy', done: 'good', failed: 'bad' };
const HEADINGS = ['Operation', 'State', 'Container', 'Node', 'Account', 'Started', 'Finished', 'Actions'];

/** @type {View} */
export const operationList = (route) => async () => {
  const text = (route.query.get('filter') ?? '').trim().toLowerCase();
  const { operations, underWay } = await call('GET /v1/operations', { all: true });
  const matches = operations.filter((it) => [it.id, it.work, word(it.state), it.container, it.node, it.actor].join(' ').toLowerCase().includes(text));
  const rows = matches.slice(offsetOf(route), offsetOf(route) + PAGE_SIZE).map(row);
  return listPage(route, `${underWay} in progress, followed by the latest finished ones`, table(HEADINGS, rows), matches.length);
};

/** @param {Api.Operation} it */
function row(it) {
  const cancel = () => order(`Cancel ${it.id}`, `${opening(it.work)}. If you cancel, ${it.onCancel}.`,
    (requestId) => call('POST /v1/operations/{operation}:cancel', { requestId, operation: it.id }), 'danger');
  return [
    [opening(it.work), h('small.fault', {}, it.id, it.text && [': ', prose(it.text)])],
    [badge([word(it.state), TONES[word(it.state)] ?? 'idle']), it.percent !== undefined && h('small', {}, `${it.percent} %`)],
    link('containers', it.container), link('nodes', it.node), it.actor,
    ...[it.begunUnixMs, it.endedUnixMs].map((unixMs) => unixMs !== '0' && h('time', {}, clock(unixMs))),
    it.onCancel && buttons([['Cancel', true, cancel]]),
  ];
}

// Draws what a container or a node used in the last hour, day, week or month.

import { call } from './api.js';
import { h } from './dom.js';
import { lazily } from './live.js';
import { quiet } from './parts.js';
import { bytes, clock, cores, rate, span } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Route } from './main.js' */

const HOUR_MS = 3_600_000;
const SPANS_MS = new Map([['hour', HOUR_MS], ['day', 24 * HOUR_MS], ['week', 7 * 24 * HOUR_MS], ['month', 30 * 24 * HOUR_MS]]);
/** @param {Route} route */
const spanMsOf = (route) => SPANS_MS.get(route.query.get('span') ?? '') ?? HOUR_MS;

/** Returns a function that gives the figures of the chosen span. @param {Route} route @param {{container?: string, node?: string}} subject */
export function usageHistory(route, subject) {
  const latest = lazily((sinceMs) => call('GET /v1/containers:usageHistory', { ...subject, sinceMs }), 5000);
  return () => latest(String(spanMsOf(route)));
}

/** @param {Route} route @param {Api.HistoryReply | undefined} history @param {Api.Resources | undefined} limits */
export function figures(route, history, limits) {
  const spanMs = spanMsOf(route);
  const choice = h('select', { 'aria-label': 'Time span', onchange: ({ target }) => route.set({ span: target.value }) },
    [...SPANS_MS].map(([value, ms]) => h('option', { value, selected: ms === spanMs }, `last ${value}`)));
  return h('section.card', { key: 'Usage' }, h('header.toolbar', {}, h('h2', {}, 'Usage'), choice),
    history?.series[0]?.points.length ? charts(history, spanMs, limits) : quiet(history ? 'No measurements yet. The first one is taken 30 s after a start.' : 'Loading…'));
}

/** @param {Api.HistoryReply} history @param {number} spanMs @param {Api.Resources | undefined} limits @returns {Child} */
function charts(history, spanMs, limits) {
  const [{ points, volume }] = history.series;
  const times = points.map((point) => Number(point.timeUnixMs));
  const end = Math.max(Date.now(), ...times);
  // A short past is stretched, so that its shape can be seen.
  const width = [spanMs / 12, spanMs / 4].find((ms) => end - times[0] < ms) ?? spanMs;
  const gapMs = 2.5 * Number(history.intervalMs);

  /** @param {string} title @param {keyof Api.UsagePoint} field @param {(amount: number) => string} unit
   * @param {keyof Api.UsagePoint} [peakField] Unset if only averages are kept. */
  const chart = (title, field, unit, limit = '', peakField) => {
    const values = points.map((point) => Number(point[field]));
    const peaks = points.map((point) => Number(point[peakField ?? field]));
    const peak = Math.max(...values, ...peaks);
    const y = (/** @type {number} */ value) => (58 - (54 * value) / Math.max(1, peak, Number(limit))).toFixed(1);
    const x = (/** @type {number} */ at) => (300 * (1 - (end - times[at]) / width)).toFixed(1);
    let [line, area] = ['', ''];
    values.forEach((value, at) => {
      const point = `${x(at)} ${y(value)}`;
      const begins = !(times[at] - times[at - 1] < gapMs);
      line += begins ? `M${point}h0` : `L${point}`;
      area += `${begins ? `M${x(at)} 60` : ''}L${x(at)} ${y(peaks[at])}${times[at + 1] - times[at] < gapMs ? '' : 'V60Z'}`;
    });
    const last = values.length - 1;
    const when = end - times[last] > 2 * gapMs ? ` at ${clock(times[last])}` : '';
    return h('figure', {},
      h('figcaption', {}, h('small', {}, title), h('b', {}, unit(values[last])), h('small', {}, limit && `of ${unit(Number(limit))}`, when)),
      h('svg', { viewBox: '0 0 300 60', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, h('path.area', { d: area }), h('path.line', { d: line })),
      h('small.axis', {}, h('span', {}, `${span(width)} ago`), h('span', {}, `${peakField ? 'peak' : 'highest average'} ${unit(peak)}`), h('span', {}, 'now')));
  };
  return h('div.charts', {},
    chart('CPU', 'cpuMillis', cores, limits?.cpuMillis, 'cpuPeakMillis'), chart('Memory', 'memoryBytes', bytes, limits?.memoryBytes, 'memoryPeakBytes'),
    chart('Network', 'networkBytes', rate), chart('Disk', 'diskBytes', rate),
    points.some((point) => Number(point.volumeBytes)) && chart('Volume', 'volumeBytes', bytes, volume?.isShared ? '' : volume?.bytes, 'volumeBytes'));
}

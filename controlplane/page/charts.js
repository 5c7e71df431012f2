// Draws what a container or a node used in the last hour.

import { h } from './dom.js';
import { card, quiet } from './parts.js';
import { bytes, clock, cores, span } from './words.js';

const HOUR_MS = 3_600_000;
/** @param {number} amount */
const rate = (amount) => `${bytes(amount)}/s`;

/** @param {Api.HistoryReply | undefined} history @param {Api.Resources | undefined} limits */
export function figures(history, limits) {
  const points = history?.series[0]?.points ?? [];
  if (!history || !points.length) return card('Use in the last hour', quiet('No figures yet. They begin half a minute after a start.'));
  const times = points.map((point) => Number(point.timeUnixMs));
  const end = Math.max(Date.now(), ...times);
  // A short past is stretched, so that its shape can be seen.
  const width = [HOUR_MS / 12, HOUR_MS / 4].find((ms) => end - times[0] < ms) ?? HOUR_MS;
  const gapMs = 2.5 * Number(history.intervalMs);

  /** @param {string} title @param {keyof Api.UsagePoint} field @param {(amount: number) => string} unit */
  const chart = (title, field, unit, limit = '') => {
    const values = points.map((point) => Number(point[field]));
    const peak = Math.max(...values);
    const x = (/** @type {number} */ at) => (300 * (1 - (end - times[at]) / width)).toFixed(1);
    let [line, area] = ['', ''];
    values.forEach((value, at) => {
      const point = `${x(at)} ${(58 - (54 * value) / Math.max(1, peak, Number(limit))).toFixed(1)}`;
      const begins = !(times[at] - times[at - 1] < gapMs);
      line += begins ? `M${point}h0` : `L${point}`;
      area += `${begins ? `M${x(at)} 60` : ''}L${point}${times[at + 1] - times[at] < gapMs ? '' : 'V60Z'}`;
    });
    const last = values.length - 1;
    const when = end - times[last] > 2 * gapMs ? ` at ${clock(times[last])}` : '';
    return h('figure', {},
      h('figcaption', {}, h('small', {}, title), h('b', {}, unit(values[last])), h('small', {}, limit && `of ${unit(Number(limit))}`, when)),
      h('svg', { viewBox: '0 0 300 60', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, h('path.area', { d: area }), h('path.line', { d: line })),
      h('small.axis', {}, h('span', {}, `${span(width)} ago`), h('span', {}, `peak ${unit(peak)}`), h('span', {}, 'now')));
  };
  return card('Use in the last hour', h('div.charts', {},
    chart('CPU', 'cpuMillis', cores, limits?.cpuMillis), chart('Memory', 'memoryBytes', bytes, limits?.memoryBytes),
    chart('Network', 'networkBytes', rate), chart('Disk', 'diskBytes', rate)));
}

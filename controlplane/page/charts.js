// Draws what a container or a node used in the last hour, day, week or month. uPlot is loaded with the first graph.

import { call } from './api.js';
import { h, patch } from './dom.js';
import { lazily, refresh } from './live.js';
import { quiet } from './parts.js';
import { bytes, clock, cores, rate } from './words.js';
/** @import uPlot from 'uplot' */
/** @import { Route } from './main.js' */

const HOUR_MS = 3_600_000;
const SPANS_MS = new Map([['hour', HOUR_MS], ['day', 24 * HOUR_MS], ['week', 7 * 24 * HOUR_MS], ['month', 30 * 24 * HOUR_MS]]);
const HEIGHT = 130;
const MINUTE = new Intl.DateTimeFormat(undefined, { hour: '2-digit', minute: '2-digit', hourCycle: 'h23' });
const DAY = new Intl.DateTimeFormat(undefined, { month: 'short', day: 'numeric' });

/** @typedef {{title: string, field: keyof Api.UsagePoint, peak?: keyof Api.UsagePoint, unit: (amount: number) => string, least: number}} Measure
 * `peak` is unset if only averages are kept. The axis ends at `least`, doubled as often as the values need. */
/** @type {Measure[]} */
const MEASURES = [
  { title: 'CPU', field: 'cpuMillis', peak: 'cpuPeakMillis', unit: cores, least: 500 },
  { title: 'Memory', field: 'memoryBytes', peak: 'memoryPeakBytes', unit: bytes, least: 2 ** 21 },
  { title: 'Network', field: 'networkBytes', unit: rate, least: 2048 },
  { title: 'Disk', field: 'diskBytes', unit: rate, least: 2048 },
  { title: 'Volume', field: 'volumeBytes', peak: 'volumeBytes', unit: bytes, least: 2 ** 21 },
];

/** @type {typeof uPlot | undefined} */
let Plot;
/** @type {Promise<void> | undefined} */
let loading;

/** Without the library, the graphs show their values only. */
function loadLibrary() {
  const url = (/** @type {string} */ file) => new URL(`vendor/${file}`, import.meta.url).href;
  const link = Object.assign(document.createElement('link'), { rel: 'stylesheet', href: url('uplot.css') });
  const styles = new Promise((onload, onerror) => document.head.prepend(Object.assign(link, { onload, onerror })));
  return Promise.all([import(url('uplot.mjs')), styles]).then(([library]) => ((Plot = library.default), refresh()), () => {});
}

/** The graphs of one view. */
export class Usage {
  /** @param {Route} route @param {{container?: string, node?: string}} subject */
  constructor(route, subject) {
    this.route = route;
    this.latest = lazily((sinceMs) => call('GET /v1/containers:usageHistory', { ...subject, sinceMs }), 5000);
    this.charts = MEASURES.map((measure) => new Chart(measure, route.signal));
  }

  get spanMs() {
    return SPANS_MS.get(this.route.query.get('span') ?? '') ?? HOUR_MS;
  }

  get history() {
    return this.latest(String(this.spanMs));
  }

  /** @param {Api.Resources | undefined} limits */
  card(limits) {
    const { history, spanMs } = this;
    const choice = h('select', { 'aria-label': 'Time span', onchange: ({ target }) => this.route.set({ span: target.value }) },
      [...SPANS_MS].map(([value, ms]) => h('option', { value, selected: ms === spanMs }, `last ${value}`)));
    const card = (/** @type {import('./dom.js').Child} */ content) => h('section.card', { key: 'Usage' }, h('header.toolbar', {}, h('h2', {}, 'Usage'), choice), content);
    if (!history?.series[0]?.points.length) return card(quiet(history ? 'No measurements yet. The first one is taken 30 s after a start.' : 'Loading…'));
    loading ??= loadLibrary();
    const [{ points, volume }] = history.series;
    const end = Math.max(Date.now(), Number(points[points.length - 1].timeUnixMs));
    // A short past is stretched, so that its shape can be seen.
    const width = [spanMs / 12, spanMs / 4].find((ms) => end - Number(points[0].timeUnixMs) < ms) ?? spanMs;
    const tops = [limits?.cpuMillis, limits?.memoryBytes, 0, 0, volume?.isShared ? 0 : volume?.bytes];
    const charts = points.some((point) => Number(point.volumeBytes)) ? this.charts : this.charts.slice(0, -1);
    return card(h('div.charts', {}, charts.map((chart, at) => chart.show(points, 2.5 * Number(history.intervalMs), [end - width, end], Number(tops[at] ?? 0)))));
  }
}

class Chart {
  root = document.createElement('figure');
  box = Object.assign(document.createElement('div'), { className: 'plot', tabIndex: 0, role: 'slider' });
  /** @type {uPlot | undefined} */
  plot;
  /** @type {{ms: number, value: number | null, peak: number | null}[]} A point without values stands for a gap. */
  points = [];
  /** @type {[number, number]} */
  range = [0, 0];
  limit = 0;
  top = 0;
  isOld = false;

  /** @param {Measure} measure @param {AbortSignal} left */
  constructor(measure, left) {
    this.measure = measure;
    this.box.ariaLabel = `${measure.title} over time`;
    this.box.onkeydown = (event) => this.step(event);
    this.box.onblur = () => this.plot?.setCursor({ left: -10, top: -10 });
    const sizes = new ResizeObserver(() => (this.plot?.setSize({ width: this.box.clientWidth, height: HEIGHT }), this.box.isConnected && this.draw()));
    sizes.observe(this.box);
    left.addEventListener('abort', () => (sizes.disconnect(), this.plot?.destroy()));
  }

  /** @param {Api.UsagePoint[]} points @param {number} gapMs @param {[number, number]} range @param {number} limit */
  show(points, gapMs, range, limit) {
    const { field, peak = field, least } = this.measure;
    this.points = points.flatMap((point, at) => {
      const ms = Number(point.timeUnixMs);
      const gap = ms - Number(points[at - 1]?.timeUnixMs) >= gapMs ? [{ ms: ms - gapMs / 2, value: null, peak: null }] : [];
      return [...gap, { ms, value: Number(point[field]), peak: Math.max(Number(point[field]), Number(point[peak])) }];
    });
    const highest = Math.max(...this.points.map((point) => point.peak ?? 0));
    const top = limit && highest <= limit ? limit : least * 2 ** Math.max(0, Math.ceil(Math.log2(highest / least)));
    Object.assign(this, { range, limit, top, isOld: range[1] - Number(points[points.length - 1].timeUnixMs) > 2 * gapMs });
    this.draw();
    return this.root;
  }

  draw() {
    // The box has neither a size nor colours before it is in the document.
    if (Plot && this.box.isConnected) this.plot ??= new Plot(this.options(), [], this.box);
    this.plot?.setData([this.points.map((it) => it.ms), this.points.map((it) => it.peak), this.points.map((it) => it.value)]);
    this.caption();
  }

  /** Shows the values under the pointer, or else the newest one and the peak. */
  caption() {
    const { title, unit, peak } = this.measure;
    const pointed = this.plot?.cursor.idx ?? undefined;
    const at = Math.min(pointed ?? Infinity, this.points.length - 1);
    const point = this.points[at];
    const value = point.value === null ? 'not measured' : unit(point.value);
    const highest = pointed === undefined ? Math.max(...this.points.map((it) => it.peak ?? 0)) : peak && point.peak;
    const when = (pointed !== undefined || this.isOld) && `at ${clock(point.ms)}`;
    const notes = [when, typeof highest === 'number' && `${peak ? 'peak' : 'highest average'} ${unit(highest)}`].filter(Boolean).join(', ');
    Object.assign(this.box, { ariaValueMin: '0', ariaValueMax: String(this.points.length - 1), ariaValueNow: String(at), ariaValueText: `${value} at ${clock(point.ms)}` });
    patch(this.root, [h('figcaption', {}, h('small', {}, title), h('b', {}, value), this.limit > 0 && h('small', {}, `of ${unit(this.limit)}`)), this.box, h('small.readout', {}, notes)]);
  }

  /** Moves the cursor by the arrow keys. @param {KeyboardEvent} event */
  step(event) {
    const last = this.points.length - 1;
    const from = this.plot?.cursor.idx ?? last + 1;
    const to = { ArrowLeft: from - 1, ArrowRight: from + 1, Home: 0, End: last }[event.key];
    if (to === undefined || !this.plot) return;
    event.preventDefault();
    this.plot.setCursor({ left: this.plot.valToPos(this.points[Math.max(0, Math.min(last, to))].ms, 'x'), top: 0 });
  }

  /** @returns {uPlot.Options} */
  options() {
    // A canvas cannot read the variables of the style sheet, so the box carries the colours in its properties.
    const colour = (/** @type {string} */ property) => () => getComputedStyle(this.box).getPropertyValue(property);
    const axis = { stroke: colour('color'), font: '11px system-ui, sans-serif', grid: { stroke: colour('border-top-color'), width: 1 }, ticks: { show: false } };
    return {
      width: this.box.clientWidth, height: HEIGHT, ms: 1, padding: [8, 14, 0, 0], legend: { show: false },
      cursor: { y: false, drag: { x: false }, points: { show: false } },
      scales: { x: { range: () => this.range }, y: { range: () => [0, this.top] } },
      axes: [
        { ...axis, size: 24, gap: 6, space: 48, values: (_, times, __, ___, stepMs) => times.map((ms) => (stepMs < 24 * HOUR_MS ? MINUTE : DAY).format(ms)) },
        { ...axis, size: 68, gap: 2, splits: () => [0, this.top / 2, this.top], values: (_, amounts) => amounts.map(this.measure.unit) },
      ],
      series: [{}, { fill: colour('border-bottom-color'), width: 0, points: { show: false } },
        { stroke: colour('caret-color'), width: 2, points: { show: () => true, size: 3, fill: colour('caret-color') } }],
      hooks: { setCursor: [() => this.caption()] },
    };
  }
}

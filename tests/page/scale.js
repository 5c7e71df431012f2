// Measures the page at the given address, and prints one JSON object. `figures page` starts the cluster and runs this.

import { launch, visit } from './support.js';

const [url] = process.argv.slice(2);
const browser = await launch();
const { page, faults } = await visit(browser, url);
await page.locator('.verdict').waitFor();

/** @param {number[]} values */
const median = (values) => Math.round(values.sort((one, other) => one - other)[values.length >> 1]);

/** Returns the time until `selector` matches and a frame is drawn: since `hash` is set, or since the page was asked for.
 * @param {[string, string?]} what @returns {Promise<number>} */
const untilDrawn = ([selector, hash]) => new Promise((resolve) => {
  const began = hash ? performance.now() : 0;
  if (hash) location.hash = hash;
  const look = () => requestAnimationFrame(() => (document.querySelector(selector) ? setTimeout(() => resolve(performance.now() - began)) : look()));
  look();
});

await page.addInitScript(`window.firstView = (${untilDrawn})(['.verdict'])`);
/** @type {Record<string, number[]>} */
const times = { first: [], list: [], filter: [], container: [] };
for (let round = 0; round < 7; round++) {
  await page.goto('about:blank');
  await page.goto(url);
  times.first.push(await page.evaluate('window.firstView'));
  for (const [name, selector, hash] of [['list', 'td', '#/containers'], ['filter', 'td [href$=app-7]', '#/containers?filter=app-7'], ['container', '.lead', '#/containers/app-7']]) {
    times[name].push(await page.evaluate(untilDrawn, /** @type {[string, string]} */ ([selector, hash])));
  }
}

await page.evaluate(untilDrawn, /** @type {[string, string]} */ (['.verdict', '#/']));
/** @type {number} The longest time without a frame, while the overview follows the cluster for five seconds. */
const stall = await page.evaluate(() => new Promise((resolve) => {
  let [began, last, longest] = [performance.now(), performance.now(), 0];
  const frame = () => {
    [longest, last] = [Math.max(longest, performance.now() - last), performance.now()];
    last - began < 5000 ? requestAnimationFrame(frame) : resolve(Math.round(longest));
  };
  frame();
}));
const headline = await page.locator('h1').textContent();
if (process.env.QUORATE_SCREENSHOT) await page.screenshot({ path: process.env.QUORATE_SCREENSHOT });
await browser.close();
if (faults.length) throw new Error(faults.join('\n'));

const [first, list, filter, container] = Object.values(times).map(median);
const text = `first view ${first} ms, list ${list} ms, filter ${filter} ms, page of a container ${container} ms (medians of 7); `
  + `longest time between two frames of the overview ${stall} ms; it says "${headline}"`;
console.log(JSON.stringify({ figure: 'page', text, first_view_ms: first, list_ms: list, filter_ms: filter, container_ms: container, stall_ms: stall }));

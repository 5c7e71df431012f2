// Follows the log of a container, through its restarts and moves.

import { sleep, stream, toBytes } from './api.js';
import { h, patch } from './dom.js';
import { trouble } from './parts.js';

const LINES = 1000;
/** Maximum number of characters that are kept. */
const KEPT = 500_000;
/** Colours and other control sequences. */
const ESCAPES = /\x1b(\[[0-?]*[ -/]*[@-~]|\][^\x07\x1b\n]*(\x07|\x1b\\)|[()]?.)|[\0-\x08\x0b-\x1f]/g;

/** @param {string} container @param {AbortSignal} signal */
export function logs(container, signal) {
  const root = Object.assign(document.createElement('section'), { className: 'card' });
  let [text, filter] = ['', ''];
  /** @type {unknown} */
  let problem;
  let isDue = false;

  const draw = () => {
    isDue = false;
    const box = root.querySelector('pre');
    const follows = !box || box.scrollTop + box.clientHeight > box.scrollHeight - 30;
    const lines = text.replace(ESCAPES, '').split('\n').slice(-LINES - 1).filter((line) => line.toLowerCase().includes(filter));
    // The text stands still while somebody reads further up, or selects some of it.
    const isRead = box && (!follows || (!getSelection()?.isCollapsed && box.contains(getSelection()?.anchorNode ?? null)));
    const oninput = (/** @type {{target: HTMLInputElement}} */ event) => {
      filter = event.target.value.toLowerCase();
      root.querySelector('pre')?.scrollTo(0, 1e9);
      draw();
    };
    patch(root, [
      h('header.toolbar', {}, h('span.quiet', {}, isRead ? 'Paused. Scroll to the end to resume.' : `The last ${LINES} lines, updated live`),
        h('input', { type: 'search', id: 'filter', placeholder: 'Filter', 'aria-label': 'Filter lines', oninput })),
      Boolean(problem) && trouble(problem),
      h('pre.screen.log', { tabindex: 0, 'aria-label': `Log of ${container}`, onscroll: drawSoon }, isRead ? box.textContent : lines.join('\n') || 'No lines.'),
    ]);
    if (!isRead) root.querySelector('pre')?.scrollTo(0, 1e9);
  };
  const drawSoon = () => {
    if (!isDue) setTimeout(draw, 100);
    isDue = true;
  };

  (async () => {
    while (!signal.aborted) {
      const decoder = new TextDecoder();
      let read = '';
      try {
        for await (const { output } of stream('GET /v1/containers/{container}:logs', { container, tail: LINES, follow: true }, signal)) {
          text = read = (read + decoder.decode(toBytes(output), { stream: true })).slice(-KEPT);
          problem = undefined;
          drawSoon();
        }
        problem = undefined;
      } catch (error) {
        problem = error;
      }
      drawSoon();
      await sleep(3000);
    }
  })();
  draw();
  return root;
}

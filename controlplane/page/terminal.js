// A terminal in the browser: the console of a container with an init, or a shell in any container.

import { call, stream, toBase64, toBytes } from './api.js';
import { h, patch } from './dom.js';
import { trouble } from './parts.js';
import { Screen } from './screen.js';
/** @import { Tag } from './dom.js' */
/** @import { Cell } from './screen.js' */

/** @type {Record<string, string>} */
const KEYS = {
  Enter: '\r', Backspace: '\x7f', Tab: '\t', Escape: '\x1b', Insert: '\x1b[2~', Delete: '\x1b[3~', PageUp: '\x1b[5~', PageDown: '\x1b[6~',
  F1: '\x1bOP', F2: '\x1bOQ', F3: '\x1bOR', F4: '\x1bOS', F5: '\x1b[15~', F6: '\x1b[17~', F7: '\x1b[18~', F8: '\x1b[19~', F9: '\x1b[20~', F10: '\x1b[21~',
};
/** @type {Record<string, string>} */
const CURSOR_KEYS = { ArrowUp: 'A', ArrowDown: 'B', ArrowRight: 'C', ArrowLeft: 'D', Home: 'H', End: 'F' };
/** Keys that phones lack. */
const BUTTONS = { Esc: '\x1b', Tab: '\t', 'Ctrl+C': '\x03', '↑': '\x1b[A' };
/** Maximum number of bytes in one call. */
const INPUT_MAX = 16_384;

/** @param {string} container @param {AbortSignal} left Aborted when the view is left. */
export function terminal(container, left) {
  const root = Object.assign(document.createElement('section'), { className: 'card' });
  const box = () => /** @type {HTMLElement} */ (root.querySelector('.screen'));
  const keyboard = () => /** @type {HTMLTextAreaElement} */ (root.querySelector('textarea'));
  let screen = new Screen();
  let session = new AbortController();
  let [name, status] = ['', ''];
  /** @type {unknown} */
  let problem;
  /** @type {number[]} Input that has not been sent yet. */
  let unsent = [];
  let [isSending, isResized, isDue, hasTyped] = [false, false, false, false];
  /** @type {WeakMap<Cell[], Tag>} Rows of the past do not change, so each is described once. */
  const drawn = new WeakMap();
  let rowCount = 0;

  function draw() {
    isDue = false;
    const follows = !box() || box().scrollTop + box().clientHeight > box().scrollHeight - 30;
    const past = screen.past.map((row) => drawn.get(row) ?? drawn.set(row, line(row, -1, rowCount++)).get(row));
    const cursor = name && screen.modes.has(25) ? screen.y : -1;
    const onclick = () => getSelection()?.isCollapsed && keyboard().focus({ preventScroll: true });
    patch(root, [
      h('header.toolbar', {}, h('span.quiet', { role: 'status' }, status), h('div.buttons', {},
        h('button', { onclick: () => open([]) }, 'Attach to console'), h('button', { onclick: () => open(['/bin/sh']) }, 'Open a shell'))),
      Boolean(problem) && trouble(problem),
      h('div.terminal', {},
        h('div.screen', { onclick, role: 'region', 'aria-label': 'Output' }, h('span.ruler', { 'aria-hidden': 'true' }),
          past, screen.rows.map((row, y) => line(row, y === cursor ? screen.x : -1))),
        h('textarea', { 'aria-label': 'Terminal input. Shift+Tab leaves it.', autocapitalize: 'off', autocomplete: 'off', spellcheck: 'false', onkeydown, oninput, oncompositionend: oninput, onpaste })),
      h('div.buttons.keys', {}, Object.entries(BUTTONS).map(([label, keys]) => h('button', { onclick: () => (type(keys), keyboard().focus()) }, label))),
    ]);
    if (follows) box().scrollTo(0, 1e9);
  }

  function drawSoon() {
    if (!isDue) requestAnimationFrame(draw);
    isDue = true;
  }

  /** Gives the screen the size of its box. */
  function fit() {
    const ruler = /** @type {Element} */ (root.querySelector('.ruler')).getBoundingClientRect();
    const rows = Math.max(5, Math.floor((box().clientHeight - 24) / ruler.height) || 24);
    const columns = Math.max(20, Math.floor((box().clientWidth - 24) / ruler.width) || 80);
    if (rows === screen.rows.length && columns === screen.columns) return;
    screen.resize(rows, columns);
    isResized = true;
    send();
    drawSoon();
  }

  const size = () => ({ rows: screen.rows.length, columns: screen.columns });

  /** @param {string[]} command */
  async function open(command) {
    session.abort();
    const { signal } = (session = new AbortController());
    [screen, name, status, problem, unsent, hasTyped] = [new Screen(), '', 'Connecting…', undefined, [], command.length > 0];
    fit();
    const decoder = new TextDecoder();
    try {
      for await (const reply of stream('POST /v1/containers/{container}:terminal', { container, command, size: size() }, signal)) {
        if (reply.terminal) {
          name = reply.terminal;
          status = `${command.length ? 'Shell' : 'Console'} of ${container}. Paste with Ctrl+V, leave with Shift+Tab.`;
          keyboard().focus({ preventScroll: true });
        }
        screen.write(decoder.decode(toBytes(reply.output), { stream: true }));
        // A console begins with old output, whose questions nobody waits for.
        type(hasTyped ? screen.answers : '');
        screen.answers = '';
        drawSoon();
      }
    } catch (error) {
      problem = error;
    }
    if (!signal.aborted) [name, status] = ['', 'Not connected.'];
    drawSoon();
  }

  /** @param {string} text */
  function type(text) {
    if (!text || !name) return;
    hasTyped = true;
    unsent = unsent.concat([...new TextEncoder().encode(text)]);
    box().scrollTo(0, 1e9);
    send();
  }

  /** Sends input and size, one call at a time, so that their order holds. */
  async function send() {
    if (isSending) return;
    isSending = true;
    while (name && (unsent.length || isResized)) {
      const request = { terminal: name, input: toBase64(Uint8Array.from(unsent.splice(0, INPUT_MAX))), size: isResized ? size() : undefined };
      isResized = false;
      await call('POST /v1/terminals:type', request).catch((error) => {
        if (name !== request.terminal) return;
        // Input after a lost piece could be a different command.
        session.abort();
        [problem, name, status] = [error, '', 'Not connected.'];
        drawSoon();
      });
    }
    isSending = false;
  }

  /** @param {KeyboardEvent} event */
  function onkeydown(event) {
    const { key, shiftKey, metaKey, ctrlKey, altKey } = event;
    if (metaKey || event.isComposing || (shiftKey && (ctrlKey || key === 'Tab' || key === 'Insert')) || (ctrlKey && key === 'v')) return;
    let keys = KEYS[key];
    if (CURSOR_KEYS[key]) keys = `\x1b${ctrlKey ? '[1;5' : screen.modes.has(1) ? 'O' : '['}${CURSOR_KEYS[key]}`;
    else if (ctrlKey && !altKey && /^[a-z [\\\]]$/.test(key)) keys = String.fromCharCode(key.charCodeAt(0) & 31);
    else if (altKey && !ctrlKey && /^[a-z.]$/.test(key)) keys = `\x1b${key}`;
    if (!keys) return;
    event.preventDefault();
    type(keys);
  }

  /** @param {InputEvent} event */
  function oninput(event) {
    if (event.isComposing) return;
    type(keyboard().value.replaceAll('\n', '\r'));
    keyboard().value = '';
  }

  /** @param {ClipboardEvent} event */
  function onpaste(event) {
    event.preventDefault();
    const text = (event.clipboardData?.getData('text') ?? '').replace(/\r?\n/g, '\r').replaceAll('\x1b', '');
    type(screen.modes.has(2004) ? `\x1b[200~${text}\x1b[201~` : text);
  }

  draw();
  // The first call comes when the box is in the document and has a size.
  const observer = new ResizeObserver(() => root.isConnected && (status ? fit() : open([])));
  observer.observe(box());
  left.addEventListener('abort', () => (session.abort(), observer.disconnect()));
  return root;
}

/** Describes a row, with one element for each run of the same pen.
 * @param {Cell[]} row @param {number} cursor Its column, or -1. @param {number} [key] */
function line(row, cursor, key) {
  /** @type {(Cell & {isCursor: boolean})[]} */
  const runs = [];
  row.forEach(({ text, pen }, x) => {
    const [last, isCursor] = [runs.at(-1), x === Math.min(cursor, row.length - 1)];
    if (last?.pen === pen && !isCursor && !last.isCursor) last.text += text;
    else runs.push({ text, pen, isCursor });
  });
  // Blanks at the end would be copied with the text.
  for (let last; (last = runs.at(-1)) && !last.isCursor && !last.pen.bg && !last.pen.inverse && !(last.text = last.text.trimEnd());) runs.pop();
  return h('div', { key }, runs.map(({ text, pen, isCursor }) => {
    const looks = [pen.bold && 'bold', pen.underline && 'underline', pen.inverse && 'inverse', isCursor && 'cursor'];
    return h('span', { class: looks.filter(Boolean).join(' '), '--fg': pen.fg, '--bg': pen.bg }, text);
  }));
}

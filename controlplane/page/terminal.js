// A terminal in the browser: the console of a container with an init, a shell in a running container, or a rescue shell
// in a stopped one.

import { call, requestId, sleep, stream, toBase64, toBytes } from './api.js';
import { h, patch } from './dom.js';
import { prose, quiet, trouble } from './parts.js';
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
/** Becomes the user's login shell, in the home folder. ctl/src/commands/container/exec.rs has the same script. */
const LOGIN_SHELL = ['/bin/sh', '-c', `
while read -r key uid rest; do [ "$key" = Uid: ] && break; done </proc/self/status
if [ -r /etc/passwd ]; then
    while IFS=: read -r USER secret id group about HOME SHELL; do [ "$id" = "$uid" ] && break; done </etc/passwd
fi
[ "$id" = "$uid" ] || { USER=$uid HOME=/ SHELL=; }
[ -x "$SHELL" ] || SHELL=/bin/sh
export USER HOME SHELL LOGNAME="$USER"
cd "$HOME" 2>/dev/null || cd /
exec "$SHELL" -l`];
const COMMANDS = { Console: [], Shell: LOGIN_SHELL, 'Rescue shell': ['sh'] };
const PASSWORD_HINT = 'If the console asks for a password, set one first: open a shell, which needs none, and run `passwd`.';
const RESCUE_HINT = 'A rescue shell runs the busybox of the node on the files of this container, without networks, shared disks and folders. The container stays stopped.';

/** Returns a function that draws the terminal.
 * @param {string} container @param {AbortSignal} left Aborted when the view is left. @param {boolean} beginsWithRescue */
export function terminal(container, left, beginsWithRescue) {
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
  let [rowCount, isStopped, isOpen] = [0, false, false];

  function draw() {
    isDue = false;
    const follows = !box() || box().scrollTop + box().clientHeight > box().scrollHeight - 30;
    const past = screen.past.map((row) => drawn.get(row) ?? drawn.set(row, line(row, -1, rowCount++)).get(row));
    const cursor = name && screen.modes.has(25) ? screen.y : -1;
    const onclick = () => getSelection()?.isCollapsed && keyboard().focus({ preventScroll: true });
    patch(root, [
      h('header.toolbar', {}, h('span.quiet', { role: 'status' }, status), h('div.buttons', {},
        isStopped ? h('button', { onclick: () => open('Rescue shell'), disabled: isOpen }, 'Open a rescue shell')
          : [h('button', { onclick: () => open('Console') }, 'Attach to console'), h('button', { onclick: () => open('Shell') }, 'Open a shell')])),
      quiet(prose(isStopped ? RESCUE_HINT : PASSWORD_HINT)),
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

  /** @param {keyof typeof COMMANDS} kind */
  async function open(kind) {
    const command = COMMANDS[kind];
    session.abort();
    const { signal } = (session = new AbortController());
    [screen, name, status, problem, unsent, hasTyped] = [new Screen(), '', 'Connecting…', undefined, [], command.length > 0];
    isOpen = true;
    fit();
    drawSoon();
    const decoder = new TextDecoder();
    try {
      if (kind === 'Rescue shell') await rescue(container, signal, (text) => ((status = text), drawSoon()));
      for await (const reply of stream('POST /v1/containers/{container}:terminal', { container, command, size: size() }, signal)) {
        if (reply.terminal) {
          name = reply.terminal;
          status = `${kind} of ${container}. Paste with Ctrl+V, leave with Shift+Tab.`;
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
    if (!signal.aborted) [name, status, isOpen] = ['', 'Not connected.', false];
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
        [problem, name, status, isOpen] = [error, '', 'Not connected.', false];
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

  function begin() {
    status = 'Not connected.';
    if (!isStopped) open('Console');
    else if (beginsWithRescue) open('Rescue shell');
  }

  draw();
  // The first call comes when the box is in the document and has a size.
  const observer = new ResizeObserver(() => root.isConnected && (status ? fit() : begin()));
  observer.observe(box());
  left.addEventListener('abort', () => (session.abort(), observer.disconnect()));
  return (/** @type {Api.Container} */ it) => {
    const wasStopped = isStopped;
    isStopped = it.desired === 'DESIRED_STATE_STOPPED';
    if (isStopped !== wasStopped) drawSoon();
    return root;
  };
}

/** Begins a rescue once the container has stopped, unless one is open, and waits until its files can be reached.
 * @param {string} container @param {AbortSignal} signal @param {(status: string) => void} show */
async function rescue(container, signal, show) {
  for (let isOrdered = false; ; await sleep(250)) {
    const { container: it } = await call('GET /v1/containers/{container}', { container });
    if (!it || it.isInRescue || signal.aborted) return;
    if (it.desired !== 'DESIRED_STATE_STOPPED') throw new Error('The container is no longer stopped.');
    show(`Waiting for the files of ${container}${it.text ? `: ${it.text}` : '…'}`);
    if (it.state !== 'CONTAINER_STATE_STOPPED') continue;
    if (isOrdered) throw new Error(`The rescue has ended: ${it.lastEnd}`);
    await call('POST /v1/containers/{container}:rescue', { requestId: requestId(), container });
    isOrdered = true;
  }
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

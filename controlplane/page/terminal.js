// A terminal in the browser: the console of a container with an init, a shell in a running container, or a rescue shell
// in a stopped one.

import { call, requestId, sleep, stream, toBase64, toBytes } from './api.js';
import { h, patch } from './dom.js';
import { Emulator, loadLibrary } from './emulator.js';
import { prose, quiet, trouble } from './parts.js';

/** Keys that phones lack. */
const BUTTONS = { Esc: '\x1b', Tab: '\t', 'Ctrl+C': '\x03', '↑': '\x1b[A' };
/** Maximum number of bytes in one call. */
const INPUT_MAX = 16_384;
/** Becomes the user's login shell, in the home directory. ctl/src/commands/container/exec.rs has the same script. */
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
const RESCUE_HINT = 'A rescue shell runs the node\'s busybox on the files of this container, without networks, shared disks or folders. The container stays stopped.';

/** Returns a function that draws the terminal.
 * @param {string} container @param {AbortSignal} left Aborted when the view is left. @param {boolean} beginsWithRescue */
export function terminal(container, left, beginsWithRescue) {
  const root = Object.assign(document.createElement('section'), { className: 'card' });
  const box = Object.assign(document.createElement('div'), { className: 'screen' });
  /** @type {Emulator | undefined} It outlasts its connection, so that the last output can be read. */
  let emulator;
  let session = new AbortController();
  let [name, status] = ['', ''];
  /** @type {unknown} */
  let problem;
  /** @type {number[]} Input that has not been sent yet. */
  let unsent = [];
  let [isSending, isResized, isStopped, isOpen, screenReaderMode] = [false, false, false, false, false];

  function draw() {
    const opener = (/** @type {string} */ label, /** @type {keyof typeof COMMANDS} */ kind, disabled = false) =>
      h('button', { key: kind, onclick: () => open(kind), disabled }, label);
    patch(root, [
      h('header.toolbar', {}, h('span.quiet', { role: 'status' }, status), h('div.buttons', {},
        isStopped ? opener('Open a rescue shell', 'Rescue shell', isOpen)
          : [opener('Attach to console', 'Console'), opener('Open a shell', 'Shell')],
        h('button', { onclick: toggleScreenReader, 'aria-pressed': String(screenReaderMode) }, 'Screen reader mode'))),
      quiet(prose(isStopped ? RESCUE_HINT : PASSWORD_HINT)),
      Boolean(problem) && trouble(problem),
      box,
      h('div.buttons.keys', {},
        Object.entries(BUTTONS).map(([label, keys]) => h('button', { onclick: () => emulator?.press(keys) }, label))),
    ]);
  }

  /** The mode is off at first, because in it xterm.js ignores text that comes without a key, such as an emoji. */
  function toggleScreenReader() {
    screenReaderMode = !screenReaderMode;
    if (emulator) emulator.xterm.options.screenReaderMode = screenReaderMode;
    draw();
  }

  /** @param {keyof typeof COMMANDS} kind */
  async function open(kind) {
    session.abort();
    const { signal } = (session = new AbortController());
    [name, status, problem, unsent, isOpen] = ['', 'Connecting…', undefined, [], true];
    draw();
    const error = await connect(kind, signal).catch((error) => error);
    if (!signal.aborted) disconnect(error);
  }

  /** Shows the output on a new screen until it ends. @param {keyof typeof COMMANDS} kind @param {AbortSignal} signal */
  async function connect(kind, signal) {
    const library = await loadLibrary();
    if (signal.aborted) return;
    emulator?.xterm.dispose();
    emulator = new Emulator(library, box, { hasHistory: kind === 'Console', onInput });
    emulator.xterm.options.screenReaderMode = screenReaderMode;
    emulator.xterm.onResize(() => ((isResized = true), send()));
    if (kind === 'Rescue shell') await rescue(container, signal, (text) => ((status = text), draw()));
    const request = { container, command: COMMANDS[kind], size: emulator.size };
    for await (const reply of stream('POST /v1/containers/{container}:terminal', request, signal)) {
      if (signal.aborted) return;
      if (reply.terminal) {
        [name, status] = [reply.terminal, `${kind} of ${container}. Paste with Ctrl+V, leave with Shift+Tab.`];
        draw();
        emulator.xterm.focus();
        // The size may have changed since the request.
        send();
      }
      await emulator.write(toBytes(reply.output));
    }
  }

  /** @param {unknown} [error] */
  function disconnect(error) {
    session.abort();
    [problem, name, status, isOpen] = [error, '', 'Not connected.', false];
    draw();
  }

  /** @param {Uint8Array} bytes */
  function onInput(bytes) {
    if (!name) return;
    unsent = unsent.concat([...bytes]);
    send();
  }

  /** Sends input and size, one call at a time, so that their order holds. */
  async function send() {
    if (isSending) return;
    isSending = true;
    while (name && (unsent.length || isResized)) {
      const input = toBase64(Uint8Array.from(unsent.splice(0, INPUT_MAX)));
      const request = { terminal: name, input, size: isResized ? emulator?.size : undefined };
      isResized = false;
      // Input after a lost piece could be a different command.
      await call('POST /v1/terminals:type', request).catch((error) => name === request.terminal && disconnect(error));
    }
    isSending = false;
  }

  function begin() {
    if (!isStopped) open('Console');
    else if (beginsWithRescue) open('Rescue shell');
    else disconnect();
  }

  draw();
  // The first call comes when the box is in the document and has a size.
  const observer = new ResizeObserver(() => root.isConnected && (status ? emulator?.fitAddon.fit() : begin()));
  observer.observe(box);
  left.addEventListener('abort', () => (disconnect(), observer.disconnect(), emulator?.xterm.dispose()));
  return (/** @type {Api.Container} */ it) => {
    const wasStopped = isStopped;
    isStopped = it.desired === 'DESIRED_STATE_STOPPED';
    if (isStopped !== wasStopped) draw();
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

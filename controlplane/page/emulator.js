// Loads xterm.js on demand, and adapts it to the content security policy and to output that cannot be trusted.

/** @import { Terminal } from '@xterm/xterm' */
/** @typedef {typeof import('@xterm/xterm') & typeof import('@xterm/addon-fit')} Library */

const THEME = {
  background: '#10131a', foreground: '#d5d9e0', cursor: '#d5d9e0',
  black: '#1b1f27', red: '#f07178', green: '#7fd88f', yellow: '#ebcb8b',
  blue: '#7aa2f7', magenta: '#c792ea', cyan: '#6fd0dd', white: '#d5d9e0',
  brightBlack: '#7b8496', brightRed: '#ff9ba0', brightGreen: '#a5f0b0', brightYellow: '#ffe3a3',
  brightBlue: '#a3c0ff', brightMagenta: '#e0b8ff', brightCyan: '#a0ecf5', brightWhite: '#ffffff',
};
/** Bytes of output after which the reader waits for xterm.js, which would fail if it fell too far behind. */
const BACKLOG_MAX = 1 << 20;
const OSC_HYPERLINK = 8;
const FOCUS_REPORTS = ['\x1b[I', '\x1b[O'];

/** @type {Promise<Library> | undefined} */
let loading;
let failedLoads = 0;

/** Returns xterm.js. After a failure, the next call tries again. */
export function loadLibrary() {
  if (loading) return loading;
  // A browser remembers a failed import, so each attempt needs a new URL.
  const url = (/** @type {string} */ file) => `/page/vendor/${file}?attempt=${failedLoads + 1}`;
  const link = Object.assign(document.createElement('link'), { rel: 'stylesheet', href: url('xterm.css') });
  const styles = new Promise((onload, onerror) => document.head.prepend(Object.assign(link, { onload, onerror })));
  loading = Promise.all([import(url('xterm.mjs')), import(url('addon-fit.mjs')), styles]).then(
    ([xterm, fit]) => ({ ...xterm, ...fit }),
    () => {
      link.remove();
      loading = undefined;
      failedLoads++;
      throw new Error('The terminal could not be loaded. Check the connection to this member, and try again.');
    });
  return loading;
}

/** The screen and keyboard of one connection. */
export class Emulator {
  /** The decoder of xterm.js loses a character that is split after a byte 0x80. */
  #decoder = new TextDecoder();
  #backlog = 0;
  #hasOutput = false;
  #hasTyped = false;
  /** Set while xterm.js handles a key or a paste. It reports those and its own answers through the same event. */
  #isUserInput = false;
  /** Set while the output may be history. No program waits for answers to its queries, so a shell would read them. */
  #isReplaying;

  /**
   * @param {Library} library @param {HTMLElement} parent
   * @param {{hasHistory: boolean, onInput: (bytes: Uint8Array) => void}} connection
   */
  constructor({ Terminal, FitAddon }, parent, { hasHistory, onInput }) {
    const { fontFamily } = getComputedStyle(parent);
    const xterm = new Terminal({ fontFamily, fontSize: 13, lineHeight: 1.15, theme: THEME, logLevel: 'off' });
    this.xterm = xterm;
    this.fitAddon = new FitAddon();
    this.#isReplaying = hasHistory;
    xterm.loadAddon(this.fitAddon);
    // Links stay plain text. Sequences for the title and the clipboard have no effect without a listener or an addon.
    xterm.parser.registerOscHandler(OSC_HYPERLINK, () => true);
    xterm.attachCustomKeyEventHandler((event) => !isBrowserKey(event, xterm));
    xterm.onKey(() => (this.#isUserInput = true));
    xterm.onData((text) => {
      // Text from an input method comes without a key. Unlike an answer, it does not begin with ESC.
      const isTyped = this.#isUserInput || !text.startsWith('\x1b');
      const isUnwanted = this.#isReplaying || (hasHistory && FOCUS_REPORTS.includes(text));
      this.#isUserInput = false;
      this.#hasTyped ||= isTyped;
      if (isTyped || !isUnwanted) onInput(new TextEncoder().encode(text));
    });
    xterm.onBinary((report) => this.#isReplaying || onInput(Uint8Array.from(report, (byte) => byte.charCodeAt(0))));
    openWithoutInlineStyles(xterm, parent);
    xterm.textarea?.setAttribute('aria-label', 'Terminal input. Shift+Tab leaves it.');
    xterm.textarea?.addEventListener('beforeinput', (event) => this.#insertLines(event));
    xterm.element?.addEventListener('paste', (event) => this.#paste(event), { capture: true });
    xterm.element?.addEventListener('copy', () => xterm.clearSelection());
    this.fitAddon.fit();
  }

  /** @returns {Api.TerminalSize} */
  get size() {
    return { rows: this.xterm.rows, columns: this.xterm.cols };
  }

  /** Shows one frame of output, and resolves when the next may follow. @param {Uint8Array} bytes */
  async write(bytes) {
    if (!bytes.length) return;
    // The API does not mark the end of the history. The first frame and all before the first key count as history.
    if (this.#isReplaying && this.#hasOutput && this.#hasTyped) this.xterm.write('', () => (this.#isReplaying = false));
    this.#hasOutput = true;
    this.#backlog += bytes.length;
    this.xterm.write(this.#decoder.decode(bytes, { stream: true }), () => (this.#backlog -= bytes.length));
    if (this.#backlog > BACKLOG_MAX) await new Promise((resolve) => this.xterm.write('', () => resolve(0)));
  }

  /** Sends `keys` as if the user had pressed them. @param {string} keys */
  press(keys) {
    this.#isUserInput = true;
    this.xterm.input(keys);
    this.xterm.focus();
  }

  /** Sends several lines from an on-screen keyboard, whose line breaks xterm.js loses. @param {InputEvent} event */
  #insertLines(event) {
    if (event.inputType !== 'insertText' || !event.data?.includes('\n')) return;
    event.preventDefault();
    this.press(event.data.replace(/\r?\n/g, '\r'));
  }

  /** Pastes without ESC, which could end a bracketed paste and so run commands. @param {ClipboardEvent} event */
  #paste(event) {
    event.preventDefault();
    event.stopPropagation();
    this.#isUserInput = true;
    this.xterm.paste((event.clipboardData?.getData('text') ?? '').replaceAll('\x1b', ''));
  }
}

/** Returns whether a key leaves the terminal, pastes or copies. @param {KeyboardEvent} event @param {Terminal} xterm */
function isBrowserKey({ key, shiftKey, ctrlKey, altKey }, xterm) {
  if (key === 'Tab') return shiftKey;
  return ctrlKey && !altKey && (/^v$/i.test(key) || (/^c$/i.test(key) && xterm.hasSelection()));
}

/**
 * Opens `xterm`, and redirects its inline styles, which the policy forbids, to the CSS object model, which it allows.
 * xterm.js 6.0 takes no nonce, and ignores its option `documentOverride` for the scroll bar and the rows.
 * @param {Terminal} xterm @param {HTMLElement} parent
 */
function openWithoutInlineStyles(xterm, parent) {
  // Each 24-bit colour is a style attribute of a span, which may be created at any later time.
  HTMLSpanElement.prototype.setAttribute = function (name, value) {
    if (name === 'style') this.style.cssText = value;
    else Element.prototype.setAttribute.call(this, name, value);
  };
  // All style elements are created during `open`.
  const create = document.createElement.bind(document);
  document.createElement = (/** @type {string} */ tag) => (tag === 'style' ? adoptedStyle() : create(tag));
  try {
    xterm.open(parent);
  } finally {
    Reflect.deleteProperty(document, 'createElement');
  }
}

/** Returns a substitute for a style element, whose text goes into an adopted style sheet. */
function adoptedStyle() {
  const sheet = new CSSStyleSheet();
  document.adoptedStyleSheets.push(sheet);
  return Object.defineProperties(document.createElement('template'), {
    textContent: { set: (css) => sheet.replaceSync(css) },
    remove: { value: () => (document.adoptedStyleSheets = document.adoptedStyleSheets.filter((it) => it !== sheet)) },
  });
}

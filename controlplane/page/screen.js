// The screen of a terminal: turns a program's output into rows of characters. It knows the part of xterm's control
// sequences that shells, editors and pagers use, and ignores the rest.

/** @typedef {{fg?: string, bg?: string, bold?: boolean, underline?: boolean, inverse?: boolean}} Pen */
/** @typedef {{text: string, pen: Pen}} Cell */

/** Number of rows that are kept after they leave the top. */
const SCROLLBACK = 1000;
/** One control sequence or character. The groups are: prefix, numbers and letter of a CSI; the rest of another escape. */
const TOKEN = /\x1b\[([<-?]?)([\d;:]*)[ -/]*([@-~])|\x1b[\]P^_][^\x07\x1b]*(?:\x07|\x1b\\)|\x1b([ -/]*[0-OQ-Z\\`-~])|[^]/uy;
const UNFINISHED = /^\x1b(\[[ -?]*|[\]P^_][^\x07\x1b]*\x1b?|[ -/]*)$/;
const WIDE = /[\u1100-\u115f\u2e80-\ua4cf\uac00-\ud7a3\uf900-\ufaff\uff00-\uff60\p{Emoji_Presentation}]/u;
/** The characters that `j` to `x` stand for while lines are drawn. */
const LINES = '┘┐┌└┼⎺⎻─⎼⎽├┤┴┬│';
const COLOURS = '1b1f27 f07178 7fd88f ebcb8b 7aa2f7 c792ea 6fd0dd d5d9e0 7b8496 ff9ba0 a5f0b0 ffe3a3 a3c0ff e0b8ff a0ecf5 ffffff'.split(' ');

/** Returns one of the 256 colours of xterm. @param {number} number */
function colour(number) {
  if (number < 16) return `#${COLOURS[number]}`;
  const level = (/** @type {number} */ unit) => (Math.floor((number - 16) / unit) % 6 ? 55 + 40 * (Math.floor((number - 16) / unit) % 6) : 0);
  return `rgb(${number > 231 ? Array(3).fill(8 + 10 * (number - 232)) : [36, 6, 1].map(level)})`;
}

export class Screen {
  /** @type {Cell[][]} */ rows = [];
  /** @type {Cell[][]} Rows that have left the top, oldest first. */ past = [];
  /** @type {Cell[][] | undefined} The ordinary rows, while a program uses the alternate screen. */ hidden;
  /** @type {Pen} */ pen = {};
  /** The private modes that are set: 1 for application cursor keys, 7 wrap, 25 cursor, 2004 bracketed paste. */
  modes = new Set([7, 25]);
  x = 0;
  y = 0;
  saved = [0, 0];
  top = 0;
  bottom = 0;
  columns = 0;
  drawsLines = false;
  held = '';
  last = ' ';
  /** Answers that the program has asked for, to be sent as input. */
  answers = '';

  /** @param {number} rows @param {number} columns */
  resize(rows, columns) {
    this.columns = columns;
    for (; this.y >= rows; this.y--) this.past.push(...this.rows.splice(0, 1));
    const fitted = (/** @type {Cell[][]} */ old) => Array.from({ length: rows }, (_, y) => [...old[y] ?? [], ...this.blanks(columns)].slice(0, columns));
    this.rows = fitted(this.rows);
    this.hidden &&= fitted(this.hidden);
    [this.top, this.bottom] = [0, rows - 1];
    this.moveTo(this.x, this.y);
  }

  /** @param {string} output */
  write(output) {
    const text = this.held + output;
    this.held = '';
    TOKEN.lastIndex = 0;
    for (let match; (match = TOKEN.exec(text));) {
      const [whole, prefix, numbers, letter, escape] = match;
      if (whole === '\x1b' && text.length - match.index < 4096 && UNFINISHED.test(text.slice(match.index))) {
        this.held = text.slice(match.index);
        return;
      }
      if (letter) this.sequence(prefix, numbers.split(/[;:]/).map(Number), letter);
      else if (escape) this.escape(escape);
      else if (whole < ' ' || whole === '\x7f') this.control(whole);
      else this.print(this.drawsLines ? LINES[whole.charCodeAt(0) - 106] ?? whole : whole);
    }
  }

  /** @param {number} length @returns {Cell[]} */
  blanks(length) {
    return Array(Math.max(0, length)).fill({ text: ' ', pen: { bg: this.pen.bg } });
  }

  /** @param {number} x @param {number} y */
  moveTo(x, y) {
    this.x = Math.max(0, Math.min(this.columns - 1, x));
    this.y = Math.max(0, Math.min(this.rows.length - 1, y));
  }

  /** Moves the rows from `top` to the bottom of the scroll region up, or down if `lines` is negative.
   * @param {number} top @param {number} lines */
  scroll(top, lines) {
    for (let left = Math.min(Math.abs(lines), this.bottom - top + 1); left > 0; left--) {
      const [gone] = this.rows.splice(lines > 0 ? top : this.bottom, 1);
      this.rows.splice(lines > 0 ? this.bottom : top, 0, this.blanks(this.columns));
      if (lines > 0 && !top && !this.hidden && this.past.push(gone) > SCROLLBACK) this.past.shift();
    }
  }

  lineFeed() {
    if (this.y === this.bottom) this.scroll(this.top, 1);
    else this.y = Math.min(this.rows.length - 1, this.y + 1);
  }

  /** @param {string} text One character. */
  print(text) {
    const before = this.rows[this.y][this.x - 1];
    if (text > '\u02ff' && /\p{M}/u.test(text)) {
      if (before?.text.length < 8) this.rows[this.y][this.x - 1] = { ...before, text: before.text + text };
      return;
    }
    const cells = text > '\u10ff' && WIDE.test(text) ? [text, ''] : [text];
    if (this.x + cells.length > this.columns) {
      this.x = this.modes.has(7) ? 0 : this.columns - cells.length;
      if (this.modes.has(7)) this.lineFeed();
    }
    for (const cell of cells) this.rows[this.y][this.x++] = { text: cell, pen: this.pen };
    this.last = text;
  }

  /** @param {string} character */
  control(character) {
    if (character === '\r') this.x = 0;
    else if (character === '\b') this.moveTo(Math.min(this.x, this.columns - 1) - 1, this.y);
    else if (character === '\t') this.moveTo(this.x + 8 - (this.x % 8), this.y);
    else if ('\n\v\f'.includes(character)) this.lineFeed();
  }

  /** @param {string} rest */
  escape(rest) {
    if (rest === '7') this.saved = [this.x, this.y];
    else if (rest === '8') this.moveTo(this.saved[0], this.saved[1]);
    else if (rest === 'D') this.lineFeed();
    else if (rest === 'E') [...'\r\n'].forEach((character) => this.control(character));
    else if (rest === 'M') this.y === this.top ? this.scroll(this.top, -1) : this.moveTo(this.x, this.y - 1);
    else if (rest[0] === '(') this.drawsLines = rest === '(0';
    else if (rest === 'c') {
      Object.assign(this, { pen: {}, drawsLines: false, modes: new Set([7, 25]), hidden: undefined, x: 0, y: 0 });
      this.resize(this.rows.splice(0).length, this.columns);
    }
  }

  /** @param {string} prefix @param {number[]} numbers @param {string} letter */
  sequence(prefix, numbers, letter) {
    if (prefix === '?' && 'hl'.includes(letter)) numbers.forEach((mode) => this.setMode(mode, letter === 'h'));
    if (prefix) return;
    const { y, columns } = this;
    const x = Math.min(this.x, columns - 1);
    const [first, second] = numbers;
    const times = Math.min(first || 1, 1000);
    const row = this.rows[y];
    const erase = (/** @type {number} */ from, /** @type {number} */ to) => row.fill(this.blanks(1)[0], from, to);
    switch (letter) {
      case 'A': return this.moveTo(x, y - times);
      case 'B': return this.moveTo(x, y + times);
      case 'C': return this.moveTo(x + times, y);
      case 'D': return this.moveTo(x - times, y);
      case 'E': return this.moveTo(0, y + times);
      case 'F': return this.moveTo(0, y - times);
      case 'G': return this.moveTo(times - 1, y);
      case 'd': return this.moveTo(x, times - 1);
      case 'H': case 'f': return this.moveTo((second || 1) - 1, times - 1);
      case 'J':
        if (first === 3) return (this.past = []);
        this.rows = this.rows.map((old, at) => ((at > y && first !== 1) || (at < y && first) ? this.blanks(columns) : old));
        return erase(first ? 0 : x, first === 1 ? x + 1 : columns);
      case 'K': return erase(first ? 0 : x, first === 1 ? x + 1 : columns);
      case 'X': return erase(x, x + times);
      case 'P': return row.push(...this.blanks(row.splice(x, times).length));
      case '@': return (this.rows[y] = [...row.slice(0, x), ...this.blanks(times), ...row.slice(x)].slice(0, columns));
      case 'L': return this.scroll(y, -times);
      case 'M': return this.scroll(y, times);
      case 'S': return this.scroll(this.top, times);
      case 'T': return this.scroll(this.top, -times);
      case 'b': return Array(times).fill(this.last).forEach((text) => this.print(text));
      case 'r':
        this.bottom = Math.min(second || Infinity, this.rows.length) - 1;
        this.top = Math.min(times - 1, this.bottom);
        return this.moveTo(0, 0);
      case 's': return this.escape('7');
      case 'u': return this.escape('8');
      case 'n': return (this.answers = first === 6 ? `\x1b[${y + 1};${x + 1}R` : '');
      case 'm': return this.setPen(numbers);
    }
  }

  /** @param {number} mode @param {boolean} isSet */
  setMode(mode, isSet) {
    if (isSet) this.modes.add(mode);
    else this.modes.delete(mode);
    if (![47, 1047, 1049].includes(mode) || isSet === Boolean(this.hidden)) return;
    [this.rows, this.hidden] = this.hidden ? [this.hidden, undefined] : [this.rows.map(() => this.blanks(this.columns)), this.rows];
    this.escape(isSet ? '7' : '8');
  }

  /** @param {number[]} codes */
  setPen(codes) {
    let pen = { ...this.pen };
    for (let code; (code = codes.shift()) !== undefined;) {
      const side = (code >= 40 && code < 50) || code >= 100 ? 'bg' : 'fg';
      if (code === 0) pen = {};
      else if (code === 1 || code === 22) pen.bold = code === 1;
      else if (code === 4 || code === 24) pen.underline = code === 4;
      else if (code === 7 || code === 27) pen.inverse = code === 7;
      else if (code === 38 || code === 48) pen[side] = codes.shift() === 5 ? colour(codes.shift() ?? 0) : `rgb(${codes.splice(0, 3)})`;
      else if (code === 39 || code === 49) pen[side] = undefined;
      else if ((code >= 30 && code < 48) || (code >= 90 && code < 108)) pen[side] = colour((code % 10) + (code >= 90 ? 8 : 0));
    }
    this.pen = pen;
  }
}

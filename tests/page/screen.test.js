// The terminal's screen, without a browser.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Screen } from '../../controlplane/page/screen.js';

/** Asserts what a screen of 3 rows and 6 columns shows, wherever the output is cut. @param {string} output @param {string} expected */
function check(output, expected) {
  for (let cut = 0; cut < output.length; cut++) {
    const screen = new Screen();
    screen.resize(3, 6);
    screen.write(output.slice(0, cut));
    screen.write(output.slice(cut));
    const shown = [...screen.past, ...screen.rows].map((row) => row.map((cell) => cell.text).join('').trimEnd());
    assert.equal(shown.join('|'), expected, `${JSON.stringify(output)}, cut at ${cut}`);
  }
}

test('text wraps and scrolls', () => {
  check('abcdef\r\nghijklm\r\nn', 'abcdef|ghijkl|m|n');
  check('日本語x', '日本語|x|');
});

test('a line is edited', () => {
  check('abc\b\b\x1b[K\x1b[1;31mx\x1b[m', 'ax||');
  check('abcd\x1b[3D\x1b[P\x1b[2@', 'a  cd||');
});

test('a scroll region leaves other rows alone', () => {
  check('a\r\nb\r\nc\x1b[2;3r\x1b[3;1H\nd', 'a|c|d');
  check('a\r\nb\x1b[H\x1bMc', 'c|a|b');
});

test('the alternate screen gives the ordinary one back', () => {
  check('ab\x1b[?1049h\x1b[2J\x1b[2;2Hvi\x1b[?1049lc', 'abc||');
});

test('titles, unknown sequences and huge numbers leave no trace', () => {
  check('\x1b]0;title\x07a\x1b[>4;2m\x1bP+q\x1b\\b\x1b[99999999999;99999999999Hc', 'ab||     c');
  check('\x1b(0lqk\x1b(Bx', '┌─┐x||');
});

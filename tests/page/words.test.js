// Tests the formatting of values, without a browser.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { span } from '../../controlplane/page/words.js';

test('durations have at most two units', () => {
  const expected = {
    250: '250 ms', 999.7: '1 s', 3240: '3.2 s', 15_000: '15 s', 59_900: '1 min', 90_000: '1 min 30 s',
    1_200_000: '20 min', 3_599_900: '1 h', 5_400_000: '1 h 30 min', 86_400_000: '1 d', 216_000_000: '2 d 12 h',
  };
  for (const [ms, text] of Object.entries(expected)) assert.equal(span(ms), text);
});

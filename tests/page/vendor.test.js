// The vendored files are those of the pinned packages, whose hashes `npm ci` has checked.

import assert from 'node:assert/strict';
import { readFileSync, readdirSync } from 'node:fs';
import { test } from 'node:test';
import { PACKAGES, SOURCES, VENDOR } from './vendor.js';

/** @param {string} path */
const readJson = (path) => JSON.parse(readFileSync(new URL(path, import.meta.url), 'utf8'));

test('the vendored files equal the pinned packages', () => {
  assert.deepEqual(readdirSync(VENDOR).sort(), Object.keys(SOURCES).sort());
  for (const [file, source] of Object.entries(SOURCES)) {
    const name = source.split('/', source.startsWith('@') ? 2 : 1).join('/');
    assert.equal(readJson(`node_modules/${name}/package.json`).version, readJson('package.json').devDependencies[name]);
    const isEqual = readFileSync(new URL(file, VENDOR)).equals(readFileSync(new URL(source, PACKAGES)));
    assert.ok(isEqual, `${file} differs from ${source}; run \`node tests/page/vendor.js\``);
  }
});

test('the lock file has the hash of each package, and names no registry', () => {
  for (const [path, { integrity, resolved }] of Object.entries(readJson('package-lock.json').packages)) {
    if (path) assert.match(integrity, /^sha512-/, path);
    assert.equal(resolved, undefined, path);
  }
});

// Lists the files of a backup, one directory at a time, and lets the user choose one.

import { call } from './api.js';
import { h } from './dom.js';
import { quiet, trouble } from './parts.js';
import { bytes, clock } from './words.js';

/** Number of entries that are read at a time. */
const PART = 200;

/** Returns a function that draws a directory of a backup.
 * @param {string} target @param {(path: string) => void} choose @param {() => void} redraw */
export function fileBrowser(target, choose, redraw) {
  /** @type {{backup: string, directory: string, files: Api.BackupFile[], next: string, isLoading: boolean, problem?: unknown}} */
  let shown = { backup: '', directory: '/', files: [], next: '', isLoading: false };

  /** Reads a directory, or with `token` its next part. @param {string} backup @param {string} path */
  async function load(backup, path, token = '') {
    const own = (shown = { backup, directory: path, files: token ? shown.files : [], next: '', isLoading: true });
    const read = await call('GET /v1/backups:files', { target, backup, path, page: { size: PART, token } }, 120_000)
      .then(({ files, page }) => ({ files: [...own.files, ...files], next: page?.nextToken ?? '' }), (problem) => ({ problem }));
    Object.assign(own, read, { isLoading: false });
    if (own === shown) redraw();
  }

  return (/** @type {string} */ backup, /** @type {string} */ chosen) => {
    if (backup !== shown.backup) load(backup, shown.directory);
    const { directory, files, next, isLoading, problem } = shown;
    // The entry that was pressed is about to go, and would take the focus with it.
    const open = (/** @type {string} */ path) => (document.getElementById('files')?.focus(), load(backup, path), choose(path === '/' ? '' : path));
    const names = directory.split('/').filter(Boolean);
    const crumb = (/** @type {string} */ name, /** @type {number} */ depth) =>
      h('button', { type: 'button', onclick: () => open(`/${names.slice(0, depth).join('/')}`) }, name);
    const entry = (/** @type {Api.BackupFile} */ it) => {
      const [path, isDirectory] = [`/${[...names, it.name].join('/')}`, it.type === 'dir'];
      return h('li', { key: path }, h('button', { type: 'button', 'aria-pressed': !isDirectory && String(path === chosen), onclick: () => (isDirectory ? open(path) : choose(path)) },
        h('span', {}, it.name, isDirectory && '/', it.linkTarget && ` → ${it.linkTarget}`), ' ', h('small', {}, it.type === 'file' && `${bytes(it.bytes)}, `, clock(it.modifiedUnixMs))));
    };
    return h('div.files', { id: 'files', role: 'group', 'aria-label': 'Files in the backup', tabindex: -1 },
      h('div.buttons', {}, ['/', ...names].map(crumb)), h('ul', {}, files.map(entry)),
      isLoading ? quiet('Reading the backup…') : problem ? trouble(problem) : !files.length && quiet('This directory is empty.'),
      next && h('button.more', { type: 'button', onclick: () => (load(backup, directory, next), redraw()) }, 'Show more'));
  };
}

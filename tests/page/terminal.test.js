// Tests the terminal in Chromium, under the content security policy of quorated. A mock of the API decides how output
// is split into frames, and records the input. page.test.js uses the terminal with a real container.

import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { after, afterEach, before, beforeEach, test } from 'node:test';
import { ROOT, launch, visit } from './support.js';
/** @import { ServerResponse } from 'node:http' */
/** @import { Browser, Page } from 'playwright-core' */

const WEB_RS = readFileSync(join(ROOT, 'controlplane/src/http/web.rs'), 'utf8');
const POLICY = /"(default-src[^"]*)"/.exec(WEB_RS)?.[1].replace(/\\\s+/g, '') ?? assert.fail('web.rs has no policy');
const HTML = '<!doctype html><title>Quorate</title><link rel="stylesheet" href="/page/style.css"><main></main>';
/** Asks for the cursor position, device attributes, a mode, a setting, a colour, and reports of the focus. */
const QUERIES = '\x1b[6n\x1b[c\x1b[>c\x1b[?25$p\x1bP$qm\x1b\\\x1b]11;?\x07\x1b[?1004h';

/** @type {Browser} */ let browser;
/** @type {Page} */ let page;
/** @type {string[]} */ let faults;
/** @type {{stream: ServerResponse, input: Buffer, size: Api.TerminalSize}[]} */ let sessions;
/** @type {string | undefined} The next request whose path ends with this fails. A new `page.route` can miss one. */
let failingPath;
const changes = new EventEmitter();
const session = () => sessions[sessions.length - 1];

const server = createServer(async (request, response) => {
  const [path] = (request.url ?? '').split('?');
  if (failingPath && path.endsWith(failingPath)) {
    failingPath = undefined;
    // Chromium may repeat a request that gets no answer at all, so the answer breaks off.
    return request.socket.end('HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n');
  }
  if (request.method === 'GET') {
    const type = path.endsWith('.css') ? 'css' : path.endsWith('js') ? 'javascript' : 'html';
    response.writeHead(200, { 'content-type': `text/${type}; charset=utf-8`, 'content-security-policy': POLICY });
    return response.end(type === 'html' ? HTML : readFileSync(join(ROOT, 'controlplane', path)));
  }
  const { terminal, input, size } = Object(await json(request));
  if (terminal) {
    const target = sessions[terminal];
    target.input = Buffer.concat([target.input, Buffer.from(input, 'base64')]);
    target.size = size ?? target.size;
    response.end('{}');
  } else {
    response.writeHead(200, { 'content-type': 'text/event-stream' }).on('close', () => changes.emit('change'));
    response.write(`data: {"terminal":"${sessions.length}","output":""}\n\n`);
    sessions.push({ stream: response, input: Buffer.of(), size });
  }
  changes.emit('change');
});

/** Sends one frame of output. @param {string | Uint8Array} output */
const print = (output) => session().stream.write(`data: {"output":"${Buffer.from(output).toString('base64')}"}\n\n`);
/** @param {string | RegExp} text */
const onScreen = (text) => page.locator('.xterm-rows').getByText(text);
/** @param {string} name */
const click = (name) => page.getByRole('button', { name }).click();
const styleSheets = () => page.evaluate(() => document.adoptedStyleSheets.length);
const clipboard = () => page.evaluate(() => navigator.clipboard.readText());
/** @param {string} text */
const copy = (text) => page.evaluate((it) => navigator.clipboard.writeText(it), text);

/** Waits for a state of the mock. @param {() => boolean} condition */
async function until(condition) {
  while (!condition()) await once(changes, 'change', { signal: AbortSignal.timeout(30_000) });
}

/** Asserts all input since the last call. A typed `#` marks its end. @param {string} expected */
async function assertInput(expected) {
  await page.keyboard.type('#');
  await until(() => session().input.includes('#'));
  assert.equal(session().input.toString(), `${expected}#`);
  session().input = Buffer.of();
}

/** Shows the view of the terminal, until `leaving` is aborted. */
const mount = (desired = 'DESIRED_STATE_RUNNING') => page.evaluate(async ([path, desired]) => {
  const { leaving } = Object.assign(window, { leaving: new AbortController() });
  const draw = (await import(path)).terminal('web', leaving.signal, false);
  document.querySelector('main')?.replaceChildren(draw({ desired }));
}, ['/page/terminal.js', desired]);

async function openConsole() {
  await mount();
  await page.getByText('Console of web').waitFor();
}

async function openShell() {
  await openConsole();
  await click('Open a shell');
  await page.getByText('Shell of web').waitFor();
}

before(async () => void ([browser] = await Promise.all([launch(), once(server.listen(0, '127.0.0.1'), 'listening')])));
after(() => browser.close().finally(() => server.close()));

beforeEach(async () => {
  [sessions, failingPath] = [[], undefined];
  const url = `http://127.0.0.1:${Object(server.address()).port}/v1/`;
  ({ page, faults } = await visit(browser, url, { permissions: ['clipboard-read', 'clipboard-write'] }));
});

afterEach(async () => {
  await page.context().close();
  assert.deepEqual(faults, []);
});

test('xterm.js is loaded only when a terminal is opened, and only once', async () => {
  let requests = 0;
  page.on('request', (request) => request.url().includes('/vendor/') && requests++);
  await mount('DESIRED_STATE_STOPPED');
  await page.getByText('Not connected').waitFor();
  assert.equal(requests, 0);
  await openShell();
  assert.equal(requests, 3);
});

for (const file of ['xterm.mjs', 'xterm.css']) {
  test(`a failure to load ${file} is reported, and the next attempt works`, async () => {
    failingPath = file;
    await mount();
    await page.getByRole('alert').getByText('The terminal could not be loaded').waitFor();
    assert.equal(sessions.length, 0);
    await click('Attach to console');
    await page.getByText('Console of web').waitFor();
    await assertInput('');
    assert.equal(await page.getByRole('alert').count(), 0);
  });
}

test('16, 256 and 24-bit colours work under a policy without inline styles', async () => {
  assert.doesNotMatch(POLICY, /unsafe/);
  await openConsole();
  print('\x1bc\x1b[31mred\x1b[38;5;21mblue\x1b[38;2;1;2;3;48;2;4;5;6mexact\x1b[m');
  const style = (/** @type {string} */ text, name = 'color') =>
    onScreen(text).evaluate((it, name) => getComputedStyle(it).getPropertyValue(name), name);
  assert.equal(await style('red'), 'rgb(240, 113, 120)');
  assert.equal(await style('blue'), 'rgb(0, 0, 255)');
  assert.deepEqual([await style('exact'), await style('exact', 'background-color')], ['rgb(1, 2, 3)', 'rgb(4, 5, 6)']);
});

test('UTF-8 and control sequences may be split at any byte', async () => {
  await openConsole();
  for (const byte of Buffer.from('ä…日本語😀\x1b[1mabc\b\b\x1b[K\x1b(0lqk\x1b(B')) print(Buffer.of(byte));
  await onScreen(/^ä…日本語😀a┌─┐\s*$/).waitFor();
});

test('a full-screen program gets its keys and answers, and restores the screen', async () => {
  await openShell();
  print('prompt\x1b[?1049h\x1b[?1h\x1b[5;3Heditor\x1b[6n');
  await page.locator('.xterm-rows > :nth-child(5)', { hasText: 'editor' }).waitFor();
  assert.equal(await onScreen('prompt').count(), 0);
  for (const key of ['ArrowUp', 'Escape', 'Tab', 'Control+c']) await page.keyboard.press(key);
  await assertInput('\x1b[5;9R\x1bOA\x1b\t\x03');
  print('\x1b[?1049l again');
  await onScreen('prompt again').waitFor();
  assert.equal(await onScreen('editor').count(), 0);
});

test('the size follows the window, down to a phone', async () => {
  await openConsole();
  const { rows, columns } = session().size;
  assert.ok(rows >= 20 && columns > 100, `${rows} rows, ${columns} columns`);
  await page.setViewportSize({ width: 340, height: 600 });
  await until(() => session().size.rows < rows && session().size.columns < 40);
  print(`${'x'.repeat(session().size.columns)}wrapped`);
  await onScreen(/^wrapped/).waitFor();
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth));
});

test('a paste arrives whole, and cannot end its own brackets', async () => {
  await openConsole();
  await copy(`a\n${'ä'.repeat(40_000)}`);
  await page.keyboard.press('Control+v');
  await assertInput(`a\r${'ä'.repeat(40_000)}`);
  print('\x1b[?2004hready');
  await onScreen('ready').waitFor();
  await copy('a\x1b[201~\nb');
  await page.keyboard.press('Control+v');
  await assertInput('\x1b[200~a[201~\rb\x1b[201~');
});

test('text that comes without keys arrives with its line breaks', async () => {
  await openConsole();
  for (const text of ['日本', 'a\nb\n']) await page.keyboard.insertText(text);
  await assertInput('日本a\rb\r');
});

test('Ctrl+C copies a selection once, and then interrupts again', async () => {
  await openConsole();
  print('precious');
  await onScreen('precious').dblclick({ force: true });
  await page.keyboard.press('Control+c');
  assert.equal(await clipboard(), 'precious');
  await page.keyboard.press('Control+c');
  await assertInput('\x03');
});

test('output creates no markup or link, and reaches neither title nor clipboard', async () => {
  await openShell();
  await copy('private');
  page.on('dialog', (dialog) => (faults.push(dialog.message()), dialog.dismiss()));
  print('\x1b]0;title\x07\x1b[21t\x1b]52;c;?\x07\x1b]52;c;bmV3\x07<b id=injected>\r\n');
  print(`\x1b]8;;${page.url()}\x07link\x1b]8;;\x07`);
  await onScreen('<b id=injected>').waitFor();
  await onScreen('link').click({ force: true });
  await assertInput('');
  assert.equal(await page.locator('#injected, a, [class*=xterm-underline]').count(), 0);
  assert.deepEqual([await page.title(), await clipboard()], ['Quorate', 'private']);
});

test('queries in the history of a console get no answers, but later ones do', async () => {
  await openConsole();
  print(`${QUERIES}old`);
  print(`${QUERIES}\x1b[?1000h history`);
  await onScreen('old history').click({ force: true });
  await page.keyboard.press('ArrowUp');
  await assertInput('\x1b[A');
  print('\r\nnew\x1b[6n');
  await onScreen('new').waitFor();
  for (const key of ['Shift+Tab', 'Tab']) await page.keyboard.press(key);
  await assertInput('\x1b[2;4R');
});

test('history that arrives after the first key gets no answers either', async () => {
  await openConsole();
  await assertInput('');
  print(`${QUERIES}history`);
  await onScreen('history').waitFor();
  await assertInput('');
});

test('opening again replaces the terminal, and leaving the view removes it', async () => {
  await openConsole();
  print('first\x1b[?1h');
  await onScreen('first').waitFor();
  const sheets = await styleSheets();
  const button = page.getByRole('button', { name: 'Open a shell' });
  await button.evaluate((/** @type {HTMLElement} */ it) => (it.click(), it.click()));
  await page.getByText('Shell of web').waitFor();
  await page.keyboard.press('ArrowUp');
  await assertInput('\x1b[A');
  assert.deepEqual([await page.locator('.xterm').count(), await onScreen('first').count()], [1, 0]);
  assert.deepEqual([sessions.length, await styleSheets()], [2, sheets]);
  await page.evaluate('leaving.abort()');
  await until(() => sessions.every((it) => it.stream.destroyed));
  assert.deepEqual([await page.locator('.xterm').count(), await styleSheets()], [0, 0]);
});

test('a flood of output is shown to its end, and stays after the program has exited', async () => {
  await openShell();
  for (let frame = 0; frame < 200; frame++) print(`${'x'.repeat(98)}\r\n`.repeat(160));
  print('the end');
  session().stream.end();
  await page.getByText('Not connected').waitFor();
  await onScreen('the end').waitFor();
});

test('lost input closes the connection', async () => {
  await openConsole();
  failingPath = 'terminals:type';
  await page.keyboard.type('abc');
  await page.getByText('Not connected').waitFor();
  await until(() => session().stream.destroyed);
  assert.equal(session().input.toString(), '');
});

test('Shift+Tab leaves the terminal, and a screen reader can read it', async () => {
  await openConsole();
  print('spoken');
  await page.keyboard.press('Shift+Tab');
  assert.equal(await page.locator(':focus').textContent(), 'Screen reader mode');
  await page.keyboard.press('Enter');
  await page.getByRole('listitem').getByText('spoken').waitFor();
  await page.getByLabel('Terminal input').focus();
  await assertInput('');
});

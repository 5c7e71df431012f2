// Uses the page as an operator does, in Chromium against an encrypted practice cluster. The tests follow one another.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import { PracticeCluster, launch, notRun, refused, runsSystems, submit, visit } from './support.js';
/** @import { Browser, Page } from 'playwright-core' */

const MARKUP = '<img src=x onerror=alert(1)><b id=injected>';
const cluster = new PracticeCluster();
/** @type {Browser} */ let browser;
/** @type {Page} */ let page;
/** @type {string[]} */ let faults;

/** @param {string} account @param {string} role @returns {Promise<string>} */
const tokenOf = async (account, role) => (await cluster.json('account', 'create', account, '--role', role)).token;
/** @param {string} container @returns {Promise<string | undefined>} */
const nodeOf = async (container) => (await cluster.json('container', 'show', container)).container.assignment?.node;
/** @param {string} container @returns {Promise<Api.Container>} */
const show = async (container) => (await cluster.json('container', 'show', container)).container;
/** @param {string | RegExp} name */
const row = (name) => page.getByRole('row', { name });
/** @param {string} name */
const button = (name) => page.getByRole('button', { name, exact: true });
/** @param {string | RegExp} name */
const heading = (name, on = page) => on.getByRole('heading', { name, level: 1 }).waitFor();
/** @param {string | RegExp} text */
const inDialog = (text) => page.getByRole('dialog').getByText(text).first().waitFor();
/** @param {string} path */
const go = (path, on = page) => on.evaluate((hash) => (location.hash = hash), `#/${path}`);

/** @param {Page} on @param {string} token */
async function logIn(on, token) {
  await on.getByLabel('Token of your account').fill(token);
  await on.keyboard.press('Enter');
}

/** Chooses an action, reads its plan, confirms it, and waits for its end.
 * @param {string} label @param {string} title @param {string | RegExp} plan */
async function act(label, title, plan) {
  await button(label).click();
  await inDialog(plan);
  await button(title).click();
  await inDialog(/^Done/);
  await button('Close').click();
}

before(async () => {
  [browser] = await Promise.all([launch(), cluster.up('--secure')]);
  await cluster.run('db', '--memory', '256MiB', '--env', 'PASSWORD=secret: 1', '--env', 'EMPTY=', '--priority', '900');
  await Promise.all([cluster.run('web', '--memory', '128MiB', '--env', 'KEY=old-secret'), cluster.ctl('container', 'annotate', 'db', `note=${MARKUP}`)]);
  await cluster.ctl('disk', 'add', 'data', '--storage', 'shared', '--size', '1GiB');
  ({ page, faults } = await visit(browser, cluster.url()));
});

afterEach(() => assert.deepEqual(faults.splice(0), []));
after(() => Promise.all([browser?.close(), cluster.down()]));

test('an operator logs in with a token, and stays logged in', async () => {
  await logIn(page, 'qt1_wrong');
  await page.getByText('The token is damaged').waitFor();
  await logIn(page, ` ${await tokenOf('alice', 'operator')}\u200b`);
  await heading('Everything is well');
  const [cookie] = await page.context().cookies();
  assert.deepEqual([cookie.name, cookie.httpOnly, cookie.secure, cookie.sameSite], ['__Host-quorate', true, true, 'Strict']);
  await page.reload();
  await page.getByText('2 of 2 containers running').waitFor();
  await page.getByText('The cluster survives 1 loss').waitFor();
  await page.getByText(/^Enough failover capacity/).waitFor();
  await page.getByRole('article', { name: 'node-3' }).getByText('standby').waitFor();
  const notFromThePage = await page.request.get(`${cluster.url()}v1/nodes`, { headers: { cookie: `${cookie.name}=${cookie.value}` } });
  assert.equal(notFromThePage.status(), 401);
});

test('a viewer sees no actions and no secrets, and logging out ends the session', async () => {
  const viewer = await visit(browser, `${cluster.url(0)}#/containers/db`, { viewport: { width: 340, height: 700 }, colorScheme: 'dark' });
  await logIn(viewer.page, await tokenOf('bob', 'viewer'));
  await viewer.page.getByText(MARKUP).waitFor();
  assert.equal(await viewer.page.locator('main button, main img, #injected').count(), 0);
  assert.equal(await viewer.page.getByRole('link', { name: /Logs|Console/ }).count(), 0);
  for (const [path, shows] of [['containers/db/manifest', '(hidden)'], ['', 'If a node fails'], ['containers', 'with problems first'], ['nodes', '3 nodes'], ['nodes/node-1', 'Fencing'], ['operations', 'in progress'], ['events', 'The latest'], ['members/member-1', 'If it is lost'], ['storages/shared', 'Status on each node'], ['networks', '0 networks'], ['groups', '0 groups'], ['services', '0 services'], ['disks', '1 disk'], ['disks/data', 'no members'], ['templates', '1 template'], ['backups', '0 backup targets'], ['containers/none', 'no container none']]) {
    await go(path, viewer.page);
    await viewer.page.locator('main').getByText(shows).first().waitFor();
    assert.ok(await viewer.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), `#/${path} is wider than a phone`);
  }
  // While a change waits for a restart, a container has two definitions.
  writeFileSync(join(cluster.folder, 'web.yaml'), (await cluster.ctl('get', 'container', 'web')).replace('old-secret', 'new-secret'));
  await cluster.ctl('apply', '-f', join(cluster.folder, 'web.yaml'));
  const { container } = await viewer.page.evaluate(() => fetch('/v1/containers/web').then((answer) => answer.json()));
  assert.deepEqual([container.spec.environment.KEY, container.runsAs.environment.KEY], ['(hidden)', '(hidden)']);
  await viewer.page.getByRole('button', { name: 'Log out' }).click();
  await heading('Log in', viewer.page);
  const { accounts } = await cluster.json('account', 'list');
  assert.equal(accounts.find((/** @type {Api.Account} */ it) => it.name === 'bob').tokens.length, 1);
  assert.deepEqual(viewer.faults, []);
  await viewer.page.close();
});

test('the manifest of an object would change nothing', async () => {
  const [template] = (await cluster.json('template', 'list')).templates;
  for (const path of ['containers/db', 'nodes/node-3', 'storages/shared', `templates/${template.name}`]) {
    await go(`${path}/manifest`);
    const [download] = await Promise.all([page.waitForEvent('download'), button(`Save ${path.split('/')[1]}.yaml`).click()]);
    const file = join(cluster.folder, download.suggestedFilename());
    await download.saveAs(file);
    const { changes } = await cluster.json('apply', '-f', file, '--dry-run');
    assert.deepEqual(changes.map((/** @type {Api.PlannedChange} */ it) => it.kind), ['CHANGE_KIND_NONE'], readFileSync(file, 'utf8'));
  }
});

test('the history of an object has its own events, and not those of a namesake', async () => {
  await cluster.ctl('disk', 'add', 'web', '--storage', 'shared', '--size', '1GiB');
  await go('disks/web');
  await page.locator('.timeline').getByText(/^disk web/).first().waitFor();
  assert.equal(await page.locator('.timeline').getByRole('link', { name: 'web' }).count(), 0);
  await cluster.ctl('disk', 'remove', 'web');
});

test('a container is created by the form, changed in the editor, and put back to a snapshot', async () => {
  await go('containers');
  await button('New container').click();
  await page.getByLabel('Name', { exact: true }).waitFor();
  await page.keyboard.type('new');
  await refused(page, { Memory: 'much' }, /^Must be a size/);
  await refused(page, { Memory: '512' }, /^512 has no unit; write 512MiB/);
  await refused(page, { 'CPU cores': 'many', Memory: '64m', 'Disk size': '2G' }, /^Must be/);
  await refused(page, { Name: 'db', 'CPU cores': '0.1' }, /db/);
  await submit(page, { Name: 'new' });
  await heading('new');
  assert.equal((await show('new')).spec?.diskBytes, String(2 ** 31));
  await cluster.ctl('container', 'delete', 'new', '--wait');

  await cluster.run('new', '--memory', '64MiB');
  await go('containers/new/manifest');
  const [text, spec] = [page.getByLabel('Manifest'), async () => (await cluster.json('container', 'show', 'new')).container.spec];
  const edit = async (/** @type {string} */ from, /** @type {string} */ to) => {
    await text.fill((await text.inputValue()).replace(from, to));
    await button('Show the plan').click();
  };
  await edit('memory: 64MiB', 'memroy: 96MiB');
  await inDialog(/memroy/);
  await button('Close').click();
  await edit('memroy', 'memory');
  await row('Memory 64MiB 96MiB immediately').waitFor();
  await cluster.ctl('container', 'annotate', 'new', 'by=another');
  await button('Change new').click();
  await inDialog(/changed/);
  await button('Cancel').click();
  await button('Discard edits').click();
  await page.waitForFunction(() => document.querySelector('textarea')?.value.includes('another'));
  await edit('priority: 500', 'priority: 7');
  await inDialog('immediately');
  await button('Change new').click();
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
  assert.deepEqual([(await spec()).priority, (await spec()).resources.memoryBytes, (await spec()).annotations], [7, String(64 << 20), { by: 'another' }]);

  await cluster.ctl('container', 'stop', 'new', '--wait');
  await go('containers/new/backups');
  await button('Take a snapshot').click();
  await page.keyboard.press('Control+a');
  await page.keyboard.type('monday\n');
  await button('Restore').click();
  await button('Restore new to monday').click();
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
  await go('containers/new');
  await page.locator('.timeline li', { hasText: /finished restor.*monday/ }).waitFor();
  const steps = page.locator('.timeline li', { hasText: 'assigned' });
  assert.equal(await steps.count(), 0);
  await page.getByLabel('All steps').check();
  await steps.first().waitFor();
  await cluster.ctl('container', 'delete', 'new', '--wait');
});

test('maps are sorted, and a refresh leaves a text with the focus alone', async () => {
  const keys = [...'abcdefgh'];
  await cluster.ctl('container', 'annotate', 'web', ...keys.map((key) => `${key}=tag-${key}`));
  await go('containers/web/manifest');
  const text = page.getByLabel('Manifest');
  const before = await text.inputValue();
  await text.evaluate((/** @type {HTMLTextAreaElement} */ area, at) => (area.focus(), area.setSelectionRange(at, at + 3)), before.indexOf('128MiB'));
  await cluster.ctl('container', 'annotate', 'web', 'h=tag-changed');
  for (let round = 0; round < 3; round++) await page.waitForResponse(/v1\/containers\/web\?/);
  await page.keyboard.type('256');
  assert.equal(await text.inputValue(), before.replace('128MiB', '256MiB'));
  assert.deepEqual(before.match(/\w(?=: tag-)/g), keys);
  await button('Discard edits').click();
  await go('containers/web');
  await page.getByText('tag-changed', { exact: true }).waitFor();
  assert.deepEqual(await page.locator('dl', { hasText: 'tag-changed' }).locator('dt').allTextContents(), keys);
});

test('edits are not lost without a question, and limits change without a restart', async (t) => {
  // Edits that a failure leaves behind would keep the next tests in this view.
  t.after(() => page.keyboard.press('Escape').then(() => button('Discard edits').click()));
  await go('containers/web/manifest');
  const [text, { epoch }] = [page.getByLabel('Manifest'), await show('web')];
  await text.fill((await text.inputValue()).replace('128MiB', '160MiB').replace('cpu: 0.1', 'cpu: 0.25').replace('tag-b', `"${MARKUP}"`));
  await Promise.all([page.waitForEvent('dialog').then((question) => question.dismiss()), page.getByRole('link', { name: 'Summary' }).click()]);
  await page.waitForURL(/manifest$/);
  await button('Show the plan').click();
  for (const change of ['CPU cores 0.1 0.25 immediately', `Annotation b tag-b ${MARKUP}`, 'Variable KEY old-secret new-secret at the next start']) await row(change).waitFor();
  await button('Change web').click();
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
  const changed = await show('web');
  assert.deepEqual([changed.epoch, changed.runsAs?.resources], [epoch, { cpuMillis: '250', memoryBytes: String(160 << 20) }]);
});

test('the verdict in the header is whole, and tabs do not break on a phone', async () => {
  assert.ok(await page.locator('#verdict span').last().evaluate((it) => it.scrollWidth <= it.clientWidth));
  const height = () => page.locator('.tabs').evaluate((it) => it.clientHeight);
  const wide = await height();
  await page.setViewportSize({ width: 375, height: 800 });
  assert.ok(await height() <= wide);
  assert.ok(await page.locator('#verdict span').last().evaluate((it) => it.scrollWidth <= it.clientWidth));
  await page.setViewportSize({ width: 1280, height: 800 });
});

test('quoratectl status says what the overview says', async () => {
  await cluster.ctl('node', 'cordon', 'node-1');
  await cluster.ctl('container', 'hold', 'web', '--reason', 'test');
  await go('');
  const { headline, detail, findings } = await cluster.json('status');
  await heading(headline);
  assert.equal(findings.length, 2);
  for (const text of [detail, ...findings.flatMap((/** @type {{title: string, text: string}} */ it) => [it.title, it.text])]) {
    await page.locator('main').getByText(text).first().waitFor();
  }
  assert.equal(await page.locator('.findings').getByRole('link', { name: 'node-1' }).getAttribute('href'), '#/nodes/node-1');
  await go('containers');
  await row(/web running on hold/).waitFor();
  await cluster.ctl('node', 'uncordon', 'node-1');
  await cluster.ctl('container', 'unhold', 'web');
});

test('the keyboard finds a container', async () => {
  await go('');
  await heading('Everything is well');
  await page.keyboard.press('/');
  await page.locator('#filter:focus').waitFor();
  await page.keyboard.type('we');
  await page.getByText('1 container,').waitFor();
  await page.keyboard.press('ArrowDown');
  await page.keyboard.press('Enter');
  await heading('web');
});

test('a container is stopped, started, held, released, moved and drilled, each after its plan', async () => {
  await go('containers/web');
  await act('Stop', 'Stop web', 'Free capacity afterwards');
  assert.equal(await nodeOf('web'), undefined);
  await act('Start', 'Start web', /node-\d/);
  await button('Hold').click();
  await page.getByLabel('Reason').fill('disk swap');
  await button('Hold web').click();
  await inDialog(/^Done/);
  await button('Close').click();
  await page.getByText('disk swap', { exact: true }).waitFor();
  await act('Release', 'Release web', 'Free capacity afterwards');
  const home = await nodeOf('web');
  await act('Failover drill', 'Drill web', `${home} (back)`);
  assert.equal(await nodeOf('web'), home);
  await button('Move').click();
  await page.getByLabel('To').selectOption('node-3');
  await inDialog(`${home} → node-3`);
  await button('Move web').click();
  await inDialog(/^Done/);
  await button('Close').click();
  assert.equal(await nodeOf('web'), 'node-3');
  await page.getByText('by alice').first().waitFor();
});

test('a node is drained and returned', async () => {
  await go('nodes/node-3');
  await act('Drain', 'Drain node-3', /node-3 → node-[12]/);
  assert.notEqual(await nodeOf('web'), 'node-3');
  await act('Return', 'Return node-3', 'Free capacity afterwards');
  await page.locator('.named').getByText('standby').waitFor();
});

test('an admin shuts the cluster down by its plan, and resumes it', async () => {
  const admin = await visit(browser, cluster.url());
  const click = (/** @type {string} */ name) => admin.page.getByRole('button', { name, exact: true }).click();
  await logIn(admin.page, await tokenOf('dora', 'admin'));
  await click('Shut down');
  await admin.page.getByRole('dialog').getByRole('row', { name: /^web node-/ }).waitFor();
  await click('Shut the cluster down');
  await heading('The cluster is shut down', admin.page);
  await click('Resume');
  await click('Resume the cluster');
  await heading('Everything is well', admin.page);
  assert.deepEqual(admin.faults, []);
  await admin.page.close();
});

test('console, shell and log show what is typed', { skip: !runsSystems && notRun('console of the web UI', 'it needs root, crun and busybox') }, async () => {
  await cluster.importSystem();
  await cluster.runSystem('system');
  assert.equal(await page.locator('link[href*=xterm]').count(), 0, 'xterm.js was loaded before it was needed');
  await go('containers/system/console');
  const shows = (/** @type {string | RegExp} */ text) => page.locator('.screen').getByText(text).first().waitFor();
  await page.getByText('Console of system').waitFor();
  await page.keyboard.type(`echo '${MARKUP}' $((6 * 7))x`);
  await page.keyboard.press('Backspace');
  await page.keyboard.press('Enter');
  await shows(`${MARKUP} 42`);
  await page.getByText('run passwd').waitFor();
  await cluster.ctl('container', 'exec', 'system', '--', '/bin/sh', '-c', 'echo root:x:0:0::/root:/bin/ash >/etc/passwd');
  await button('Open a shell').click();
  await page.getByText('Shell of system').waitFor();
  await page.keyboard.type('vi /root/note\n');
  await shows('/root/note 1/1');
  await page.keyboard.type('ifrom the editor');
  await page.keyboard.press('Escape');
  await shows('- /root/note [Modified]');
  await page.keyboard.type(':wq\n');
  await shows('vi /root/note');
  assert.equal(await cluster.ctl('container', 'exec', 'system', '--', '/bin/cat', '/root/note'), 'from the editor\n');
  await page.keyboard.insertText('echo size $(stty size) $0 $PWD; exit\n');
  await shows(/size 2\d 1\d\d \/bin\/ash \/root/);
  await page.getByText('Not connected').waitFor();
  await go('containers/system/logs');
  await page.getByLabel('Log of system').getByText(`${MARKUP} 42`).waitFor();
  assert.equal(await page.locator('main img, #injected').count(), 0);
});

test('the list shows use, sorts by the keyboard, and finds annotations', async () => {
  await go('containers');
  await row(/db running .* cores .*B of 256 MiB .*B\/s/).waitFor();
  await button('Name').focus();
  for (const [order, first] of [['ascending', 'db'], ['descending', 'web']]) {
    await page.keyboard.press('Enter');
    await page.locator(`th[aria-sort=${order}]`, { hasText: 'Name' }).waitFor();
    await page.locator('td').first().getByText(first).waitFor();
  }
  await page.getByLabel('Filter containers').fill('tag-changed');
  await page.getByText('1 container', { exact: true }).waitFor();
});

test('a container shows its volume, the peaks of a month, and the values under the pointer', async () => {
  await page.route(/usageHistory.*sinceMs=2592000000/, async (route) => {
    const points = [30, 1].map((mib, at) => ({
      timeUnixMs: Date.now() - (1 - at) * 7_200_000, cpuMillis: 1, memoryBytes: mib << 20, memoryPeakBytes: 200 << 20, networkBytes: 0, diskBytes: 0, cpuPeakMillis: 2,
    }));
    await route.fulfill({ json: { series: [{ points }], intervalMs: 3_600_000 } });
  });
  await go('containers/db');
  await page.locator('dl > div', { hasText: /^Volume.*B of .*B/ }).waitFor();
  await page.getByLabel('Time span').selectOption('month');
  await page.getByText('peak 200 MiB').waitFor();
  const [graph, shows] = [page.getByLabel('Memory over time'), (/** @type {RegExp} */ hasText) => page.getByRole('figure').filter({ hasText }).waitFor()];
  await graph.locator('.u-over').hover();
  await shows(/^Memory30 MiB.*at .*\d:\d\d, peak 200 MiB/);
  await graph.press('End');
  await shows(/^Memory1 MiB.*at .*\d:\d\d/);
});

test('a hanging stop is forced, and a rescue shell reaches the files', { skip: !runsSystems && notRun('rescue in the web UI', 'it needs root, crun and busybox') }, async () => {
  await cluster.ctl('container', 'run', 'stuck', '--template', 'busybox', '--memory', '64MiB', '--cpu', '100m', '--stop-grace', '10m',
    '--', '/bin/sh', '-c', 'trap "" TERM; echo precious >/root/file; sleep 9999');
  await go('containers/stuck');
  await cluster.ctl('container', 'stop', 'stuck');
  await button('Force stop').click();
  await button('Force stuck to stop').click();
  await button('Rescue shell').click();
  await page.getByText('Rescue shell of stuck').waitFor();
  await page.keyboard.insertText('cat /root/file\n');
  await page.locator('.screen').getByText('precious').waitFor();
  await go('containers/stuck');
  await page.locator('.named').getByText('stopped').waitFor();
});

test('a container is protected, deleted, and undeleted from the leftovers', async () => {
  await cluster.run('shop', '--memory', '64MiB');
  const { id } = await show('shop');
  await go('containers/shop');
  await heading('shop');
  await button('Protect').click();
  await button('Protect shop').click();
  await page.locator('.named').getByText('protected').waitFor();
  await assert.rejects(cluster.ctl('container', 'delete', 'shop'), /protected/);
  await button('Unprotect').click();
  await button('Unprotect shop').click();
  await button('Delete').click();
  await inDialog('This can be undone');
  await button('Delete shop').click();
  await row(/^shop c\d+ .*\d:\d\d alice/).getByRole('button', { name: 'Undelete' }).click();
  await button('Undelete shop').click();
  await heading('shop');
  assert.equal((await show('shop')).id, id);
});

test('a power cut is seen as it happens, and the container says why it moved', async () => {
  await go('containers/db');
  await page.getByRole('figure').filter({ hasText: /Memory.*of 256 MiB/ }).waitFor();
  await go('');
  await heading('Everything is well');
  const lost = await nodeOf('db') ?? '';
  await page.evaluate(() => {
    const seen = Reflect.set(window, 'seen', new Set()) && Reflect.get(window, 'seen');
    new MutationObserver(() => seen.add(document.querySelector('h1')?.textContent)).observe(document.body, { subtree: true, characterData: true });
  });
  await cluster.ctl('dev', 'kill', lost);
  await page.getByRole('article', { name: lost }).getByText('down', { exact: true }).waitFor();
  await heading('All containers run, but');
  const seen = await page.evaluate(() => [...Reflect.get(window, 'seen')].join('\n'));
  assert.match(seen, new RegExp(`(No heartbeats|Failing over) from ${lost}`));
  await page.getByText('The majority would be lost').waitFor();
  const now = await nodeOf('db');
  await page.getByRole('article', { name: now }).getByRole('link', { name: 'db, running' }).click();
  await page.getByRole('row', { name: new RegExp(`${now} chosen`) }).waitFor();
  await page.getByRole('row', { name: new RegExp(`${lost} ruled out`) }).waitFor();
  await page.getByRole('figure').filter({ hasText: /Memory.*of 256 MiB/ }).waitFor();
  assert.doesNotMatch(await page.locator('.columns > div').first().innerText(), /epoch|revision|\b[er]\d+\b/);
  await cluster.ctl('dev', 'power-on', lost);
  await page.locator('#verdict').getByText('Everything is well').waitFor();
});

test('a session ends with the token that opened it', async () => {
  const { accounts } = await cluster.json('account', 'list');
  await cluster.ctl('account', 'remove-token', 'alice', accounts.find((/** @type {Api.Account} */ it) => it.name === 'alice').tokens[0].id);
  await page.getByText('Your session has ended').waitFor();
});

test('without a majority one can still log in and look; without its member the page says so', async () => {
  await Promise.all(['member-1', 'member-2'].map((member) => cluster.ctl('dev', 'pause', member)));
  await go('');
  await logIn(page, cluster.token);
  await heading('The members have no majority');
  await cluster.ctl('dev', 'kill', 'member-3');
  await page.getByRole('alert').getByText('The member does not answer').waitFor();
  assert.equal(await page.getByRole('alert').getByRole('link', { name: 'member-1' }).getAttribute('href'), `${cluster.url(0)}#/`);
});

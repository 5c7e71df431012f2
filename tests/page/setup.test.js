// An admin takes an empty cluster to a protected container, with nothing but the page. The tests follow one another.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { mkdirSync } from 'node:fs';
import { createServer } from 'node:http';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after, afterEach, before, describe, test } from 'node:test';
import { PracticeCluster, addBridge, confirm, fill, lacksSite, launch, refused, stopAtFirstFailure, submit, visit } from './support.js';
/** @import { Browser, Page } from 'playwright-core' */

describe('setting up a cluster', { skip: lacksSite('setting up a cluster in the web UI') }, () => {
  /** @type {PracticeCluster} */ let cluster;
  /** @type {Browser} */ let browser;
  /** @type {Page} */ let page;
  /** @type {string[]} */ let faults;
  /** @type {string[]} */ const received = [];
  const receiver = createServer(async (request, answer) => (received.push(await text(request)), answer.end()));

  /** @param {string} name */
  const click = (name) => page.getByRole('button', { name, exact: true }).click();
  /** @param {string} name */
  const follow = (name) => page.getByRole('link', { name, exact: true }).last().click();
  /** @param {string} title */
  const isDone = (title) => page.getByRole('listitem').filter({ hasText: `${title}Done.` }).waitFor();
  /** @param {Page} on @param {string} token */
  const logIn = (on, token) => on.getByLabel('Token of your account').fill(token).then(() => on.keyboard.press('Enter'));

  before(async () => {
    cluster = new PracticeCluster();
    addBridge('setup');
    [browser] = await Promise.all([launch(), cluster.up('--secure', '--witness'), once(receiver.listen(0, '127.0.0.1'), 'listening')]);
    await cluster.ctl('template', 'remove', (await cluster.json('template', 'list')).templates[0].name);
    await cluster.ctl('storage', 'remove', 'shared');
    ({ page, faults } = await visit(browser, cluster.url()));
    await logIn(page, cluster.token);
  });

  stopAtFirstFailure(() => page);
  afterEach(() => assert.deepEqual(faults.splice(0), []));
  after(() => Promise.all([browser?.close(), cluster.down(), receiver.close()]));

  test('the overview leads to a storage, a network and a template', async () => {
    const [share, archive] = [join(cluster.dir, 'share'), join(cluster.folder, 'system.tar')];
    mkdirSync(share);
    await click('Add a storage');
    await refused(page, { Directory: 'share', Name: 'files', Kind: 'directory' }, /absolute/);
    await submit(page, { Directory: ` ${share} ` });
    await isDone('Storage');

    await click('Add a network');
    await fill(page, { Bridge: 'setup', Addresses: 'pool', Subnet: '10.81.0.0/24' });
    await refused(page, { Pool: '10.82.0.10-10.82.0.20' }, /not within/);
    await submit(page, { Pool: '10.81.0.10-10.81.0.20' });
    await isDone('Network');

    await click('Add a template');
    await fill(page, { From: 'file', Name: 'small' });
    await page.getByLabel('Archive').setInputFiles({ name: 'notes.txt', mimeType: 'text/plain', buffer: Buffer.from('no archive') });
    await confirm(page);
    await page.getByRole('dialog').getByRole('alert').getByText('not a tar archive').waitFor();
    execFileSync('tar', ['--create', '--file', archive, '--directory', cluster.systemTree(), '.']);
    await page.getByLabel('Archive').setInputFiles(archive);
    await confirm(page);
    await isDone('Template');
    await page.keyboard.press('Escape');
  });

  test('the first container runs with an address', async () => {
    await click('New container');
    await submit(page, { Name: 'first', Memory: '64MiB', 'CPU cores': '0.1', 'Protect it against deletion': true });
    await page.locator('.named', { hasText: /^firstrunning.*protected/ }).waitFor();
    await page.getByText('10.81.0.10 in lan').waitFor();
    await follow('Overview');
    await isDone('First container');
  });

  test('it is backed up by the schedule, and a test message arrives', async () => {
    await click('Add a backup target');
    await fill(page, { Name: 'vault', Address: join(cluster.folder, 'vault') });
    const password = await page.getByLabel('Password of the repository').inputValue();
    await refused(page, { 'I have stored this password outside the cluster': false }, /Confirm/);
    await refused(page, { 'Back up every': 'daily', 'I have stored this password outside the cluster': true }, /time/);
    await submit(page, { 'Back up every': '1h30m' });
    await isDone('Backups');
    assert.equal((await cluster.ctl('backup', 'target', 'password')).trim(), password);
    const [{ schedule }] = (await cluster.json('backup', 'target', 'list')).targets;
    assert.deepEqual([schedule.everyMs, schedule.keepDaily], ['5400000', 7]);

    await click('Add a notification target');
    await fill(page, { Name: 'chat', Kind: 'webhook', URL: `http://127.0.0.1:${Object(receiver.address()).port}/hook` });
    await confirm(page);
    await page.getByText('has sent chat a test message').waitFor();
    assert.equal(received.length, 1);
    await click('Close');
    await page.getByRole('heading', { name: 'Set up the cluster' }).waitFor({ state: 'hidden' });

    await follow('Backups');
    await follow('vault');
    await page.getByRole('row', { name: /^first good/ }).waitFor();
    await follow('Overview');
    await page.getByRole('heading', { name: 'Everything is well' }).waitFor();
  });

  test('an account is added, logs in with its token, and is removed', async () => {
    await follow('Settings');
    await follow('Accounts');
    await click('Add an account');
    await refused(page, { Name: 'tester' }, /exists already/);
    await refused(page, { Name: 'Eve Smith' }, /letter|name/);
    await fill(page, { Name: 'eve' });
    await confirm(page);
    const token = await page.locator('.secret').innerText();
    await click('Close');
    const eve = await visit(browser, `${cluster.url()}#/containers/first`);
    await logIn(eve.page, token);
    await eve.page.getByRole('heading', { name: 'Details' }).waitFor();
    assert.equal(await eve.page.locator('main button').count(), 0);

    const card = page.locator('.card', { has: page.getByRole('heading', { name: 'eve' }) });
    await card.getByRole('button', { name: 'Change the role' }).click();
    await submit(page, { Role: 'ACCOUNT_ROLE_OPERATOR' });
    await card.getByText('operator').waitFor();
    await card.getByRole('button', { name: 'Remove', exact: true }).first().click();
    await submit(page);
    await eve.page.getByText('Your session has ended').waitFor();
    await card.getByRole('button', { name: 'Remove the account' }).click();
    await submit(page);
    await card.waitFor({ state: 'hidden' });
  });
});

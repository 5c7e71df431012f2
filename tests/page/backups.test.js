// Makes, watches, cancels and verifies backups on the page, with a directory as the target. The tests follow one another.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { PracticeCluster, launch, notRun, savesSystems, submit, visit } from './support.js';
/** @import { Browser, Page } from 'playwright-core' */

const MARKUP = '<b/id=injected>';
const skip = !savesSystems && notRun('backups in the web UI', 'it needs root, crun, busybox and restic 0.17');

describe('backups', { skip }, () => {
  /** @type {PracticeCluster} */ let cluster;
  /** @type {Browser} */ let browser;
  /** @type {Page} */ let page;
  /** @type {string[]} */ let faults;

  /** @param {string} path */
  const go = (path) => page.evaluate((hash) => (location.hash = hash), `#/${path}`);
  /** @param {string} name */
  const card = (name) => page.locator('.card', { has: page.getByRole('heading', { name, exact: true }) });
  /** @param {string} title @param {RegExp} name */
  const row = (title, name) => card(title).getByRole('row', { name });

  /** Opens a tab of an object. @param {string} name */
  const tab = (name) => page.locator('.tabs').getByRole('link', { name }).click();

  /** Chooses an action and confirms it. @param {string} label @param {string | RegExp} title */
  async function act(label, title) {
    await page.locator('main').getByRole('button', { name: label, exact: true }).click();
    await page.getByRole('dialog').getByRole('button', { name: title }).click();
    await page.getByRole('dialog').waitFor({ state: 'hidden' });
  }

  before(async () => {
    cluster = new PracticeCluster();
    [browser] = await Promise.all([launch(), cluster.up()]);
    await cluster.importSystem();
    await Promise.all([cluster.runSystem('db'), cluster.runSystem('web')]);
    await cluster.ctl('container', 'exec', 'db', '--', '/bin/sh', '-c', 'echo precious >/root/saved');
    await cluster.ctl('backup', 'target', 'add', 'vault', join(cluster.folder, 'vault'));
    ({ page, faults } = await visit(browser, `${cluster.url()}#/backups`));
  });

  afterEach(() => assert.deepEqual(faults.splice(0), []));
  after(() => Promise.all([browser?.close(), cluster.down()]));

  test('everything is backed up from the page of a target', async () => {
    await page.getByRole('row', { name: /vault on request/ }).getByRole('link').click();
    await row('Backups', /^db no backup/).waitFor();
    await act('Back up now', 'Back up everything to vault');
    for (const name of ['db', 'web', 'Cluster manifest']) await row('Backups', new RegExp(`^${name} good .*iB`)).waitFor();
    await card('History').getByText('to vault is done').first().waitFor();
  });

  test('a run is shown on the pages of its target and its container, and is cancelled', async () => {
    await cluster.ctl('backup', 'set', 'db', '--before', '/bin/sleep 300');
    await cluster.ctl('backup', 'now', 'db', '--no-wait');
    await row('Operations', /^Backup of db to vault.* running node-/).waitFor();
    await row('Backups', /^db/).getByRole('link').click();
    await page.getByRole('heading', { name: 'db', level: 1 }).waitFor();
    await act('Cancel', 'Cancel the operation');
    await card('Operations').waitFor({ state: 'hidden' });
    await card('History').locator('li.bad', { hasText: 'backup of db to vault has failed' }).waitFor();
  });

  test('an operation is cancelled after its effect is shown, and stays in the list', async () => {
    await cluster.ctl('backup', 'now', 'db', '--no-wait');
    const [{ id, onCancel }] = (await cluster.json('operation', 'list')).operations;
    await go('operations');
    const operation = page.getByRole('row', { name: id });
    await operation.getByRole('button', { name: 'Cancel' }).click();
    await page.getByRole('dialog').getByText(onCancel).waitFor();
    await page.getByRole('button', { name: `Cancel ${id}` }).click();
    await operation.getByText('failed', { exact: true }).waitFor();
    assert.equal(await operation.getByRole('button').count(), 0);
  });

  test('a failure is shown as text, and first in the list', async () => {
    await cluster.ctl('backup', 'set', 'web', '--before', `/bin/ls ${MARKUP}`);
    await go('containers/web/backups');
    await page.getByRole('heading', { name: 'web', level: 1 }).waitFor();
    await act('Back up now', 'Back up web to vault');
    await row('Backups', /^vault last attempt failed/).getByText(MARKUP).waitFor();
    assert.equal(await page.locator('#injected').count(), 0);
    await cluster.ctl('backup', 'set', 'db', '--before', '');
    await cluster.ctl('backup', 'now', 'db');
    await go('backups/vault');
    await card('Backups').locator('tbody tr:first-child', { hasText: /^weblast attempt failed/ }).waitFor();
  });

  test('the backup of a container is verified', async () => {
    await row('Backups', /^db/).getByRole('link').click();
    await page.getByRole('heading', { name: 'db', level: 1 }).waitFor();
    await tab('Backups');
    await row('Backups', /^vault good/).waitFor();
    await act('Verify', 'Verify db on vault');
    await row('Operations', /^Verification of db on vault/).waitFor();
    await card('Backups').getByRole('columnheader', { name: 'Verified' }).waitFor({ timeout: 90_000 });
    await tab('Summary');
    await card('History').locator('li.good', { hasText: 'verification of db on vault is done' }).waitFor();
    await tab('Backups');
  });

  test('a backup is restored once its container is stopped', async () => {
    await cluster.ctl('container', 'exec', 'db', '--', '/bin/sh', '-c', 'echo >/root/later');
    await row('Backups', /^vault/).getByRole('button', { name: 'Restore' }).click();
    const confirm = page.getByRole('dialog').getByRole('button', { name: 'Restore db from vault' });
    assert.equal(await page.getByLabel('What').inputValue(), 'copy');
    assert.equal(await confirm.getAttribute('class'), 'primary');
    await page.getByLabel('What').selectOption('all');
    assert.equal(await confirm.getAttribute('class'), 'primary danger');
    await confirm.click();
    await page.getByRole('dialog').getByRole('alert').getByText(/stop/).first().waitFor();
    await cluster.ctl('container', 'stop', 'db', '--wait');
    await confirm.click();
    await page.getByRole('dialog').waitFor({ state: 'hidden' });
    await cluster.ctl('container', 'wait', 'db', '--for', 'stopped');
    await cluster.ctl('container', 'start', 'db', '--wait');
    assert.doesNotMatch(await cluster.ctl('container', 'exec', 'db', '--', '/bin/ls', '/root'), /later/);
    await row('Snapshots', /^before-restore-\d+ Files from before a restore; expires/).waitFor();
  });

  test('a backup is restored as one file, and as a copy', async () => {
    await row('Backups', /^vault/).getByRole('button', { name: 'Browse' }).click();
    for (const name of [/^root\//, /^saved 9 B/]) await page.getByRole('button', { name }).click();
    await submit(page, { Destination: '/root/back' });
    await page.getByRole('row', { name: /\/root\/back.* done/ }).waitFor();
    assert.equal(await cluster.ctl('container', 'exec', 'db', '--', '/bin/cat', '/root/back'), 'precious\n');
    await go('containers/db/backups');
    await row('Backups', /^vault/).getByRole('button', { name: 'Restore' }).click();
    await submit(page, { 'New name': 'twin' });
    await page.locator('.named', { hasText: /^twinstopped/ }).waitFor();
    await cluster.ctl('container', 'start', 'twin', '--wait');
    assert.equal(await cluster.ctl('container', 'exec', 'twin', '--', '/bin/cat', '/root/saved'), 'precious\n');
  });

  test('a schedule is shown, and the manifests would change nothing', async () => {
    await cluster.ctl('backup', 'set', 'web', '--off');
    await cluster.ctl('backup', 'schedule', '--every', '1d', '--at', '02:00', '--keep-daily', '7', '--keep-weekly', '4', '--verify-every', '7d');
    await go('backups/vault');
    for (const text of ['every 1 d, from 02:00 UTC', '7 daily, 4 weekly', '7 d']) await card('Details').getByText(text, { exact: true }).waitFor();
    await page.setViewportSize({ width: 340, height: 700 });
    await row('Backups', /^db/).waitFor();
    assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), 'the page is wider than a phone');
    for (const path of ['backups/vault', 'containers/web']) {
      await go(`${path}/manifest`);
      const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', { name: `Save ${path.split('/')[1]}.yaml` }).click()]);
      const file = join(cluster.folder, download.suggestedFilename());
      await download.saveAs(file);
      const { changes } = await cluster.json('apply', '-f', file, '--dry-run');
      assert.deepEqual(changes.map((/** @type {Api.PlannedChange} */ it) => it.kind), ['CHANGE_KIND_NONE'], readFileSync(file, 'utf8'));
    }
  });
});

// Does daily work by the forms of the page, and repairs alarms by their buttons. The tests follow one another.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync } from 'node:fs';
import { createServer } from 'node:http';
import { machine } from 'node:os';
import { join } from 'node:path';
import { after, afterEach, before, describe, test } from 'node:test';
import { PracticeCluster, addBridge, confirm, fill, lacksSite, launch, refused, stopAtFirstFailure, submit, visit } from './support.js';
/** @import { Browser, Page } from 'playwright-core' */

const MARKUP = '<img src=x id=injected>';

describe('forms', { skip: lacksSite('forms of the web UI') }, () => {
  /** @type {PracticeCluster} */ let cluster;
  /** @type {Browser} */ let browser;
  /** @type {Page} */ let page;
  /** @type {string[]} */ let faults;

  /** @param {string} path */
  const go = (path) => page.evaluate((hash) => (location.hash = hash), `#/${path}`);
  /** @param {string | RegExp} name */
  const click = (name) => page.getByRole('button', { name, exact: true }).click();
  /** @param {RegExp} name */
  const row = (name) => page.getByRole('row', { name });
  /** @param {RegExp} hasText */
  const titled = (hasText) => page.locator('.title .named', { hasText }).waitFor();
  /** @param {string} container @returns {Promise<Api.Container & {spec: Api.ContainerSpec}>} */
  const show = async (container) => (await cluster.json('container', 'show', container)).container;
  /** @param {string} container @param {string} script */
  const inside = (container, script) => cluster.ctl('container', 'exec', container, '--', '/bin/sh', '-c', script);

  before(async () => {
    cluster = new PracticeCluster();
    addBridge('forms');
    mkdirSync(join(cluster.folder, 'tight'));
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=64m', 'tight', join(cluster.folder, 'tight')]);
    [browser] = await Promise.all([launch(), cluster.up('--witness')]);
    mkdirSync(join(cluster.dir, 'images'));
    await cluster.importSystem();
    await cluster.ctl('storage', 'add', 'images', '--loop', join(cluster.dir, 'images'), '--size', '64MiB');
    await cluster.ctl('network', 'add', 'lan', '--bridge', 'forms', '--subnet', '10.83.0.0/24', '--pool', '10.83.0.10-10.83.0.50');
    for (const name of ['db', 'web']) {
      await cluster.ctl('container', 'run', name, '--template', 'busybox', '--storage', 'shared', '--memory', '64MiB', '--cpu', '200m', '--stop-grace', '1s');
    }
    await inside('web', `echo precious >'/root/${MARKUP}'`);
    await cluster.ctl('backup', 'target', 'add', 'vault', join(cluster.folder, 'vault'));
    ({ page, faults } = await visit(browser, `${cluster.url()}#/containers/web`));
  });

  stopAtFirstFailure(() => page);
  afterEach(async () => {
    await page.keyboard.press('Escape');
    assert.deepEqual([faults.splice(0), await page.locator('#injected').count()], [[], 0]);
  });
  after(async () => {
    execFileSync('umount', ['--lazy', join(cluster.folder, 'tight')]);
    await Promise.all([browser?.close(), cluster.down()]);
  });

  test('memory and CPU change without a restart', async () => {
    const { epoch } = await show('web');
    await click('Resources');
    await refused(page, { Memory: '512' }, /no unit/);
    await refused(page, { 'CPU cores': 'many', Memory: '96MiB' }, /number of cores/);
    await fill(page, { 'CPU cores': '0.3', Memory: '9TiB' });
    await page.keyboard.press('Enter');
    await page.getByRole('dialog').getByRole('alert').waitFor();
    await submit(page, { Memory: '96MiB' });
    const changed = await show('web');
    assert.deepEqual([changed.epoch, changed.runsAs, changed.spec.resources], [epoch, undefined, { cpuMillis: '300', memoryBytes: String(96 << 20) }]);
  });

  test('an interface is added, and a change by somebody else is not overwritten', async () => {
    await click('Networks');
    await click('Add an interface');
    await refused(page, { Address: '10.84.0.7' }, /not an address of lan/);
    await cluster.ctl('container', 'annotate', 'web', 'by=another');
    await fill(page, { Address: '10.83.0.7' });
    await confirm(page);
    await page.getByRole('dialog').getByRole('alert').getByText(/changed/).waitFor();
    await click('Cancel');
    await click('Networks');
    for (let added = 0; added < 2; added++) await click('Add an interface');
    await fill(page, { Address: '10.83.0.7' });
    await click('Remove interface 1');
    assert.equal(await page.getByLabel('Address', { exact: true }).inputValue(), '10.83.0.7');
    await submit(page, { 'Restart the container now': true });
    await cluster.ctl('container', 'wait', 'web');
    await page.getByText('10.83.0.7 in lan').waitFor();
    assert.deepEqual((await show('web')).spec.annotations, { by: 'another' });
  });

  test('health checks are set, read back unchanged, and removed', async () => {
    const command = ['/bin/sh', '-c', `echo "it's ${MARKUP}"`];
    await click('Health checks');
    await click('Add a check');
    await refused(page, { Port: '70000' }, /not a port/);
    await fill(page, { Kind: 'exec' });
    await refused(page, { Command: 'sh -c "true' }, /quote/);
    await refused(page, { Interval: 'often', Command: `/bin/sh -c 'echo "it'"'"'s ${MARKUP}"'` }, /time/);
    await submit(page, { Interval: '1m30s', 'Failures in a row': '5' });
    const { spec: { health }, revision } = await show('web');
    assert.deepEqual([health?.probes[0].exec?.command, health?.probes[0].everyMs, health?.failures], [command, '90000', 5]);
    await click('Health checks');
    await page.getByLabel('Command').waitFor();
    await submit(page);
    assert.equal((await show('web')).revision, revision);
    const probes = [{ exec: { command: ['/bin/sh', '-c', 'true\nexit 0', ''] } }];
    await fetch(`${cluster.url()}v1/containers/web:setHealth`, { method: 'POST', body: JSON.stringify({ probes: { probes } }), headers: { 'content-type': 'application/json' } });
    await click('Health checks');
    await page.getByLabel('Command').press('Control+End');
    await page.keyboard.type(' last');
    await submit(page);
    assert.deepEqual((await show('web')).spec.health?.probes[0].exec?.command, ['/bin/sh', '-c', 'true\nexit 0', '', 'last']);
    await click('Health checks');
    await click('Remove check 1');
    await submit(page);
    assert.deepEqual((await show('web')).spec.health?.probes ?? [], []);
  });

  test('a running container is cloned, and the clone is renamed and moved to another storage', async () => {
    await click('Clone');
    await refused(page, { 'New name': 'db' }, /db/);
    await submit(page, { 'New name': 'twin' });
    await titled(/^twinstopped/);
    await click('Rename');
    await refused(page, { 'New name': 'db' }, /db/);
    await submit(page, { 'New name': 'copy' });
    await titled(/^copystopped/);
    await click('Change storage');
    await submit(page, { Storage: 'images' });
    await page.locator('dl').getByRole('link', { name: 'images' }).waitFor();
    await cluster.ctl('container', 'start', 'copy', '--wait');
    assert.equal(await inside('copy', 'cat /root/*img*'), 'precious\n');
  });

  test('a container with a full volume is red and first, and its alarm has the remedy', async () => {
    await cluster.ctl('container', 'rename', 'copy', 'zed');
    await inside('zed', 'busybox dd if=/dev/zero of=/root/big bs=64k conv=fsync; busybox sync');
    await go('containers');
    const first = page.locator('tbody tr').first().filter({ hasText: /^zedrunning, 1 alarm/, has: page.locator('.badge.bad') });
    await first.locator('.bar.bad').waitFor({ timeout: 90_000 });
    await go('');
    await page.locator('.chip.bad', { hasText: 'zed' }).waitFor();
    await click('Grow the volume');
    assert.doesNotMatch(await page.locator('.verdict').innerText(), /quoratectl/);
    await refused(page, { 'Disk size': '32MiB' }, /cannot shrink/);
    await submit(page, { 'Disk size': '256MiB' });
    await cluster.ctl('container', 'restart', 'zed', '--wait');
    await page.locator('.chip.good', { hasText: 'zed' }).waitFor({ timeout: 90_000 });
  });

  test('a snapshot that fails says why, whether its container runs or not', async (t) => {
    // Copies leave a twentieth of a storage free.
    execFileSync('fallocate', ['--length', '32MiB', join(cluster.folder, 'tight', 'filler')]);
    t.after(() => cluster.ctl('container', 'delete', 'tight', '--wait'));
    await cluster.ctl('storage', 'add', 'tight', '--directory', join(cluster.folder, 'tight'));
    await cluster.ctl('container', 'run', 'tight', '--template', 'busybox', '--storage', 'tight', '--memory', '64MiB', '--cpu', '100m', '--stop-grace', '1s');
    await inside('tight', 'busybox dd if=/dev/urandom of=/root/big bs=1M count=20');
    await go('containers/tight/backups');
    for (const verb of ['start', 'stop']) {
      await cluster.ctl('container', verb, 'tight', '--wait');
      await click('Take a snapshot');
      await confirm(page);
      await page.getByRole('dialog').getByRole('alert').getByText(/failed.*space/).waitFor();
      await click('Cancel');
    }
  });

  test('an alarm for memory is acknowledged', async () => {
    await inside('db', 'busybox tail /dev/zero').catch(() => {});
    await go('containers/db');
    await page.getByRole('button', { name: 'Raise the memory' }).waitFor({ timeout: 60_000 });
    await click('Acknowledge');
    await submit(page);
    await page.locator('.title .badge.good').waitFor();
  });

  test('several containers are backed up, stopped and deleted, and a protected one stays', async () => {
    await cluster.ctl('container', 'set', 'db', '--protected');
    await go('containers');
    await page.getByLabel('Select all on this page').check();
    await page.getByLabel('Select zed').uncheck();
    await page.getByText('2 selected').waitFor();
    await cluster.ctl('group', 'add', 'shop');
    await cluster.ctl('container', 'run', 'base', '--template', 'busybox', '--storage', 'shared', '--memory', '64MiB', '--cpu', '100m', '--stop-grace', '1s', '--group', 'shop');
    await cluster.ctl('container', 'run', 'app', '--template', 'busybox', '--storage', 'shared', '--memory', '64MiB', '--cpu', '100m', '--stop-grace', '1s', '--group', 'shop', '--after', 'base');
    await page.getByLabel('Select base').check();
    await click('Stop');
    await row(/^base 2 containers stop.*; app will not run/).waitFor();
    await click('Cancel');
    await cluster.ctl('container', 'delete', 'app', 'base', '--wait');
    await page.getByText('2 selected').waitFor();
    await click('Back up');
    await submit(page);
    await go('backups/vault');
    for (const name of [/^db good/, /^web good/]) await row(name).waitFor();
    await go('containers');
    for (const name of ['db', 'web']) await page.getByLabel(`Select ${name}`).check();
    await page.getByText('2 selected').waitFor();
    await click('Stop');
    await submit(page);
    for (const name of [/db stopped/, /web stopped/, /zed running/]) await row(name).waitFor();
    await click('Delete');
    await page.locator('dialog button.danger').click();
    for (const name of [/^db refused .*protected/, /^web accepted/]) await row(name).waitFor();
    await click('Close');
    await page.getByText('2 containers,').waitFor();
  });

  test('a discarded container gives a file from its backup, and comes back with its template and address', async () => {
    await go('storages/shared');
    await row(/^web c\d+/).getByRole('button', { name: 'Discard' }).click();
    await submit(page);
    await row(/^web c\d+/).waitFor({ state: 'hidden' });
    await go('backups/vault');
    await row(/^web c\d+/).getByRole('button', { name: 'Browse' }).click();
    await click(/^root\//);
    await page.getByRole('button', { name: MARKUP }).click();
    await refused(page, { 'Into container': 'nobody', Destination: '/root/back' }, /nobody/);
    await submit(page, { 'Into container': 'zed' });
    await row(/\/root\/back.* done/).waitFor();
    assert.equal(await inside('zed', 'cat /root/back'), 'precious\n');

    await cluster.ctl('container', 'set', 'db', '--protected=false');
    for (const name of ['db', 'zed']) await cluster.ctl('container', 'delete', name, '--wait');
    for (const storage of ['shared', 'images', 'tight']) await cluster.ctl('storage', 'discard', storage, '--all');
    await go('templates/busybox');
    await click('Remove');
    await submit(page);
    await go('backups/vault');
    await row(/^web c\d+/).getByRole('button', { name: 'Restore' }).click();
    await submit(page);
    await titled(/^webstopped/);
    await cluster.ctl('container', 'start', 'web', '--wait');
    assert.equal(await inside('web', 'cat /root/*img*'), 'precious\n');
    await page.getByText('10.83.0.7 in lan').waitFor();
  });

  test('a template comes from a catalogue', async (t) => {
    const archive = execFileSync('tar', ['--create', '--directory', join(cluster.dir, 'busybox'), 'bin', 'sbin'], { maxBuffer: 1 << 26 });
    const item = { ftype: 'root.tar.xz', path: 'root', sha256: createHash('sha256').update(archive).digest('hex') };
    /** @type {Record<string, string | Buffer>} */
    const files = {
      '/streams/v1/index.json': JSON.stringify({ index: { images: { datatype: 'image-downloads', path: 'images.json' } } }),
      '/images.json': JSON.stringify({ products: { tiny: { aliases: 'tiny/1', arch: machine(), versions: { 1: { items: { 'root.tar.xz': item } } } } } }),
      '/root': archive,
    };
    const server = createServer((request, answer) => answer.end(files[request.url ?? '']));
    await once(server.listen(0, '127.0.0.1'), 'listening');
    t.after(() => server.close());
    await go('templates');
    await click('Add a template');
    await refused(page, { System: 'tiny/2', Catalogue: `http://127.0.0.1:${Object(server.address()).port}` }, /tiny\/2/);
    assert.equal((await cluster.json('template', 'list')).catalogue, '');
    await fill(page, { System: 'tiny/1' });
    await confirm(page);
    await page.locator('main tr', { hasText: /^tiny-1/ }).waitFor();
  });

  test('a network that no node has is reported, and does not become the default', async () => {
    await go('networks');
    await click('Add a network');
    await fill(page, { Name: 'typo', Bridge: 'missing', Addresses: 'pool', Subnet: '10.84.0.0/24', Pool: '10.84.0.10-10.84.0.20', 'Connect new containers to it': true });
    await confirm(page);
    await page.getByText('no node can use it').waitFor();
    assert.equal((await cluster.json('network', 'show', 'typo')).network.isDefault, false);
    await page.getByRole('dialog').getByRole('link', { name: 'typo' }).click();
    await click('Remove');
    await submit(page);
    await page.getByText('1 network', { exact: true }).waitFor();
  });

  test('a schedule shows all rules that remove backups, and keeps the settings that the form does not show', async () => {
    await cluster.ctl('backup', 'schedule', '--keep-yearly', '3', '--keep-daily', '7', '--pause-max', '20s');
    await go('backups/vault');
    await page.getByText('7 daily, 3 yearly').waitFor();
    await click('Schedule');
    assert.equal(await page.getByLabel('Yearly backups to keep').inputValue(), '3');
    await refused(page, { 'Counted from': '25:00', 'Back up every': '1d' }, /not a time/);
    await submit(page, { 'Counted from': '03:00+01:00', 'Daily backups to keep': '', 'Weekly backups to keep': '2' });
    const [{ schedule: it }] = (await cluster.json('backup', 'target', 'list')).targets;
    assert.deepEqual([it.everyMs, it.at, it.keepDaily, it.keepWeekly, it.keepYearly, it.pauseMaxMs], ['86400000', '02:00', 0, 2, 3, '20000']);
  });
});

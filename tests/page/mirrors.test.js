// Shows mirrored volumes and their repair. A practice cluster has no DRBD, so the copies are added to the answers of its API. The
// tests follow one another.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, afterEach, before, test } from 'node:test';
import { PracticeCluster, launch, visit } from './support.js';
/** @import { Browser, Page } from 'playwright-core' */

const MARKUP = '<b/id=injected>';
const CURRENT = { current: true, usable: true, text: 'current' };

/** @type {PracticeCluster} */ let cluster;
/** @type {Browser} */ let browser;
/** @type {Page} */ let page;
/** @type {string[]} */ let faults;
/** @type {Api.Mirror[]} */ let mirrors = [];
/** @type {Partial<Api.Run>[]} */ let runs = [];

/** Returns a mirror whose copy on node-2 is current, or else as `behind` says.
 * @param {string} name `disk NAME` for a shared disk. @param {{text: string, syncPercent?: number}} [behind] @returns {Api.Mirror} */
function mirror(name, behind) {
  const disk = name.split(' ')[1] ?? '';
  const copies = [{ node: 'node-1', ...CURRENT }, { node: 'node-2', ...(behind ? { current: false, usable: false, ...behind } : CURRENT) }];
  const alarm = behind ? `${name} has only one current copy, on node-1 (on node-2: ${behind.text})` : '';
  const unverified = { usedBytes: '0', verifiedUnixMs: '0', verifying: '', damage: '', encrypted: true };
  return { container: disk ? '' : name, disk, storage: 'mirrored', port: 20000, sizeBytes: '1073741824', copies, alarm, ...unverified };
}

/** @param {number} syncPercent */
const syncing = (syncPercent) => ({ text: `catching up, ${syncPercent} % done`, syncPercent });

/** @param {string} path @param {any} reply */
function rewrite(path, reply) {
  if (path.endsWith(':leftovers')) return reply;
  if (path === '/v1/cluster:overview') {
    reply.status.alarms = mirrors.flatMap((it) => it.alarm || []);
    reply.status.alarmKinds = reply.status.alarms.map(() => 'mirror-degraded');
    const findings = mirrors.filter((it) => it.alarm).map((it) => ({ tone: 'warn', title: it.alarm.split(' (')[0], text: '', kind: 'containers', name: it.container }));
    reply.verdict = { tone: findings[0]?.tone ?? 'good', headline: findings[0] ? `All containers run, but ${findings[0].title}` : 'Everything is well', findings };
  }
  if (path === '/v1/storages/mirrored') reply.storage.mirrors = mirrors;
  if (path === '/v1/storages/san') {
    const volumes = [{ container: 'c1', name: 'db', bytes: '1073741824', holder: 'node-1', orphan: '' }, { container: 'c9', name: '', bytes: '1073741824', holder: '', orphan: 'c4' }];
    reply.storage.lun = { foreign: false, nodes: [{ node: 'node-1', paths: 2, pathsUp: 1, key: '0x51' }], volumes };
  }
  if (path === '/v1/runs') reply.runs = runs;
  if (reply.container?.spec) reply.container.mirror = mirrors.find((it) => it.container === reply.container.spec.name);
  for (const disk of path.startsWith('/v1/disks') ? reply.disks ?? [reply.disk] : []) disk.mirror = mirrors.find((it) => it.disk === disk.name);
  // Nodes without DRBD and Ceph cannot use these storages.
  for (const storage of path.startsWith('/v1/storages') ? reply.storages ?? [reply.storage] : []) storage.nodesLost = 0;
  if (path === '/v1/events') {
    reply.events = ['degraded', 'copy-failed', 'loss-accepted', 'copy-added', 'whole'].map((kind, ordinal) =>
      ({ objects: [], kind: `mirror-${kind}`, text: `the copy of db on node-2: ${kind}`, container: 'db', node: 'node-2', revision: '1', ordinal, timeUnixMs: '1' }));
  }
  return reply;
}

/** @param {string} path */
const go = (path) => page.evaluate((hash) => (location.hash = hash), `#/${path}`);
/** @param {string} name */
const card = (name) => page.locator('.card', { has: page.getByRole('heading', { name, exact: true }) });
/** @param {RegExp} name */
const row = (name) => page.getByRole('row', { name });

before(async () => {
  cluster = new PracticeCluster();
  [browser] = await Promise.all([launch(), cluster.up()]);
  await Promise.all([cluster.run('db', '--memory', '64MiB'), cluster.run('web', '--memory', '64MiB')]);
  await cluster.ctl('disk', 'add', 'data', '--storage', 'shared', '--size', '1GiB');
  await cluster.ctl('storage', 'register', 'mirrored', '--mirror', join(cluster.folder, 'mirror'));
  // Only a manifest can keep the directory of the templates inside the practice cluster.
  const [file, config, path] = ['ceph.json', 'ceph.conf', 'rbd'].map((name) => join(cluster.folder, name));
  const san = { device: join(cluster.folder, 'lun'), path: join(cluster.folder, 'san') };
  writeFileSync(file, JSON.stringify({ storages: [{ name: 'ceph', rbd: { pool: 'tank', config, path } }, { name: 'san', san }] }));
  await cluster.ctl('apply', '-f', file);
  ({ page, faults } = await visit(browser, cluster.url()));
  await page.route(/\/v1\/(cluster:overview|storages|disks|runs|events\?|containers\/\w+\?)/, async (route) => {
    const response = await route.fetch();
    await route.fulfill({ response, json: rewrite(new URL(response.url()).pathname, await response.json()) });
  });
});

afterEach(() => assert.deepEqual(faults.splice(0), []));
after(async () => {
  await page?.unrouteAll({ behavior: 'ignoreErrors' });
  await Promise.all([browser?.close(), cluster.down()]);
});

test('storages show their kind and place, and their manifests would change nothing', async () => {
  await go('storages');
  await row(/^mirrored usable mirror \/.*mirror 0/).waitFor();
  await row(/^ceph usable rbd tank 0/).waitFor();
  await row(/^san usable san \/.*lun 0/).waitFor();
  await go('storages/san');
  await row(/^node-1 1 of 2 up 0x51/).waitFor();
  await row(/^c9 not adopted 1 GiB/).waitFor();
  for (const name of ['mirrored', 'ceph', 'san']) {
    await go(`storages/${name}/manifest`);
    const [download] = await Promise.all([page.waitForEvent('download'), page.getByRole('button', { name: `Save ${name}.yaml` }).click()]);
    const file = join(cluster.folder, download.suggestedFilename());
    await download.saveAs(file);
    const { changes } = await cluster.json('apply', '-f', file, '--dry-run');
    assert.deepEqual(changes.map((/** @type {Api.PlannedChange} */ it) => it.kind), ['CHANGE_KIND_NONE'], readFileSync(file, 'utf8'));
  }
});

test('a container with one copy is an alarm, and its repair is followed without events', async () => {
  mirrors = [mirror('web'), mirror('db', syncing(0))];
  await go('');
  await page.getByRole('heading', { name: 'All containers run, but db has only one current copy, on node-1', exact: true }).waitFor();
  await page.getByRole('link', { name: 'db, running, one copy' }).waitFor();
  await page.getByRole('link', { name: 'web, running', exact: true }).waitFor();
  await card('Volumes that lack a copy').locator('progress[value="0"]').waitFor();
  await page.locator('main').getByRole('link', { name: /^db has only one/ }).click();
  await row(/^node-1 yes current/).waitFor();
  mirrors = [mirror('web'), mirror('db', syncing(42))];
  await row(/^node-2 no catching up, 42 % done/).locator('progress[value="42"]').waitFor();
});

test('lists and the storage show what lacks a copy first, and a fault as text', async () => {
  mirrors.push(mirror('disk data', { text: `failed: ${MARKUP}` }));
  await go('containers');
  await row(/^Select db db running, one copy/).waitFor();
  await row(/^Select web web running node/).waitFor();
  await go('storages');
  await page.locator('tbody tr:first-child', { hasText: /^mirroredusable, 2 volumes lack a copy/ }).getByRole('link').click();
  await row(/^web two copies/).waitFor();
  assert.deepEqual(await card('Copies').locator('td:first-child').allTextContents(), ['db', 'Disk data', 'web']);
  await page.setViewportSize({ width: 340, height: 700 });
  assert.ok(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), 'the page is wider than a phone');
  await page.setViewportSize({ width: 1280, height: 800 });
  await go('disks?filter=free');
  await row(/^data free, one copy/).getByRole('link', { name: 'data' }).click();
  await row(/^node-2 no failed/).getByText(MARKUP).waitFor();
  assert.equal(await page.locator('#injected').count(), 0);
});

test('the alarm ends with the repair, and the events have their tones', async () => {
  mirrors = [mirror('web'), mirror('db'), mirror('disk data')];
  await go('');
  await page.getByRole('heading', { name: 'Everything is well' }).waitFor();
  assert.equal(await card('Volumes that lack a copy').count(), 0);
  const tones = await page.locator('.timeline li').evaluateAll((items) => items.map((it) => it.className));
  assert.deepEqual(tones.reverse(), ['warn', 'bad', 'bad', 'idle', 'good']);
});

test('a move is shown on the pages of its container and of its new storage', async () => {
  runs = [{ number: '7', work: 'move of web to storage ceph on node-2', toStorage: 'ceph', container: 'web', node: 'node-2', bytes: '1024', bytesTotal: '4096' }];
  for (const path of ['containers/web', 'storages/ceph']) {
    await go(path);
    await page.getByRole('heading', { name: path.split('/')[1], level: 1 }).waitFor();
    await row(/^Move of web to storage ceph on node-2 running node-2 .*1 KiB of 4 KiB/).waitFor();
  }
});

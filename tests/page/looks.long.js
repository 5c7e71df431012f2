// Opens every view and form at the width of a phone and of a desktop, light and dark. `axe-core` must find nothing
// serious, and nothing may be wider than the window. With QUORATE_SCREENSHOTS set, that directory gets a picture of each.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { test } from 'node:test';
import axe from 'axe-core';
import { PracticeCluster, addBridge, fill, lacksSite, launch, visit } from './support.js';
/** @import { Page } from 'playwright-core' */

/** @type {[string, string, string[]?][]} The address of each view, a text that shows that it is complete, and its buttons that open a dialog. */
const VIEWS = [
  ['', 'Add a notification target', ['Add a notification target', 'Shut down', 'Acknowledge']],
  ['containers', 'with problems first', ['New container']],
  ['containers/db', 'peak', ['Resources', 'Networks', 'Health checks', 'Clone', 'Rename', 'Change storage', 'Move', 'Hold', 'Delete']],
  ['containers/db/backups', 'Browse', ['Browse', 'Restore', 'Take a snapshot', 'Settings for backups']],
  ['containers/db/logs', 'begins'], ['containers/db/console', 'Console of db'], ['containers/db/manifest', 'Show the plan'],
  ['groups', '1 group'], ['groups/shop', 'History'], ['services', '1 service'], ['services/front', 'VIPs'],
  ['templates', '2 templates', ['Add a template']], ['templates/busybox', 'Digest'], ['templates/busybox/manifest', 'creates the same'],
  ['backups', '1 backup target', ['Add a backup target']], ['backups/vault', 'No deleted container', ['Schedule', 'Remove']],
  ['nodes', '2 nodes'], ['nodes/node-1', 'Fencing', ['Drain']], ['members', '3 members'], ['members/member-1', 'If it is lost'],
  ['storages', '1 storage', ['Add a storage']], ['storages/shared', 'No deleted container'], ['disks', '1 disk'], ['disks/data', 'no members'],
  ['networks', '1 network', ['Add a network']], ['networks/lan', 'Pool'],
  ['operations', 'in progress'], ['events', 'The latest'], ['notifications', 'Latest messages'], ['accounts', 'this session', ['Add an account']],
];

/** Returns what is wrong with the page as it is, in light and in dark. @param {Page} page @param {string} name */
async function flaws(page, name) {
  const found = [];
  for (const colorScheme of /** @type {const} */ (['light', 'dark'])) {
    await page.emulateMedia({ colorScheme });
    const called = `${name} ${page.viewportSize()?.width} ${colorScheme}`;
    /** @type {axe.AxeResults} */
    const { violations } = await page.evaluate('axe.run({ resultTypes: ["violations"] })');
    found.push(...violations.filter((it) => /serious|critical/.test(it.impact ?? '')).map((it) => `${called}: ${it.id} at ${it.nodes[0].html}`));
    const overflows = () => [document.documentElement, ...document.querySelectorAll('dialog[open] .content, #verdict span')].some((it) => it.scrollWidth > it.clientWidth);
    if (await page.evaluate(overflows)) found.push(`${called}: something is too wide`);
    const path = process.env.QUORATE_SCREENSHOTS && join(process.env.QUORATE_SCREENSHOTS, `${called.replace(/\W+/g, '-')}.png`);
    if (path) await page.screenshot({ path, fullPage: !(await page.getByRole('dialog').isVisible()) });
  }
  return found;
}

test('every view and form can be read, and reached by the keyboard', { skip: lacksSite('looks of the web UI') }, async (t) => {
  const cluster = new PracticeCluster();
  addBridge('looks');
  const [browser] = await Promise.all([launch(), cluster.up('--secure', '--witness')]);
  t.after(() => Promise.all([browser.close(), cluster.down()]));
  await cluster.importSystem();
  for (const command of ['network add lan --bridge looks --subnet 10.85.0.0/24 --pool 10.85.0.10-10.85.0.50', 'group add shop',
    'container run db --template busybox --memory 64MiB --cpu 200m --network lan', 'container run web --template busybox --memory 64MiB --cpu 200m --group shop',
    'disk add data --storage shared --size 1GiB', 'service add front --address 10.85.0.2 --port 80',
    `backup target add vault ${join(cluster.folder, 'vault')}`, 'backup now', 'container snapshot db monday']) await cluster.ctl(...command.split(' '));
  await cluster.ctl('container', 'exec', 'db', '--', 'busybox', 'tail', '/dev/zero').catch(() => {});

  const { page, faults } = await visit(browser, cluster.url(), { reducedMotion: 'reduce' });
  await page.getByLabel('Token of your account').waitFor();
  await page.evaluate(axe.source);
  faults.push(...await flaws(page, 'login'));
  await page.keyboard.type(`${cluster.token}\n`);
  for (const width of [1280, 375]) {
    await page.setViewportSize({ width, height: 800 });
    for (const [path, shows, labels = []] of VIEWS) {
      await page.evaluate((hash) => (location.hash = hash), `#/${path}`);
      await page.locator(`main[data-shows="#/${path}"]`).getByText(shows).first().waitFor({ timeout: 60_000 });
      faults.push(...await flaws(page, `view ${path}`));
      for (const label of labels) {
        const [button, dialog] = [page.getByRole('button', { name: label, exact: true }).first(), page.getByRole('dialog')];
        await button.press('Enter');
        await dialog.locator('button.primary, [role=alert]').first().waitFor();
        if (label === 'Health checks') await dialog.getByRole('button', { name: 'Add a check' }).press('Enter');
        if (label === 'Browse') await dialog.getByRole('button', { name: /^root\// }).waitFor();
        if (label === 'Restore' && await dialog.getByLabel('What').count()) await fill(page, { What: 'all' });
        faults.push(...await flaws(page, `dialog ${label}`));
        if (!(await dialog.locator(':focus').count())) faults.push(`${label}: the focus is not in the dialog`);
        await page.keyboard.press('Escape');
        if (!(await button.evaluate((it) => it === document.activeElement))) faults.push(`${label}: the focus has not returned`);
      }
    }
  }
  assert.ok(!faults.length, faults.join('\n'));
});

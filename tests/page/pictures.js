// Takes the pictures in docs/pictures/ of a practice cluster with the containers of the demonstration. Needs root, crun, busybox and criu.

import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { PracticeCluster, ROOT, launch, visit } from './support.js';

const cluster = new PracticeCluster();
const browser = await launch();
try {
  await cluster.up('--profile', 'default');
  const manifest = readFileSync(join(ROOT, 'ctl/src/commands/dev/demo/manifest.toml'), 'utf8');
  const { page } = await visit(browser, cluster.url(), { viewport: { width: 1280, height: 800 }, reducedMotion: 'reduce' });
  const take = (/** @type {string} */ name) => page.screenshot({ path: join(ROOT, 'docs/pictures', `${name}.png`) });
  const go = (/** @type {string} */ path) => page.evaluate((hash) => (location.hash = hash), `#/${path}`);
  await page.getByRole('button', { name: 'Add a network' }).waitFor();
  await take('setup');

  await page.getByRole('button', { name: 'Hide these steps' }).click();
  await cluster.importSystem();
  for (const [, name, mib] of manifest.matchAll(/name = "(.*)"[^]*?memory_mib = (\d+)/g)) await cluster.runSystem(name, `${mib}MiB`);
  // The graphs need something to show.
  for (let round = 0; round < 8; round++) await cluster.ctl('exec', 'db-1', 'sh', '-c', `busybox timeout ${round % 3 * 4 + 2} busybox yes >/dev/null; sleep 9`);
  await page.getByText(/^Enough failover capacity/).waitFor();
  await take('overview');

  const node = (await cluster.json('container', 'show', 'db-1')).container.assignment.node;
  await go(`nodes/${node}`);
  await page.locator('canvas').first().waitFor();
  await page.getByRole('button', { name: 'Drain' }).click();
  await page.getByText('Free capacity afterwards').waitFor();
  await take('drain');

  await go('');
  await page.emulateMedia({ colorScheme: 'dark' });
  await cluster.ctl('dev', 'kill', node);
  await page.getByRole('heading', { name: `from ${node}` }).waitFor();
  await take('failover');

  await page.getByRole('heading', { name: 'All containers run' }).waitFor();
  await page.emulateMedia({ colorScheme: 'light' });
  await go('containers/db-1');
  await page.getByText('ruled out').waitFor();
  await page.locator('canvas').first().waitFor();
  await take('why');
} finally {
  await Promise.all([browser.close(), cluster.down()]);
}

// A cluster without encryption has no login. Its page works, and no other site can use it through the browser.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createServer } from 'node:http';
import { test } from 'node:test';
import { PracticeCluster, launch, visit } from './support.js';

test('only the page of a plain cluster drives it', async (t) => {
  const cluster = new PracticeCluster();
  const site = createServer((_, answer) => answer.end('another site')).listen(0, '127.0.0.1');
  // Browsers send other headers to these names than to localhost.
  const [browser] = await Promise.all([launch(['--host-resolver-rules=MAP *.test 127.0.0.1']), cluster.up('--witness'), once(site, 'listening')]);
  t.after(() => Promise.all([browser.close(), cluster.down(), site.close()]));
  const [sitePort, memberPort] = [Object(site.address()).port, new URL(cluster.url()).port];

  const own = await visit(browser, cluster.url());
  await own.page.getByRole('heading', { name: 'Everything is well' }).waitFor();
  assert.deepEqual(own.faults, []);

  for (const [from, to] of [['127.0.0.1', '127.0.0.1'], ['other.test', 'member.test']]) {
    const { page } = await visit(browser, `http://${from}:${sitePort}/v1/`);
    const url = `http://${to}:${memberPort}/v1/nodes/node-1:cordon`;
    const [answer] = await Promise.all([page.waitForResponse(url), page.evaluate((target) => fetch(target, { method: 'POST', mode: 'no-cors' }).catch(() => {}), url)]);
    assert.equal(answer.status(), 403, `from ${from}`);
  }
  assert.equal((await cluster.json('node', 'show', 'node-1')).node.intent, 'NODE_INTENT_SCHEDULABLE');

  // A site that points its own name at the member gets the page, but no data.
  const { page } = await visit(browser, `http://other.test:${memberPort}/`);
  await page.getByText('"other.test" is not a host name of this member').waitFor();
});

// Logins at two providers of different makers, through a change of their keys and of the cluster's leader.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { test } from 'node:test';
import { GLEWLWYD, Glewlwyd, NpmProvider } from './providers.js';
import { PracticeCluster, eventually, launch, notRun, visit } from './support.js';

const lacksGlewlwyd = !existsSync(GLEWLWYD) && notRun('logins at Glewlwyd', 'it needs `tests/setup --long`');

for (const [Provider, skip] of /** @type {const} */ ([[NpmProvider, false], [Glewlwyd, lacksGlewlwyd]])) {
  test(`logins at ${Provider.name} survive new keys, a new leader and a cold start`, { skip }, async (context) => {
    const [cluster, browser] = [new PracticeCluster(), await launch()];
    const provider = new Provider(cluster);
    context.after(() => Promise.all([browser.close(), provider.stop()]).then(() => cluster.down()));
    await cluster.up('--secure');
    await provider.start('RS256');
    await provider.register();
    await cluster.ctl('oidc', 'map', '--group', 'Cluster Admins', '--role', 'admin');
    await cluster.ctl('oidc', 'map', '--group', 'staff', '--role', 'viewer');

    /** @param {string} user @param {() => Promise<unknown>} [meanwhile] Happens while the person is at the provider. */
    async function logIn(user, meanwhile) {
      const { page } = await visit(browser, cluster.url());
      await page.getByRole('button', { name: 'Log in with localhost' }).click();
      await page.waitForURL((url) => url.hostname === 'localhost');
      await meanwhile?.();
      await provider.signIn(page, user);
      const outcome = page.locator('#account span, .login [role=alert]');
      return { page, outcome: await outcome.getAttribute('title') ?? await outcome.innerText() };
    }

    if (provider instanceof NpmProvider) {
      provider.falsify = () => new Promise(() => {});
      await assert.rejects(cluster.ctl('oidc', 'set'), /the OIDC provider cannot be used.*timed out/);
      provider.falsify = undefined;
    }

    const first = await logIn('ada');
    assert.equal(first.outcome, 'admin');
    assert.match((await logIn('eve')).outcome, /has no role in this cluster/);

    for (const algorithm of /** @type {const} */ (['RS256', 'ES256'])) {
      await provider.stop();
      await provider.start(algorithm);
      assert.equal((await logIn('bob')).outcome, 'viewer', algorithm);
    }

    // The browser talks to the third member.
    await cluster.ctl('cluster', 'transfer-leader', 'member-1');
    const leader = async () => (await cluster.json('cluster', 'status')).leader;
    const before = await leader();
    const duringElection = await logIn('ada', () => cluster.ctl('dev', 'kill', 'node-1', '--service', 'member'));
    assert.equal(duringElection.outcome, 'admin');
    assert.notEqual(await leader(), before);

    const machines = (await cluster.json('dev', 'status')).machines.map((/** @type {{name: string}} */ it) => it.name);
    const afterColdStart = await logIn('bob', async () => {
      for (const verb of ['kill', 'power-on']) for (const machine of machines) await cluster.ctl('dev', verb, machine);
      await eventually(() => cluster.ctlWith({ QUORATE_TOKEN: cluster.token }, '--server', cluster.servers[2], 'oidc', 'show'));
    });
    assert.equal(afterColdStart.outcome, 'viewer');
    await first.page.reload();
    await first.page.locator('#account').getByText('ada-example-org').waitFor();
  });
}

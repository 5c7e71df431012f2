// Logins by OIDC with a real provider. For the refusals, its answers are falsified on their way out.

import assert from 'node:assert/strict';
import { createHmac, sign } from 'node:crypto';
import { after, before, beforeEach, test } from 'node:test';
import { NpmProvider, PEOPLE, certify, newKey } from './providers.js';
import { PracticeCluster, confirm, eventually, launch, stopAtFirstFailure, submit, visit } from './support.js';
/** @import { Browser, Page } from 'playwright-core' */

const cluster = new PracticeCluster();
const provider = new NpmProvider(cluster);
/** @type {Browser} */
let browser;
/** @type {Page} The tab of Ada, who stays logged in at the provider. */
let page;

/** @param {string | RegExp} name */
const press = (name, on = page) => on.getByRole('button', { name }).click();
const begin = (on = page) => press('Log in with localhost', on);
/** @param {string} account */
const isLoggedIn = (account, on = page) => on.locator('#account').getByText(account, { exact: true }).waitFor();
/** @param {string | RegExp} text */
const isRefused = (text, on = page) => on.locator('.login').getByRole('alert').getByText(text).first().waitFor();
/** @returns {Promise<Api.Account[]>} */
const people = async () => (await cluster.json('account', 'list')).accounts.filter((/** @type {Api.Account} */ it) => it.person);
/** Runs `quoratectl` with the login that is kept in its home. @param {string[]} words */
const asPerson = (...words) => cluster.ctlWith({}, ...words);

/** @param {string} user */
async function logIn(user, view = '') {
  const tab = (await visit(browser, cluster.url() + view)).page;
  await begin(tab);
  await provider.signIn(tab, user);
  return tab;
}

async function logInAtCommandLine(on = page) {
  await press('CLI token', on);
  await confirm(on);
  const answer = await asPerson('login', await on.locator('.secret').innerText());
  await press('Close', on);
  return answer;
}

/** Makes the provider sign other claims. @param {object} claims @param {object} header */
function forge(claims, header = {}, signature = (/** @type {string} */ text) => sign('sha256', Buffer.from(text), Object(provider.key))) {
  const changed = (/** @type {string} */ part, /** @type {object} */ change) =>
    Buffer.from(JSON.stringify({ ...JSON.parse(Buffer.from(part, 'base64url').toString()), ...change })).toString('base64url');
  provider.falsify = (path, answer) => {
    if (path !== '/token') return;
    const [head, body] = answer.id_token.split('.');
    const text = `${changed(head, header)}.${changed(body, claims)}`;
    return { ...answer, id_token: `${text}.${signature(text).toString('base64url')}` };
  };
}

/** Changes one answer of the provider. @param {string} path @param {object} change */
const falsify = (path, change) => void (provider.falsify = (asked, answer) => (asked.endsWith(path) ? { ...answer, ...change } : undefined));

before(async () => {
  [browser] = await Promise.all([launch(), cluster.up('--secure').then(() => provider.start('RS256'))]);
  await provider.register();
  await cluster.ctl('oidc', 'map', '--group', 'Cluster Admins', '--role', 'admin');
  await cluster.ctl('oidc', 'map', '--group', 'staff', '--role', 'viewer');
});

beforeEach(() => void (provider.falsify = undefined));
stopAtFirstFailure(() => page);
after(() => Promise.all([browser?.close(), provider.stop(), cluster.down()]));

test('a person gets the highest role of their groups, returns to their view, and is named in events', async () => {
  page = await logIn('ada', '#/accounts');
  await page.getByText('Ada@example.org logs in by OIDC').waitFor();
  assert.equal(page.url(), `${cluster.url()}#/accounts`);
  assert.match(await logInAtCommandLine(), /logged in as ada-example-org, admin/);
  await asPerson('node', 'cordon', 'node-3');
  const events = await cluster.ctl('events');
  assert.match(events, /Ada@example.org \(subject ada\) logged in as ada-example-org, admin/);
  assert.match(events, /node-3.*cordon.*ada-example-org/);
  assert.ok(!(await cluster.ctl('-o', 'json', 'oidc', 'show') + events).includes(provider.secret));
});

test('a person gets no token that outlasts the login', async () => {
  await assert.rejects(cluster.ctl('account', 'token', 'ada-example-org', '--expires', '1h'), /only tokens that end with a login/);
  await press('Log out');
  await page.locator('.login').waitFor();
  await eventually(() => assert.rejects(asPerson('whoami'), /this token was removed/));
});

test('an answer that does not belong to this login, client and provider is refused', async () => {
  const [now, stranger] = [Math.round(Date.now() / 1000), newKey('RS256')];
  /** @type {[() => void, RegExp][]} */
  const faults = [
    [() => forge({ iss: 'https://other.example' }), /ID token comes from another provider/],
    [() => forge({ aud: 'other' }), /aud is wrong/],
    [() => forge({ azp: 'other' }), /azp is wrong/],
    [() => forge({ nonce: 'other' }), /nonce is wrong/],
    [() => forge({ aud: ['quorate', 'other'] }), /azp is wrong/],
    [() => forge({ nonce: undefined }), /nonce is wrong/],
    [() => forge({ exp: now - 120 }), /has expired/],
    [() => forge({ exp: undefined }), /required claim: exp/],
    [() => forge({}, {}, (text) => sign('sha256', Buffer.from(text), stranger)), /No key of the provider fits/],
    [() => forge({}, { alg: 'HS256' }, (text) => createHmac('sha256', provider.secret).update(text).digest()), /signed with HS256/],
    [() => forge({}, { alg: 'none' }, () => Buffer.alloc(0)), /cannot be used.*none/],
    [() => falsify('/me', { sub: 'bob' }), /describes another person/],
    [() => void (provider.falsify = async (path) => void (path === '/me' && await cluster.ctl('cluster', 'transfer-leader'))), /leader has changed during the login/],
    [() => falsify('configuration', { issuer: 'https://other.example' }), /names another issuer/],
    [() => falsify('configuration', { token_endpoint: `http://localhost:${provider.port}/token` }), /scheme is not allowed/],
    [() => falsify('configuration', { authorization_endpoint: 'javascript:1' }), /not an address with https/],
  ];
  for (const [cause, refusal] of faults) {
    cause();
    await begin();
    await isRefused(refusal);
  }
  assert.deepEqual((await people())[0].tokens, []);

  // The forged tokens were good apart from their faults.
  forge({ aud: ['quorate', 'other'], azp: 'quorate' });
  await begin();
  await isLoggedIn('ada-example-org');
  assert.deepEqual(Object.keys(provider.tokenRequest).sort(), ['code', 'code_verifier', 'grant_type', 'redirect_uri']);
});

test('a provider whose `userinfo` fails is enough only if its ID token has the groups', async () => {
  await press('Log out');
  for (const claims of [{}, { groups: ['Cluster Admins'], preferred_username: 'Ada@example.org' }]) {
    forge(claims);
    const forged = provider.falsify;
    provider.falsify = (path, answer) => (path === '/me' ? 'not JSON' : forged?.(path, answer));
    await begin();
    await (claims.groups ? isLoggedIn('ada-example-org') : isRefused(/the answer of .*\/me is wrong/));
  }
});

test('a code counts once, and only with its own state, verifier and issuer', async () => {
  const post = (/** @type {string} */ verb, /** @type {object} */ data) => eventually(async () => {
    const answer = await page.request.post(`${cluster.url()}v1/access:${verb}OidcLogin`, { data });
    assert.notEqual(answer.status(), 429);
    return answer.json();
  });
  const returned = async () => {
    const { url, verifier } = await post('begin', {});
    const { code, state } = Object.fromEntries(new URL((await page.request.get(url)).url()).searchParams);
    return { verifier, code, state };
  };
  const [own, other] = [await returned(), await returned()];
  assert.match((await post('finish', { ...own, state: other.state })).detail, /`state` is wrong/);
  assert.match((await post('finish', { ...own, issuer: 'https://other.example' })).detail, /`iss` is wrong/);
  assert.match((await post('finish', { ...own, code: other.code })).detail, /invalid_grant/);
  assert.equal((await post('finish', { ...own, code: 'c'.repeat(9000) })).reason, 'body-too-large');
  assert.ok((await post('finish', own)).revision);
  assert.match((await post('finish', own)).detail, /invalid_grant/);
});

test('without a mapping there is no access, and an address counts only if it is verified', async () => {
  await cluster.ctl('account', 'create', 'eve-example-org', '--role', 'admin');
  await cluster.ctl('oidc', 'map', '--email', 'EVE@example.org', '--role', 'metrics');
  falsify('/me', { email_verified: false });
  const eve = await logIn('eve');
  await isRefused(/has no role in this cluster.*subject eve/, eve);

  provider.falsify = undefined;
  await begin(eve);
  await isRefused('eve-example-org-2 has the role metrics', eve);
  assert.match(await logInAtCommandLine(eve), /eve-example-org-2, metrics/);
  await cluster.ctl('oidc', 'map', '--subject', 'eve', '--role', 'operator');
  await eventually(async () => assert.match(await asPerson('whoami'), /operator/));
});

test('an admin ends the logins of a person at once, and so does a login without a mapping', async () => {
  const bob = await logIn('bob');
  await logInAtCommandLine(bob);
  await page.reload();
  await page.locator('.card', { hasText: 'bob@example.org' }).getByRole('button', { name: 'End the logins' }).click();
  await submit(page);
  await isRefused('Your session has ended', bob);
  await assert.rejects(asPerson('whoami'), /this token was removed/);

  await begin(bob);
  await isLoggedIn('bob-example-org', bob);
  PEOPLE.bob.groups = [];
  await isRefused('has no role in this cluster', await logIn('bob'));
  await isRefused('Your session has ended', bob);
});

test('settings with which nobody could log in replace none', async () => {
  const before = await cluster.ctl('oidc', 'show');
  const set = (/** @type {string[]} */ ...flags) => cluster.ctl('oidc', 'set', '--client-id', 'quorate', '--redirect-url', cluster.url(), ...flags);
  await assert.rejects(set('--issuer', `http://localhost:${provider.port}`), /must be an address with https/);
  await assert.rejects(set('--ca-cert', certify(cluster.folder).ca), /invalid peer certificate/);
  await assert.rejects(set('--ca-cert', provider.files.key), /has no certificate/);
  await assert.rejects(set('--issuer', `${provider.issuer}/staff`, '--ca-cert', provider.files.ca), /404/);
  assert.equal(await cluster.ctl('oidc', 'show'), before);
});

test('while the provider is down, sessions, tokens and changes of the mappings work', async () => {
  await provider.stop();
  await page.reload();
  await isLoggedIn('ada-example-org');
  await cluster.ctl('oidc', 'unmap', '--subject', 'eve');
  await cluster.ctlWith({ QUORATE_SOCKET: `${cluster.dir}/machine-1/api.sock` }, 'account', 'token', 'tester');
  await press('Log out');
  await begin();
  await isRefused('The OIDC provider cannot be used');
  await page.getByLabel('token of a local account').fill(cluster.token);
  await page.keyboard.press('Enter');
  await isLoggedIn('tester');
  await cluster.ctl('oidc', 'off');
  assert.deepEqual(await people(), []);
});

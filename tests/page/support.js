// Starts a practice cluster and Chromium, for the tests, the measurement and the screenshots.

import { execFile, execFileSync, spawnSync } from 'node:child_process';
import { appendFileSync, copyFileSync, existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { delimiter, join } from 'node:path';
import { afterEach, beforeEach } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';
import { chromium } from 'playwright-core';
/** @import { Browser, BrowserContextOptions, Page } from 'playwright-core' */

export const ROOT = fileURLToPath(new URL('../..', import.meta.url));
export const CTL = join(process.env.QUORATE_BIN_DIR ?? join(ROOT, 'target/debug'), 'quoratectl');

/** @param {string} program */
export const onPath = (program) => (process.env.PATH ?? '').split(delimiter).map((folder) => join(folder, program)).find(existsSync);

/** Whether containers can have a root and an init of their own on this machine. */
export const runsSystems = process.getuid?.() === 0 && Boolean(onPath('crun') && onPath('busybox'));

/** Whether containers can also have backups. */
export const savesSystems = runsSystems && /^restic (?!0\.1[0-6]\.)/.test(spawnSync('restic', ['version'], { encoding: 'utf8' }).stdout ?? '');

/** Returns false, or why a test with backups and a bridge cannot run. @param {string} what */
export const lacksSite = (what) => !(savesSystems && process.env.QUORATE_OWN_NETWORK)
  && notRun(what, 'it needs root, crun, busybox, restic 0.17 and the network namespace of tests/page/run');

/** Adds a bridge with an uplink to the tests' network namespace. @param {string} name */
export function addBridge(name) {
  const commands = [`add ${name} type bridge`, `add ${name}-up type veth peer name ${name}-far`, `set ${name}-up master ${name} up`, `set ${name}-far up`, `set ${name} up`];
  for (const command of commands) execFileSync('ip', ['link', ...command.split(' ')]);
}

/** For tests that build on one another: prints what the page shows after a failure, and fails the later tests at once.
 * @param {() => Page} page */
export function stopAtFirstFailure(page) {
  let hasFailed = false;
  beforeEach(() => {
    if (hasFailed) throw new Error('an earlier test has failed');
  });
  afterEach(async (test) => {
    if (hasFailed || !Object(test).error) return;
    hasFailed = true;
    console.log(`The page shows: ${(await page().locator('body').innerText()).replace(/\s+/g, ' ')}`);
  });
}

/** Fills fields of the open dialog by their labels. A text chooses in a list, and a boolean sets a checkbox.
 * @param {Page} page @param {Record<string, string | boolean>} values */
export async function fill(page, values) {
  for (const [label, value] of Object.entries(values)) {
    const field = page.getByRole('dialog').getByLabel(label, { exact: true }).last();
    if (typeof value === 'boolean') await field.setChecked(value);
    else if (await field.evaluate((it) => it.tagName === 'SELECT')) await field.selectOption(value);
    else await field.fill(value);
  }
}

/** Confirms the open dialog, whose button has its title. @param {Page} page */
export const confirm = (page) => page.getByRole('dialog').locator('button.primary').click();

/** Fills the open dialog, confirms it, and waits until it has closed. @param {Page} page @param {Record<string, string | boolean>} values */
export async function submit(page, values = {}) {
  await fill(page, values);
  await confirm(page);
  await page.getByRole('dialog').waitFor({ state: 'hidden' });
}

/** Fills the open dialog and confirms it, and expects a refusal at the first of these fields, which gets the focus.
 * @param {Page} page @param {Record<string, string | boolean>} values @param {RegExp} expected */
export async function refused(page, values, expected) {
  await fill(page, values);
  await confirm(page);
  const field = page.locator('.field:has([aria-invalid=true]:focus)', { has: page.getByLabel(Object.keys(values)[0], { exact: true }) });
  await field.getByRole('alert').getByText(expected).waitFor();
}

/** Repeats `attempt` until it succeeds, for at most a minute. @template T @param {() => Promise<T>} attempt @returns {Promise<T>} */
export const eventually = (attempt, end = Date.now() + 60_000) =>
  attempt().catch((error) => (Date.now() < end ? sleep(200).then(() => eventually(attempt, end)) : Promise.reject(error)));

/** @returns {Promise<number>} */
export const freePort = () => new Promise((resolve) => {
  const server = createServer().listen(0, '127.0.0.1', () => {
    const { port } = Object(server.address());
    server.close(() => resolve(port));
  });
});

/** Reports a test that cannot run on this machine. @param {string} what @param {string} why */
export function notRun(what, why) {
  if (process.env.QUORATE_NOT_RUN) appendFileSync(process.env.QUORATE_NOT_RUN, `NOT RUN: ${what}: ${why}\n`);
  return why;
}

/** @param {string[]} [more] Further flags. @param {NodeJS.ProcessEnv} [env] */
export function launch(more = [], env = process.env) {
  const args = ['--disable-gpu', '--disable-quic', '--no-first-run', '--disable-background-networking', '--disable-component-update', '--disable-sync', '--no-proxy-server'];
  const executablePath = env.QUORATE_CHROMIUM ?? onPath('chromium') ?? onPath('chromium-browser');
  // Chromium has no sandbox for root.
  return chromium.launch({ executablePath, env, args: [...args, ...more], chromiumSandbox: process.getuid?.() !== 0 });
}

/**
 * Opens a tab with a profile of its own. `faults` collects script errors, violations of the content security policy, and
 * requests that leave the member. With QUORATE_PAGE_FROM_DISK set, the page's files come from the checkout, without a build.
 * @param {Browser} browser @param {string} url @param {BrowserContextOptions} [options]
 */
export async function visit(browser, url, options = {}) {
  const context = await browser.newContext({ ignoreHTTPSErrors: true, viewport: { width: 1280, height: 800 }, locale: 'en-GB', ...options });
  context.setDefaultTimeout(30_000);
  const { origin, hostname } = new URL(url);
  // Under another host name, Chromium does not let an intercepted document call a loopback address.
  if (process.env.QUORATE_PAGE_FROM_DISK && hostname === '127.0.0.1') {
    await context.route((asked) => asked.origin === origin && !asked.pathname.startsWith('/v1/'), async (route) => {
      const path = join(ROOT, 'controlplane/page', new URL(route.request().url()).pathname.split('/page/')[1] ?? 'index.html');
      const policy = (await route.fetch({ url: origin })).headers()['content-security-policy'];
      await route.fulfill({ path, headers: { 'content-security-policy': policy } });
    });
  }
  const page = await context.newPage();
  /** @type {string[]} */
  const faults = [];
  page.on('pageerror', (error) => faults.push(error.stack ?? error.message));
  page.on('console', (message) => /Content.Security|Trusted/i.test(message.text()) && faults.push(message.text()));
  page.on('request', (request) => new URL(request.url()).origin !== origin && faults.push(`request to ${request.url()}`));
  await page.goto(url);
  return { page, faults };
}

export class PracticeCluster {
  folder = mkdtempSync(join(tmpdir(), 'quorate-page-'));
  dir = join(this.folder, 'cluster');
  /** @type {string[]} Addresses of the members. The third one is on a machine without a node. */
  servers = [];
  token = '';

  /** @param {string[]} flags Flags of `dev up`. */
  async up(...flags) {
    // A browser leaves little of a small machine for heartbeats.
    const profile = flags.includes('--profile') ? [] : ['--profile', 'relaxed'];
    this.servers = (await this.json('dev', 'up', ...profile, ...flags)).servers;
    this.token = JSON.parse(readFileSync(join(this.dir, 'dev.json'), 'utf8')).token ?? '';
    // The first token names only the first member.
    if (this.token) this.token = (await this.json('account', 'create', 'tester', '--role', 'admin')).token;
  }

  async down() {
    await this.ctl('dev', 'down').finally(() => rmSync(this.folder, { recursive: true, force: true }));
  }

  url(member = 2) {
    return `${this.token ? 'https' : 'http'}://${this.servers[member]}/`;
  }

  /** Runs `quoratectl` as administrator, and returns its output. @param {string[]} words */
  ctl(...words) {
    return this.ctlWith(this.token ? { QUORATE_TOKEN: this.token } : { QUORATE_SERVERS: this.servers.join(',') || undefined }, ...words);
  }

  /** @param {NodeJS.ProcessEnv} access @param {string[]} words */
  async ctlWith(access, ...words) {
    const env = { ...process.env, HOME: this.folder, QUORATE_DEV_DIR: this.dir, ...access };
    return (await promisify(execFile)(CTL, words, { env })).stdout;
  }

  /** @param {string[]} words */
  async json(...words) {
    return JSON.parse(await this.ctl('-o', 'json', ...words));
  }

  /** Runs a container that does little. @param {string} name @param {string[]} flags */
  async run(name, ...flags) {
    const { templates } = await this.json('template', 'list');
    const template = templates.find((/** @type {Api.Template} */ it) => it.name !== 'busybox').name;
    await this.ctl('container', 'run', name, '--template', template, '--cpu', '100m', '--stop-grace', '100ms', ...flags, '--', CTL, 'dev', 'recorder', '--every-ms', '1000');
  }

  /** Returns a directory with a system: an init, with a shell on its console. */
  systemTree() {
    const tree = join(this.dir, 'busybox');
    for (const folder of ['bin', 'sbin', 'etc', 'root', 'tmp']) mkdirSync(join(tree, folder), { recursive: true });
    copyFileSync(onPath('busybox') ?? '', join(tree, 'bin/busybox'));
    for (const path of ['sbin/init', ...'sh ash echo cat ls stty top vi sleep'.split(' ').map((it) => `bin/${it}`)]) symlinkSync('/bin/busybox', join(tree, path));
    writeFileSync(join(tree, 'etc/inittab'), '::sysinit:/bin/echo begins\n::respawn:-/bin/sh\n');
    return tree;
  }

  /** Imports the template `busybox`. */
  async importSystem() {
    await this.ctl('template', 'import', 'busybox', '--from', this.systemTree());
  }

  /** @param {string} name */
  async runSystem(name, memory = '64MiB') {
    await this.ctl('container', 'run', name, '--template', 'busybox', '--memory', memory, '--cpu', '500m', '--stop-grace', '5s');
  }
}

// The manual's recipe for one name: BIND holds the members' addresses, certbot gets each member a certificate from
// Pebble, the test CA of Let's Encrypt, and Chromium trusts only that CA.

import assert from 'node:assert/strict';
import { execFile, spawn } from 'node:child_process';
import { X509Certificate, randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { dirname, join } from 'node:path';
import { after, before, test } from 'node:test';
import { connect } from 'node:tls';
import { promisify } from 'node:util';
import { certify } from './providers.js';
import { CTL, ROOT, eventually, launch, notRun, onPath, visit } from './support.js';
/** @import { ChildProcess } from 'node:child_process' */

const NAME = 'cluster.example.org';
const MEMBERS = { m1: '127.0.0.11', m2: '127.0.0.12', m3: '127.0.0.13' };
const skip = !(process.env.QUORATE_OWN_NETWORK && ['named', 'pebble', 'certbot', 'certutil', 'iptables'].every(onPath))
  && notRun('one name for the cluster', 'it needs root, `tests/setup --long` and the network namespace of tests/page/run');

const folder = mkdtempSync(join(tmpdir(), 'quorate-name-'));
const at = (/** @type {string[]} */ ...names) => join(folder, ...names);
/** @type {Record<string, ChildProcess>} */
const servers = {};
/** @type {NodeJS.ProcessEnv} */
const env = { ...process.env, HOME: folder, PATH: `${at('bin')}:${process.env.PATH}`, PEBBLE_VA_NOSLEEP: '1', PEBBLE_WFE_NONCEREJECT: '0' };
let token = '';

/** @param {string} program @param {string[]} words @param {NodeJS.ProcessEnv} [more] */
const run = async (program, words, more) => (await promisify(execFile)(program, words, { env: { ...env, ...more } })).stdout;
/** @param {string} name @param {string} program @param {string[]} words @param {NodeJS.ProcessEnv} [more] */
const serve = (name, program, words, more) => void (servers[name] = spawn(program, words, { env: { ...env, ...more }, stdio: 'ignore' }));
/** @param {string} member @param {string[]} words */
const asRoot = async (member, ...words) => JSON.parse(await run(CTL, ['-o', 'json', ...words], { QUORATE_SOCKET: at(member, 'api.sock') }));
/** @param {string} member @param {string} file */
const issued = (member, file) => at(member, 'live/quorate', file);

/** @param {string} member @param {string[]} words */
const certbot = (member, words) => run('certbot', [...words, '--non-interactive', '--agree-tos', '--register-unsafely-without-email', '--server', 'https://localhost:14000/dir',
  '--dns-rfc2136-propagation-seconds', '0', ...['config', 'work', 'logs'].flatMap((it) => [`--${it}-dir`, at(member)])], { MAINPID: String(servers[member]?.pid ?? '') });

/** Returns the serial number of the certificate that a member shows for the name, if the CA has signed it. @param {string} host */
async function shownSerial(host) {
  const socket = connect({ host, port: 7440, servername: NAME, ca: readFileSync(at('root.pem')) });
  await once(socket, 'secureConnect');
  const { serialNumber } = socket.getPeerCertificate();
  socket.destroy();
  return serialNumber;
}

async function startDnsAndCa() {
  const secret = randomBytes(32).toString('base64');
  const records = Object.entries(MEMBERS).flatMap(([member, address]) => [`cluster A ${address}`, `${member} A ${address}`]);
  writeFileSync(at('zone'), ['$TTL 60', '@ SOA m1 root 1 60 60 60 1', '@ NS m1', ...records, ''].join('\n'));
  writeFileSync(at('named.conf'), `options { directory "${folder}"; listen-on { 127.0.0.1; }; recursion no; pid-file none; session-keyfile none; }; controls { };
    key certbot { algorithm hmac-sha512; secret "${secret}"; };
    zone example.org { type primary; file "zone"; update-policy { grant certbot zonesub TXT; }; };`);
  const login = { server: '127.0.0.1', name: 'certbot', secret, algorithm: 'HMAC-SHA512' };
  writeFileSync(at('dns.ini'), Object.entries(login).map(([key, value]) => `dns_rfc2136_${key} = ${value}\n`).join(''), { mode: 0o600 });
  serve('named', 'named', ['-g', '-c', at('named.conf')]);

  const { ca, cert, key } = certify(folder);
  env.REQUESTS_CA_BUNDLE = ca;
  writeFileSync(at('pebble.json'), JSON.stringify({ pebble: { listenAddress: '127.0.0.1:14000', managementListenAddress: '127.0.0.1:15000', certificate: cert, privateKey: key } }));
  serve('pebble', 'pebble', ['-config', at('pebble.json'), '-dnsserver', '127.0.0.1:53']);
  await eventually(() => run('curl', ['--fail', '--cacert', ca, '--output', at('root.pem'), 'https://localhost:15000/roots/0']));
}

/** Returns a browser that asks our DNS server and trusts our CA. */
async function trustingBrowser() {
  mkdirSync(at('.pki/nssdb'), { recursive: true });
  await run('certutil', ['-d', `sql:${at('.pki/nssdb')}`, '-N', '--empty-password']);
  await run('certutil', ['-d', `sql:${at('.pki/nssdb')}`, '-A', '-t', 'C,,', '-n', 'pebble', '-i', at('root.pem')]);
  writeFileSync(at('resolv.conf'), 'nameserver 127.0.0.1\n');
  const script = `#!/bin/sh\nexec unshare --mount sh -ec 'mount --bind ~/resolv.conf /etc/resolv.conf; exec "$@"' sh "${onPath('chromium')}" "$@"\n`;
  writeFileSync(at('bin/browser'), script, { mode: 0o755 });
  return launch([], { ...env, QUORATE_CHROMIUM: at('bin/browser') });
}

before(async () => {
  if (skip) return;
  await startDnsAndCa();
  // In place of systemd, this script runs the unit's own command for a reload.
  const reload = /^ExecReload=(.*)$/m.exec(readFileSync(join(ROOT, 'deploy/systemd/quorated.service'), 'utf8'))?.[1];
  mkdirSync(at('bin'));
  writeFileSync(at('bin/systemctl'), `#!/bin/sh\n[ "$*" != 'reload quorated' ] || [ -z "$MAINPID" ] || ${reload}\n`, { mode: 0o755 });

  const recipe = /^sudo certbot ((?:.*\\\n)*.*)/m.exec(readFileSync(join(ROOT, 'docs/operate/logins.md'), 'utf8'))?.[1] ?? '';
  for (const [member, address] of Object.entries(MEMBERS)) {
    const words = recipe.replace('/etc/letsencrypt', folder).replace('node-1', member).match(/'[^']*'|[^\s\\]+/g) ?? [];
    await certbot(member, words.map((word) => word.replaceAll("'", '')));
    serve(member, join(dirname(CTL), 'quorated'), ['run', '--secure', '--name', member, '--data-dir', at(member, 'data'), '--socket', at(member, 'api.sock'),
      '--listen', `${address}:7440`, '--peer-listen', `${address}:7441`], { QUORATE_TLS_CERT: issued(member, 'fullchain.pem'), QUORATE_TLS_KEY: issued(member, 'privkey.pem') });
    const joining = member === 'm1' ? ['cluster', 'init', '--profile', 'relaxed'] : ['join', (await asRoot('m1', 'cluster', 'join-token', '--members', '1')).token];
    await eventually(() => asRoot(member, ...joining, '--only', 'member', '--as', member));
  }
  await eventually(async () => assert.equal((await asRoot('m1', 'cluster', 'status')).members.filter((/** @type {Api.Member} */ it) => it.role === 'MEMBER_ROLE_VOTER').length, 3));
  token = (await asRoot('m1', 'account', 'create', 'ada', '--role', 'admin')).token;
});

after(async () => {
  await Promise.all(Object.values(servers).map((server) => server.kill('SIGKILL') && once(server, 'exit')));
  rmSync(folder, { recursive: true, force: true });
});

test('a renewed certificate is shown without a restart', { skip }, async () => {
  for (const [member, address] of Object.entries(MEMBERS)) {
    const before = await shownSerial(address);
    await certbot(member, ['renew', '--force-renewal', '--no-random-sleep-on-renew']);
    const { serialNumber } = new X509Certificate(readFileSync(issued(member, 'cert.pem')));
    assert.notEqual(serialNumber, before);
    await eventually(async () => assert.equal(await shownSerial(address), serialNumber));
  }
  // `quoratectl` goes on trusting only the cluster's own CA.
  assert.match(await run(CTL, ['whoami'], { QUORATE_TOKEN: token }), /ada, admin/);
});

test('a browser trusts the name, and stays logged in when its member loses power', { skip }, async (context) => {
  const browser = await trustingBrowser();
  context.after(() => browser.close());
  const { page } = await visit(browser, `https://${NAME}:7440/`, { ignoreHTTPSErrors: false });
  const addressOfNext = async () => (await (await page.waitForResponse((it) => it.url().includes('/v1/cluster:overview') && it.ok(), { timeout: 90_000 })).serverAddr())?.ipAddress;
  await page.getByLabel('Token of your account').fill(token);
  const [lost] = await Promise.all([addressOfNext(), page.keyboard.press('Enter')]);

  await run('iptables', ['-A', 'INPUT', '-d', String(lost), '-j', 'DROP']);
  await run('iptables', ['-A', 'INPUT', '-s', String(lost), '-j', 'DROP']);
  servers[Object.entries(MEMBERS).find(([, address]) => address === lost)?.[0] ?? ''].kill('SIGKILL');
  const began = Date.now();
  while (await addressOfNext() === lost);
  context.diagnostic(`another member answered after ${Math.round((Date.now() - began) / 1000)} s`);
  await page.locator('body:not(.outdated) #account').getByText('ada').waitFor();
});

// Two real OIDC providers on loopback, behind one interface: `oidc-provider` in this process, and Debian's Glewlwyd.

import { execFileSync, spawn } from 'node:child_process';
import { generateKeyPairSync, randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { cpSync, existsSync, mkdtempSync, readFileSync, writeFileSync } from 'node:fs';
import { createServer } from 'node:https';
import { join } from 'node:path';
import { request } from 'playwright-core';
import { ROOT, eventually, freePort } from './support.js';
/** @import { KeyObject } from 'node:crypto' */
/** @import { Page } from 'playwright-core' */
/** @import { PracticeCluster } from './support.js' */
/** @typedef {'RS256' | 'ES256'} Algorithm */

const CLIENT = 'quorate';
const PASSWORD = 'correct horse';
export const GLEWLWYD = join(ROOT, 'target/tools/glewlwyd/usr');

/** @type {Record<string, {email: string, groups: string[]}>} */
export const PEOPLE = {
  ada: { email: 'Ada@example.org', groups: ['staff', 'Cluster Admins'] },
  bob: { email: 'bob@example.org', groups: ['staff'] },
  eve: { email: 'eve@example.org', groups: ['guests'] },
};

/** Returns a new private key. @param {Algorithm} algorithm */
export const newKey = (algorithm) => (algorithm === 'RS256' ? generateKeyPairSync('rsa', { modulusLength: 2048 }) : generateKeyPairSync('ec', { namedCurve: 'P-256' })).privateKey;

/** Writes a CA, and a certificate of it for `localhost`, into a new directory below `parent`. @param {string} parent */
export function certify(parent) {
  const folder = mkdtempSync(join(parent, 'provider-'));
  const openssl = (/** @type {string} */ words) => execFileSync('openssl', `req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 ${words}`.split(' '), { cwd: folder, stdio: 'pipe' });
  openssl('-subj /CN=ca -keyout ca.key -out ca.crt');
  openssl('-subj /CN=localhost -CA ca.crt -CAkey ca.key -addext subjectAltName=DNS:localhost -addext basicConstraints=CA:FALSE -keyout server.key -out server.crt');
  return { folder, ca: join(folder, 'ca.crt'), cert: join(folder, 'server.crt'), key: join(folder, 'server.key') };
}

/** What both providers share. `localhost` is another site than the members' 127.0.0.1, as a real provider is. */
class Base {
  secret = 'plain-secret';
  path = '';
  port = 0;

  /** @param {PracticeCluster} cluster */
  constructor(cluster) {
    this.cluster = cluster;
    this.files = certify(cluster.folder);
  }

  get issuer() {
    return `https://localhost:${this.port}${this.path}`;
  }

  /** Makes the cluster its client, with the secret as Notepad saves it. */
  async register() {
    const file = join(this.files.folder, 'secret.txt');
    writeFileSync(file, `\ufeff${this.secret}\r\n`);
    await this.cluster.ctl('oidc', 'set', '--issuer', `${this.issuer}/`, '--client-id', CLIENT, '--client-secret-file', file, '--redirect-url', this.cluster.url(), '--ca-cert', this.files.ca);
  }
}

export class NpmProvider extends Base {
  // The header of basic authentication must encode these characters.
  secret = 'a+b/c=:%41 d';
  /** @type {KeyObject | undefined} */
  key;
  /** @type {((path: string, answer: any) => any) | undefined} Replaces its answers in JSON, to play a faulty provider. */
  falsify;
  /** The fields of the last exchange of a code. */
  tokenRequest = {};
  /** @type {import('node:https').Server | undefined} */
  #server;

  /** Starts it with a new key. @param {Algorithm} algorithm */
  async start(algorithm) {
    const { default: Provider } = await import('oidc-provider');
    this.port ||= await freePort();
    this.key = newKey(algorithm);
    const provider = new Provider(this.issuer, {
      clients: [{ client_id: CLIENT, client_secret: this.secret, redirect_uris: [this.cluster.url()], id_token_signed_response_alg: algorithm }],
      jwks: { keys: [this.key.export({ format: 'jwk' })] },
      pkce: { required: () => true },
      claims: { email: ['email', 'email_verified'], groups: ['groups'] },
      findAccount: (_, id) => ({ accountId: id, claims: () => ({ sub: id, email_verified: true, ...PEOPLE[id] }) }),
    });
    provider.use(async (context, next) => {
      await next();
      if (context.path === '/token') this.tokenRequest = Object(context).oidc.body;
      if (context.response.is('json')) context.body = await this.falsify?.(context.path, context.body) ?? context.body;
      // Its pages would fetch a font from the internet.
      context.set('content-security-policy', "default-src 'self' 'unsafe-inline'");
    });
    this.#server = createServer({ cert: readFileSync(this.files.cert), key: readFileSync(this.files.key) }, provider.callback());
    await once(this.#server.listen(this.port, '127.0.0.1'), 'listening');
  }

  async stop() {
    this.#server?.close().closeAllConnections();
  }

  /** @param {Page} page @param {string} user */
  async signIn(page, user) {
    await page.locator('[name=login]').fill(user);
    await page.locator('[name=password]').fill(PASSWORD);
    await page.getByRole('button', { name: 'Sign-in' }).click();
    await page.getByRole('button', { name: 'Continue' }).click();
  }
}

export class Glewlwyd extends Base {
  path = '/api/oidc';
  /** @type {import('node:child_process').ChildProcess | undefined} */
  #process;

  /** Starts it with a new key. @param {Algorithm} algorithm */
  async start(algorithm) {
    const [config, isNew] = [join(this.files.folder, 'glewlwyd.conf'), !this.port];
    this.port ||= await freePort();
    if (isNew) writeFileSync(config, this.#install());
    this.#process = spawn(join(GLEWLWYD, 'bin/glewlwyd'), [`--config-file=${config}`], { stdio: 'ignore' });
    const admin = await request.newContext({ baseURL: `https://localhost:${this.port}/api/`, ignoreHTTPSErrors: true, failOnStatusCode: true });
    await eventually(() => admin.post('auth/', { data: { username: 'admin', password: 'password' } }));
    const key = { ...newKey(algorithm).export({ format: 'jwk' }), kid: randomUUID(), alg: algorithm };
    const parameters = {
      iss: this.issuer, 'jwks-private': JSON.stringify({ keys: [key] }), 'jwks-show': true, 'allowed-scope': ['openid'], 'auth-type-code-enabled': true,
      'pkce-allowed': true, 'pkce-required': true, 'email-claim': 'mandatory', claims: [{ name: 'groups', 'user-property': 'groups', type: 'string', mandatory: true }],
    };
    if (!isNew) await admin.delete('mod/plugin/oidc');
    await admin.post('mod/plugin/', { data: { module: 'oidc', name: 'oidc', parameters } });
    if (isNew) await this.#fill(admin);
    await admin.dispose();
  }

  /** Creates its database and its pages, and returns its configuration. */
  #install() {
    const { folder, cert, key } = this.files;
    const [database, pages] = [join(folder, 'db'), join(folder, 'pages')];
    execFileSync('sqlite3', [database], { input: readFileSync(join(GLEWLWYD, 'share/dbconfig-common/data/glewlwyd/install/sqlite3')) });
    cpSync('/usr/share/glewlwyd/webapp', pages, { recursive: true, dereference: true, filter: (path) => existsSync(path) && !path.endsWith('/config.json') });
    cpSync('/usr/share/glewlwyd/templates/config.json', join(pages, 'config.json'));
    const settings = {
      port: this.port, bind_address: '127.0.0.1', external_url: `https://localhost:${this.port}`, static_files_path: `${pages}/`, log_mode: 'console', log_level: 'ERROR',
      use_secure_connection: true, secure_connection_key_file: key, secure_connection_pem_file: cert, login_url: 'login.html', api_prefix: 'api', hash_algorithm: 'SHA512',
      ...Object.fromEntries(Object.entries({ user: 'user', client: 'client', user_auth_scheme: 'scheme', plugin: 'plugin', user_middleware: 'user_middleware' })
        .map(([name, path]) => [`${name}_module_path`, join(GLEWLWYD, 'lib/glewlwyd', path)]).filter(([, path]) => existsSync(path))),
    };
    const types = Object.entries({ html: 'text/html', css: 'text/css', js: 'text/javascript', json: 'application/json' }).map(([end, type]) => `{extension=".${end}" mime_type="${type}"}`);
    return [...Object.entries(settings).map(([name, value]) => `${name}=${JSON.stringify(value)}`), `database={type="sqlite3" path="${database}"}`, `static_files_mime_types=(${types})`, ''].join('\n');
  }

  /** Adds the client and the people. @param {import('playwright-core').APIRequestContext} admin */
  async #fill(admin) {
    const users = await (await admin.get('mod/user/database')).json();
    users.parameters['data-format'].groups = { multiple: true, read: true, write: true, 'profile-read': true };
    await admin.put('mod/user/database', { data: users });
    await admin.put('mod/user/database/reset');
    await admin.post('client/', {
      data: {
        client_id: CLIENT, name: 'Quorate', confidential: true, client_secret: this.secret, enabled: true, scope: [],
        redirect_uri: [this.cluster.url()], authorization_type: ['code'], token_endpoint_auth_method: ['client_secret_basic'],
      },
    });
    for (const [username, person] of Object.entries(PEOPLE)) {
      await admin.post('user/', { data: { username, password: PASSWORD, scope: ['openid', 'g_profile'], enabled: true, ...person } });
    }
  }

  async stop() {
    if (this.#process?.kill('SIGKILL')) await once(this.#process, 'exit');
  }

  /** @param {Page} page @param {string} user */
  async signIn(page, user) {
    await page.locator('#username').fill(user);
    await page.locator('#password').fill(PASSWORD);
    await page.keyboard.press('Enter');
    const [grant, onward] = [page.getByRole('button', { name: 'Grant access' }), page.getByRole('button', { name: 'Continue' })];
    await grant.or(onward).first().waitFor();
    if (await grant.isVisible()) {
      await page.getByRole('checkbox').first().check();
      await grant.click();
    }
    await onward.click();
  }
}

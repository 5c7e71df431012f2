// The accounts with their roles and tokens.

import { call } from './api.js';
import { h } from './dom.js';
import { ensureNew, form, moveRefusal, order, secret } from './form.js';
import { isAdmin, live } from './live.js';
import { badge, buttons, card, prose, quiet, table, titled } from './parts.js';
import { clock, count, word } from './words.js';
/** @import { View } from './main.js' */

const ROLES = {
  ACCOUNT_ROLE_VIEWER: 'viewer: reads all but logs and secrets',
  ACCOUNT_ROLE_OPERATOR: 'operator: manages containers, and drains nodes',
  ACCOUNT_ROLE_ADMIN: 'admin: does everything',
  ACCOUNT_ROLE_METRICS: 'metrics: reads /metrics only',
};
const DAY_MS = 86_400_000;
const SHOWN_ONCE = 'This token is shown only once. It logs in here, or with `quoratectl login`.';

/** @type {View} */
export const accountList = () => async (picture) => {
  await picture;
  if (!live.caller?.account) return [titled('Accounts'), quiet(prose('This cluster has no encryption, and so no accounts. `quoratectl cluster secure` switches both on.'))];
  if (!isAdmin()) return [titled('Accounts'), quiet(`Only admins see the accounts. You are ${live.caller.account}, with the role ${word(live.caller.role)}.`)];
  const { accounts } = await call('GET /v1/accounts');
  return [titled('Accounts', count(accounts.length, 'account'), buttons([['Add an account', true, () => addAccount(accounts)]])), accounts.map(accountCard)];
};

/** @param {Api.Account} it */
function accountCard({ name: account, role, tokens, person }) {
  const isOwn = account === live.caller?.account;
  const row = (/** @type {Api.AccountToken} */ { id, label, createdUnixMs, expiresUnixMs }) => [
    [id, id === live.caller?.tokenId && [' ', badge(['this session', 'busy'])]], label, h('time', {}, clock(createdUnixMs)), expiresUnixMs === '0' ? 'never' : clock(expiresUnixMs),
    buttons([['Remove', true, () => order(`Remove token ${id} of ${account}`, `It no longer works, nor do the sessions that it has opened.${isOwn ? ' That may include yours.' : ''}`,
      (requestId) => call('DELETE /v1/accounts/{account}/tokens/{token_id}', { requestId, account, tokenId: id }), 'danger'), 'danger']]),
  ];
  const list = table(['Token', 'Label', 'Created', 'Expires', 'Actions'], tokens.map(row), 'It has no token.');
  if (person) {
    const meaning = 'Their sessions and tokens end now. They can log in again while the provider and a mapping allow it.';
    return card(account, h('p', {}, badge([word(role), 'idle']), ` ${person.name} logs in by OIDC, with the subject ${person.subject}.`), list,
      buttons([['End the logins', true, () => order(`End the logins of ${account}`, meaning, remove(account), 'danger'), 'danger']]));
  }
  return card(account, h('p', {}, badge([word(role), 'idle'])), list,
    // Another admin must take away one's own rights, so that no slip locks everybody out.
    buttons([['New token', true, () => addToken(account)], ['Change the role', !isOwn, () => changeRole(account, role)],
      ['Remove the account', !isOwn, () => order(`Remove account ${account}`, 'All its tokens and sessions end. This cannot be undone.', remove(account), 'danger'), 'danger']]));
}

/** @param {string} account */
const remove = (account) => (/** @type {string} */ requestId) => call('DELETE /v1/accounts/{account}', { requestId, account });

export const createSessionToken = () => form('Create a token for quoratectl', {
  meaning: 'It has your role, and ends when this session does.',
  submit: async () => secret('Paste it into `quoratectl login`. It is shown only once.', (await call('POST /v1/access:createSessionToken')).token),
});

/** @param {Api.Account[]} accounts */
const addAccount = (accounts) => form('Add the account', {
  values: { role: 'ACCOUNT_ROLE_VIEWER' },
  fields: () => [{ key: 'name', label: 'Name', isRequired: true }, { key: 'role', label: 'Role', options: ROLES }],
  async submit({ name, role }, job) {
    ensureNew(accounts, name);
    const { token } = await call('PUT /v1/accounts/{account}', { requestId: job.id(), account: name, role }).catch(moveRefusal('name', 'account'));
    return token ? secret(SHOWN_ONCE, token) : h('p', {}, `${name} exists. "New token" gives it a token.`);
  },
});

/** @param {string} account @param {Api.AccountRole} role */
const changeRole = (account, role) => form(`Change the role of ${account}`, {
  values: { role },
  fields: () => [{ key: 'role', label: 'Role', options: ROLES }],
  submit: async ({ role }, job) => void (await call('PUT /v1/accounts/{account}', { requestId: job.id(), account, role })),
});

/** @param {string} account */
const addToken = (account) => form(`Create a token for ${account}`, {
  values: { expires: '90' },
  fields: () => [{ key: 'label', label: 'Label', hint: 'where it will be kept' },
    { key: 'expires', label: 'Expires', options: { 1: 'in a day', 30: 'in 30 days', 90: 'in 90 days', 365: 'in a year', never: 'never' } }],
  async submit({ label, expires }, job) {
    const expiresMs = String((Number(expires) || 0) * DAY_MS);
    return secret(SHOWN_ONCE, (await call('POST /v1/accounts/{account}/tokens', { requestId: job.id(), account, label, expiresMs })).token);
  },
});

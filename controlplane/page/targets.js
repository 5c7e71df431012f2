// The forms of a backup target: adding one, its schedule and its password.

import { call, update } from './api.js';
import { faultsOf } from './findings.js';
import { ensureNew, form, readValues, secret, wrong } from './form.js';
import { scalar } from './manifest.js';
/** @import { Field, Values } from './form.js' */

const KEPT = { keepLast: 'Newest', keepHourly: 'Hourly', keepDaily: 'Daily', keepWeekly: 'Weekly', keepMonthly: 'Monthly', keepYearly: 'Yearly' };
/** Returns the numbers of backups that a schedule keeps, with `none` for 0. @param {Values | undefined} schedule @param {unknown} none */
const keptBy = (schedule, none) => Object.fromEntries(Object.keys(KEPT).map((key) => [key, schedule?.[key] || none]));

/** @type {Field[]} */
const SCHEDULE = [
  { key: 'every', label: 'Back up every', hint: 'such as 6h or 1d; empty for backups on request only' },
  { key: 'at', label: 'Counted from', hint: 'such as 02:00, in UTC unless an offset follows, as in 02:00+01:00' },
  ...Object.entries(KEPT).map(([key, which]) => ({ key, label: `${which} backups to keep`, hint: key === 'keepYearly' ? 'the others are removed. If all six are empty, all stay.' : '' })),
  { key: 'verifyEvery', label: 'Verify every', hint: 'such as 7d; a verification restores and starts a copy of each running container' },
];

/** @type {Record<string, (Field & {isVariable?: boolean})[]>} The secrets that each kind of address takes. */
const LOGINS = {
  s3: [{ key: 'AWS_ACCESS_KEY_ID', label: 'Access key', isVariable: true }, { key: 'AWS_SECRET_ACCESS_KEY', label: 'Secret key', type: 'password', isVariable: true },
    { key: 'AWS_DEFAULT_REGION', label: 'Region', isVariable: true }, { key: 'caCertificate', label: 'CA certificate', type: 'lines', hint: 'in PEM; empty for the CAs of each node' }],
  rest: [{ key: 'RESTIC_REST_USERNAME', label: 'User', isVariable: true }, { key: 'RESTIC_REST_PASSWORD', label: 'Password of the user', type: 'password', isVariable: true },
    { key: 'caCertificate', label: 'CA certificate', type: 'lines', hint: 'in PEM; empty for the CAs of each node' }],
  sftp: [{ key: 'sshKey', label: 'Private SSH key', type: 'lines', hint: 'without a passphrase; empty for the keys of root on each node' },
    { key: 'sshKnownHosts', label: 'Host keys', type: 'lines', hint: 'as ssh-keyscan prints them; empty for those that each node knows' }],
};

/** @param {string} [address] */
const loginOf = (address = '') => Object.entries(LOGINS).find(([kind]) => address.trim().startsWith(`${kind}:`))?.[1] ?? [];

/** Returns the fields of a schedule that the form has. @param {Values} values */
async function readSchedule(values) {
  const { backupTargets: [{ schedule }] } = await readValues({ backupTargets: [{ schedule: Object.fromEntries(SCHEDULE.map(({ key }) => [key, values[key]])) }] });
  const { everyMs, at, verifyEveryMs } = schedule ?? {};
  return { everyMs, at, verifyEveryMs, ...keptBy(schedule, 0) };
}

export const addTarget = () => form('Add the backup target', async () => {
  const { targets } = await call('GET /v1/backupTargets');
  const password = [...crypto.getRandomValues(new Uint8Array(16))].map((byte) => byte.toString(16).padStart(2, '0')).join('');
  return {
    meaning: 'A target is a restic repository. It is created if there is none at the address.',
    values: { password, every: '1d', at: '02:00', keepDaily: '7', keepWeekly: '4' },
    fields: ({ address }) => [
      { key: 'name', label: 'Name', isRequired: true },
      { key: 'address', label: 'Address', isRequired: true, hint: 'a directory that every node has, sftp:USER@HOST:/PATH, s3:https://HOST/BUCKET or rest:https://HOST/PATH' },
      ...loginOf(address),
      { key: 'password', label: 'Password of the repository', isRequired: true, hint: 'without it no backup can be read, and nobody can recover it' },
      { key: 'isKept', label: 'I have stored this password outside the cluster', type: 'checkbox', isRequired: true },
      ...SCHEDULE,
    ],
    async submit(values, job) {
      const { name, address, password } = values;
      ensureNew(targets, name);
      if (values.caCertificate?.trim() && !values.caCertificate.includes('-----BEGIN CERTIFICATE-----')) throw wrong('caCertificate', 'must be a certificate in PEM');
      const given = (/** @type {boolean} */ isVariable) =>
        Object.fromEntries(loginOf(address).filter((it) => Boolean(it.isVariable) === isVariable && values[it.key]).map(({ key }) => [key, values[key]]));
      const target = { name, address, schedule: await readSchedule(values), secrets: { password, environment: given(true), ...given(false) } };
      job.say('A node opens the repository…');
      await call('PUT /v1/backupTargets/{target.name}', { requestId: job.id(), target }, 120_000);
      const { findings } = await call('GET /v1/backupTargets/{target}:check', { target: name }, 120_000);
      return faultsOf('backups', name, findings);
    },
  };
});

/** @param {Api.BackupTarget} target */
export const changeSchedule = ({ name, address, schedule: old }) => form(`Change the schedule of ${name}`, {
  meaning: 'Backups that the new rules do not keep are removed at the next maintenance, unless they are pinned.',
  values: { every: scalar('everyMs', old?.everyMs), at: old?.at, verifyEvery: scalar('verifyEveryMs', old?.verifyEveryMs), ...keptBy(old, '') },
  fields: () => SCHEDULE,
  async submit(values, job) {
    const schedule = { ...old, ...await readSchedule(values) };
    await update('PUT /v1/backupTargets/{target.name}', { requestId: job.id(), target: { name, address, schedule } }, [{ schedule: old }, { schedule }], 120_000);
  },
});

/** @param {string} target */
export const showPassword = (target) => form(`Show the password of ${target}`, {
  meaning: 'Whoever has it and reaches the repository can read all backups.',
  submit: async () => secret('Keep it outside the cluster.', (await call('POST /v1/backupTargets/{target}:getPassword', { target })).password),
});

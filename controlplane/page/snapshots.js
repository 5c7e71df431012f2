// The snapshots of a container: taking, restoring and removing them.

import { call } from './api.js';
import { smearedBadge } from './backups.js';
import { form, order } from './form.js';
import { mayOperate } from './live.js';
import { buttons, card, quiet, table } from './parts.js';
import { bytes, clock } from './words.js';

/** @param {Api.ReplacedFiles} files */
const described = ({ path, unconfirmed, expiresUnixMs }) =>
  `${path || 'Files'} from before a restore${unconfirmed ? ', if that has replaced anything' : ''}; expires ${clock(expiresUnixMs)}`;

/** @param {Api.Container} it @param {string} called Its name. */
export function snapshotsCard(it, called) {
  const [container, isStopped, isProtected] = [`@${it.id}`, it.state === 'CONTAINER_STATE_STOPPED', it.spec?.protected];
  const obstacle = isProtected ? 'Unprotect the container to restore one.' : !isStopped && 'Stop the container to restore all its files.';
  const take = () => form(`Take a snapshot of ${called}`, {
    meaning: 'A running container is paused briefly. The snapshot is stored on the same storage.',
    values: { name: `at-${new Date().toISOString().slice(0, 19).replace(/\D/g, '-')}` },
    fields: () => [{ key: 'name', label: 'Name', isRequired: true }],
    submit: async ({ name }, job) => job.finish(called, await call('POST /v1/containers/{container}:takeSnapshot', { requestId: job.id(), container, name, live: true })),
  });
  const row = (/** @type {Api.Snapshot} */ { name, smeared, replaced, takenUnixMs, bytes: size }) => [
    [name, smeared && [' ', smearedBadge()], replaced && quiet(described(replaced))], clock(takenUnixMs),
    replaced?.unconfirmed ? 'unknown' : bytes(size),
    buttons([
      ['Restore', !isProtected && (isStopped || replaced?.path), () => order(`Restore ${called} to ${name}`,
        `${replaced?.path ? `${replaced.path} is` : 'Its files are'} replaced, and kept as another snapshot for three days.`,
        async (requestId, job) => job.finish(called, await call('POST /v1/containers/{container}:restoreSnapshot', { requestId, container, name })), 'danger'), 'danger'],
      ['Remove', true, () => order(`Remove snapshot ${name}`, 'This cannot be undone.',
        async (requestId, job) => job.finish(called, await call('POST /v1/containers/{container}:removeSnapshot', { requestId, container, name, live: true })), 'danger'), 'danger'],
    ]),
  ];
  return card('Snapshots', table(['Name', 'Taken', 'Size', 'Actions'], it.snapshots.map(row), 'It has no snapshot.'),
    mayOperate() && it.snapshots.length > 0 && obstacle && quiet(obstacle), buttons([['Take a snapshot', true, take]]));
}

// The snapshots of a container: taking, restoring and removing them.

import { buttons, order } from './actions.js';
import { call } from './api.js';
import { smearedBadge } from './backups.js';
import { h } from './dom.js';
import { mayOperate } from './live.js';
import { card, quiet, table } from './parts.js';
import { bytes, clock } from './words.js';

/** @param {Api.ReplacedFiles} files */
const described = ({ path, unconfirmed, expiresUnixMs }) =>
  `${path || 'Files'} from before a restore${unconfirmed ? ', if that has replaced anything' : ''}; expires ${clock(expiresUnixMs)}`;

/** @param {Api.Container} it @param {string} called Its name. */
export function snapshotsCard(it, called) {
  const [container, isStopped, isProtected] = [`@${it.id}`, it.state === 'CONTAINER_STATE_STOPPED', it.spec?.protected];
  const obstacle = isProtected ? 'Unprotect the container to restore one.' : !isStopped && 'Stop the container to restore all its files.';
  const take = () => order(`Take a snapshot of ${called}`, 'A running container is paused briefly. The snapshot is stored on the same storage.',
    (requestId, name) => call('POST /v1/containers/{container}:takeSnapshot', { requestId, container, name, live: true }),
    (value, onchange) => h('label', {}, 'Name', h('input', { value, onchange, maxlength: 63 })),
    `at-${new Date().toISOString().slice(0, 19).replace(/\D/g, '-')}`);
  const row = (/** @type {Api.Snapshot} */ { name, smeared, replaced, takenUnixMs, bytes: size }) => [
    [name, smeared && [' ', smearedBadge()], replaced && quiet(described(replaced))], clock(takenUnixMs),
    replaced?.unconfirmed ? 'unknown' : bytes(size),
    buttons([
      ['Restore', !isProtected && (isStopped || replaced?.path), () => order(`Restore ${called} to ${name}`,
        `${replaced?.path ? `${replaced.path} is` : 'Its files are'} replaced, and kept as another snapshot for three days.`,
        (requestId) => call('POST /v1/containers/{container}:restoreSnapshot', { requestId, container, name }))],
      ['Remove', true, () => order(`Remove snapshot ${name}`, 'This cannot be undone.',
        (requestId) => call('POST /v1/containers/{container}:removeSnapshot', { requestId, container, name, live: true }))],
    ]),
  ];
  return (mayOperate() || it.snapshots.length > 0) && card('Snapshots', table(['Name', 'Taken', 'Size', 'Actions'], it.snapshots.map(row)),
    mayOperate() && it.snapshots.length > 0 && obstacle && quiet(obstacle), buttons([['Take a snapshot', true, take]]));
}

// The buttons of alarms whose remedy is one call. Remedies that give up data have none.

import { act, backUp, verify } from './actions.js';
import { alarmKind } from './alarms.js';
import { call, update } from './api.js';
import { h } from './dom.js';
import { form, order, readValues, wrong } from './form.js';
import { isAdmin } from './live.js';
import { scalar } from './manifest.js';
import { testTarget } from './notifications.js';
import { link } from './parts.js';
import { changeBackups, changeResources } from './reconfigure.js';
import { resume } from './shutdown.js';
import { syncTemplate } from './templates.js';
import { bytes } from './words.js';
/** @import { Offer } from './parts.js' */

/** @param {Api.VerdictFinding} finding @returns {Offer[]} */
export function remedies(finding) {
  const { alarm, container, kind, name } = finding;
  /** @type {Offer} */
  const acknowledge = ['Acknowledge', container, () => order(`Acknowledge the alarm of ${container}`,
    'The alarm ends, and earlier failures no longer count. A container that was held for them starts again.',
    (requestId) => call('POST /v1/containers/{container}:resetBudget', { requestId, container }))];
  switch (alarmKind(finding)) {
    case 'out-of-memory':
      return [['Raise the memory', container, () => changeResources(container)], acknowledge];
    case 'migration-loss':
      return [acknowledge];
    case 'volume-full': case 'volume-nearly-full':
      return [['Grow the volume', container, () => changeResources(container)], ['Grow the disk', kind === 'disks' && isAdmin(), () => growDisk(name)]];
    case 'interface-down': case 'network-outdated':
      return [['Restart', container, () => act(`Restart ${container}`, () => ({ restart: { container } }))]];
    case 'backup-overdue':
      return [['Back up now', name, () => backUp(name, container ? [container] : [])]];
    case 'backup-verify-failed': case 'backup-not-verified':
      return [['Verify again', container, () => verify(name, [container])]];
    case 'backup-inconsistent':
      return [['Allow a longer pause', container, () => changeBackups(container)]];
    case 'template-missing':
      return [['Bring it back', name && isAdmin(), () => syncTemplate(name)]];
    case 'notification-failed':
      return [['Send a test', isAdmin(), () => testTarget(alarm.split('/')[1])]];
    case 'misplaced':
      return [['Rebalance', true, () => act('Rebalance the cluster', () => ({ rebalance: {} }))]];
    case 'cluster-shut-down':
      return [['Resume', isAdmin(), resume]];
    case 'update-failed':
      return [['Try again', isAdmin(), () => controlUpdate('Resume the update', 'The node that has failed is updated again.', 'UPDATE_CONTROL_RESUME')],
        ['Abort', isAdmin(), () => controlUpdate('Abort the update', 'No further node is updated.', 'UPDATE_CONTROL_ABORT')]];
    case 'brake-engaged':
      return [['Release the brake', isAdmin(), () => order('Release the brake', 'Check the network first. The silent nodes are then fenced, and their containers start elsewhere.',
        (requestId) => call('POST /v1/cluster:releaseBrake', { requestId }), 'danger'), 'danger']];
    case 'fencing-awaits-operator':
      return [['Confirm that it is off', isAdmin(), () => confirmDown(name, alarm.endsWith(`/${name}/keep`), finding.text), 'danger']];
    default:
      return [];
  }
}

/** @param {string} title @param {string} meaning @param {Api.UpdateControl} control */
const controlUpdate = (title, meaning, control) => order(title, meaning, (requestId) => call('POST /v1/cluster/update:control', { requestId, control }));

/** @param {string} node @param {boolean} isEarlier Whether containers wait for an earlier incarnation. @param {string} advice */
const confirmDown = (node, isEarlier, advice) => form(`Confirm that ${node} is off`, async () => {
  const { node: it } = await call('GET /v1/nodes/{node}', { node });
  const incarnation = isEarlier ? it?.awaitedIncarnation : it?.incarnation;
  return {
    meaning: `Its containers then start elsewhere. If ${node} still runs them, they run twice and can destroy their data. The alarm says: ${advice}`,
    isDestructive: () => true,
    fields: () => [{ key: 'reason', label: 'Who checked it, and how', isRequired: true },
      { key: 'isSure', label: `I have seen that the machine is off${isEarlier ? ', or was rebooted' : ''}`, type: 'checkbox', isRequired: true }],
    submit: async ({ reason }, job) => void (await call('POST /v1/nodes/{node}:confirmDown', { requestId: job.id(), node, incarnation, reason }, 60_000)),
  };
});

/** @param {string} name */
const growDisk = (name) => form(`Grow disk ${name}`, async () => {
  const { disk } = await call('GET /v1/disks/{disk}', { disk: name });
  if (!disk?.storage) throw new Error(`${name} is a device, which the cluster cannot grow. Delete files on it.`);
  return {
    values: { size: scalar('sizeBytes', disk.sizeBytes) },
    fields: () => [{ key: 'size', label: 'Size', hint: 'such as 20GiB', isRequired: true }],
    async submit({ size }, job) {
      const { disks: [{ sizeBytes }] } = await readValues({ disks: [{ name, size }] });
      if (Number(sizeBytes) < Number(disk.sizeBytes)) throw wrong('size', 'a disk cannot shrink');
      await update('PUT /v1/disks/{disk.name}', { requestId: job.id(), disk: { name, sizeBytes, storage: disk.storage, mode: disk.mode, together: disk.together } }, [{ sizeBytes }]);
      return h('p', {}, `${name} grows to ${bytes(sizeBytes)} when it is mounted the next time.`, disk.holder && [' Stop and start ', link('containers', disk.holder), ' for that.']);
    },
  };
});

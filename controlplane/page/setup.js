// Leads an admin from an empty cluster to a protected container. Each step is done once the cluster has such an object.

import { all, call } from './api.js';
import { create, isSystem } from './create.js';
import { h } from './dom.js';
import { isAdmin, lazily, live, refresh } from './live.js';
import { addNetwork } from './networks.js';
import { addTarget as addReceiver } from './notifications.js';
import { buttons, card, mark, quiet } from './parts.js';
import { addStorage } from './storages.js';
import { addTarget } from './targets.js';
import { addTemplate } from './templates.js';

/** @type {{title: string, text: string, label: string, open: () => unknown, needs?: string, isDone: () => Promise<unknown>}[]} */
const STEPS = [
  { title: 'Storage', text: 'It holds the files of containers, so that another node can take over.', label: 'Add a storage', open: addStorage,
    isDone: async () => (await all('storages')).length },
  { title: 'Network', text: 'It gives each container an address that follows it.', label: 'Add a network', open: addNetwork,
    isDone: async () => (await all('networks')).some((it) => it.role !== 'NETWORK_ROLE_PRIVATE' && it.findings.some((found) => !found.fault)) },
  { title: 'Template', text: 'It is the operating system that a container begins with.', label: 'Add a template', open: addTemplate, needs: 'Storage',
    isDone: async () => (await all('templates')).some(isSystem) },
  { title: 'First container', text: 'It starts elsewhere if its node is lost.', label: 'New container', open: create, needs: 'Template',
    isDone: async () => (await call('GET /v1/containers', { page: { size: 1 } })).containers.length },
  { title: 'Backups', text: 'They bring back what was deleted or damaged, which a failover cannot.', label: 'Add a backup target', open: addTarget,
    isDone: async () => (await call('GET /v1/backupTargets')).targets.some((it) => !it.readOnly) },
  { title: 'Notifications', text: 'They tell you when the cluster needs you.', label: 'Add a notification target', open: addReceiver,
    isDone: async () => (await call('GET /v1/notifications')).targets.length },
];

/** Returns a function that draws the steps, until all are done or the admin hides them. */
export function setupCard() {
  /** @type {Set<string>} */
  const done = new Set();
  const titles = lazily(async () => {
    await Promise.all(STEPS.filter((step) => !done.has(step.title)).map(async (step) => await step.isDone() && done.add(step.title)));
    return [...done];
  }, 900);
  return () => {
    const hidden = `setup-hidden-${live.cluster?.status.clusterId}`;
    const known = isAdmin() && !localStorage.getItem(hidden) && titles();
    if (!known || known.length === STEPS.length) return false;
    const next = STEPS.find((step) => !known.includes(step.title));
    const item = (/** @type {typeof STEPS[0]} */ step) => {
      const isDone = known.includes(step.title);
      return h('li', { key: step.title }, mark(isDone ? 'good' : 'idle'), h('div', {}, h('b', {}, step.title), quiet(isDone ? 'Done.' : step.text)),
        buttons([[step.label, !isDone && (!step.needs || known.includes(step.needs)), step.open, step === next ? 'primary' : undefined]]));
    };
    return card('Set up the cluster', h('ol.findings', {}, STEPS.map(item)),
      h('button.more', { onclick: () => (localStorage.setItem(hidden, 'yes'), refresh()) }, 'Hide these steps'));
  };
}

// Tells the admin how the nodes find a storage, network or backup target that was just added.

import { sleep } from './api.js';
import { h } from './dom.js';
import { live } from './live.js';
import { link, prose } from './parts.js';
/** @import { Job } from './form.js' */

/** @typedef {{node: string, fault: string}} Finding */

/** Time to wait for the nodes. A healthy one reports within a few seconds. */
const PATIENCE_MS = 20_000;
const SHOWN = 10;

/** Waits until each node that is up has reported, and returns the findings. A node that stays silent gets a fault.
 * @param {() => Promise<Finding[] | undefined>} read @param {Job} job @returns {Promise<Finding[]>} */
export async function reported(read, job) {
  job.say('Waiting for the nodes to check it…');
  for (const end = performance.now() + PATIENCE_MS; ; await sleep(300)) {
    const findings = await read() ?? [];
    const silent = live.cluster?.nodes.filter(({ name, health }) => health === 'NODE_HEALTH_UP' && findings.every((it) => it.node !== name)) ?? [];
    if (!silent.length || performance.now() > end) return [...findings, ...silent.map(({ name }) => ({ node: name, fault: 'it has not reported yet' }))];
  }
}

/** Shows the faults, if there are any. @param {string} kind @param {string} name @param {Finding[]} findings */
export function faultsOf(kind, name, findings) {
  const failed = findings.filter((it) => it.fault);
  return failed.length > 0 && [
    h('p', {}, link(kind, name), ` is added, but ${failed.length < findings.length ? 'not every' : 'no'} node can use it. Repair that, or remove it in its view.`),
    failed.slice(0, SHOWN).map((it) => h('p.note.warn', {}, h('b', {}, `${it.node}: `), prose(it.fault)))];
}

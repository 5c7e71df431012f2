// The buttons that shut the cluster down and resume it.

import { call } from './api.js';
import { form, order } from './form.js';
import { isAdmin } from './live.js';
import { buttons, quiet, table } from './parts.js';
import { span } from './words.js';
/** @import { Cluster } from './live.js' */

/** Maximum number of containers in the table of the plan. */
const SHOWN = 100;

/** @param {Cluster} cluster */
export function shutdownActions({ status }) {
  return buttons([['Shut down', isAdmin() && !status.alarmKinds.includes('cluster-shut-down'), shutDown, 'danger']]);
}

export const resume = () => order('Resume the cluster', 'The containers that the shutdown has stopped start again.',
  (requestId) => call('POST /v1/cluster:resume', { requestId }));

const shutDown = () => form('Shut the cluster down', async () => {
  const { stops, remaining } = await call('GET /v1/cluster/shutdown', {});
  const rows = stops.slice(-SHOWN).map((it) => [it.container, it.node, it.after.join(', '), span(it.withinMs)]);
  const more = Number(remaining) - rows.length;
  return {
    meaning: 'All containers stop, so that the machines can be switched off. They start again when a node boots, or when you resume.',
    isDestructive: () => true,
    fields: () => [table(['Container', 'Node', 'Stops after', 'Stops within'], rows, 'No container is running.'), more > 0 && quiet(`And ${more} more.`)],
    submit: async (_, job) => void (await call('POST /v1/cluster:shutDown', { requestId: job.id() })),
  };
});

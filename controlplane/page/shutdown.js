// The buttons that shut the cluster down and resume it.

import { buttons, order } from './actions.js';
import { call } from './api.js';
import { live } from './live.js';
import { quiet, table, trouble } from './parts.js';
import { Dialog } from './plan.js';
import { span } from './words.js';
/** @import { Cluster } from './live.js' */

/** Maximum number of containers in the table of the plan. */
const SHOWN = 100;

/** @param {Cluster} cluster */
export function shutdownActions({ status }) {
  const isShutDown = status.alarmKinds.includes('cluster-shut-down');
  return live.caller?.role === 'ACCOUNT_ROLE_ADMIN' && buttons([
    ['Shut down', !isShutDown, shutDown],
    ['Resume', isShutDown, () => order('Resume the cluster', 'The containers that the shutdown has stopped start again.',
      (requestId) => call('POST /v1/cluster:resume', { requestId }))],
  ]);
}

async function shutDown() {
  const dialog = new Dialog('Shut the cluster down');
  dialog.show(quiet('Planning…'), false);
  try {
    const { stops, remaining } = await call('GET /v1/cluster/shutdown', {});
    const rows = stops.slice(-SHOWN).map((it) => [it.container, it.node, it.after.join(', '), span(it.withinMs)]);
    const more = Number(remaining) - rows.length;
    order(dialog, 'All containers stop, so that the machines can be switched off. They start again when a node boots, or when you resume.',
      (requestId) => call('POST /v1/cluster:shutDown', { requestId }),
      () => [table(['Container', 'Node', 'Stops after', 'Stops within'], rows, 'No container is running.'), more > 0 && quiet(`And ${more} more.`)]);
  } catch (problem) {
    dialog.show(trouble(problem), false, 'Close');
  }
}

// Acts on several containers. One that is refused does not stop the others.

import { call } from './api.js';
import { form } from './form.js';
import { badge, prose, table } from './parts.js';
import { capital, count, opening } from './words.js';

/** @typedef {'start' | 'stop' | 'restart' | 'delete'} Action */

/** Shows the plan of each container, and then sends their requests in turn.
 * @param {Action} action @param {string[]} names */
export const each = (action, names) => form(`${capital(action)} ${count(names.length, 'container')}`, async (_, signal) => {
  /** @type {{name: string, container: string, plan: string, fault: string}[]} */
  const rows = [];
  for (const name of names) {
    if (signal.aborted) break;
    // The id names the same container, even if another one takes its name while the dialog is open.
    const planned = call('GET /v1/containers/{container}', { container: name }).then(async ({ container: it }) => {
      const container = `@${it?.id}`;
      const { summary, blockers, notes } = await call('POST /v1/plans:foresee', { action: { [action]: { container } } }, 60_000);
      const others = blockers.slice(0, 3).map((it) => `${it.container} will not run: ${it.text}`);
      return { name, container, plan: [summary, ...others, ...action === 'delete' ? [] : notes].join('; '), fault: '' };
    });
    rows.push(await planned.catch((problem) => ({ name, container: '', plan: '', fault: problem.message })));
  }
  const outcome = (/** @type {string} */ heading, /** @type {(row: typeof rows[0]) => import('./dom.js').Child} */ well) =>
    table(['Container', heading], rows.map((row) => [row.name, row.fault ? [badge(['refused', 'bad']), ' ', prose(opening(row.fault))] : well(row)]));
  return {
    meaning: action === 'delete' ? 'This can be undone under Leftovers of their storages, as long as their files are still there.' : 'Each line is planned by itself.',
    isDestructive: () => action === 'delete',
    fields: () => [outcome('Plan', (row) => prose(opening(row.plan)))],
    async submit(_, job) {
      for (const row of rows.filter((it) => !it.fault)) {
        job.say(`${capital(action)} ${row.name}…`);
        const route = action === 'delete' ? 'DELETE /v1/containers/{container}' : /** @type {const} */ (`POST /v1/containers/{container}:${action}`);
        await call(route, { requestId: job.id(row.name), container: row.container }, 20_000).catch((problem) => {
          // Without an answer, another try sends the same ids.
          if (problem.status < 400 || problem.status >= 500) throw problem;
          row.fault = problem.message;
        });
      }
      return rows.some((row) => row.fault) && outcome('Result', () => badge(['accepted', 'good']));
    },
  };
});

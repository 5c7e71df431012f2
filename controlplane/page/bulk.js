// Selects several containers in a list, and acts on all of them. One that is refused does not stop the others.

import { backUp } from './actions.js';
import { call } from './api.js';
import { h, patch } from './dom.js';
import { form } from './form.js';
import { mayOperate } from './live.js';
import { badge, buttons, prose, table } from './parts.js';
import { count, opening } from './words.js';

export class Selection {
  /** @type {Map<string, HTMLInputElement>} The checkbox of each container in sight. */
  boxes = new Map();
  root = Object.assign(document.createElement('div'), { className: 'selection' });

  /** Drops the containers that are no longer in sight, and returns the bar of actions. @param {string[]} shown */
  bar(shown) {
    const box = (/** @type {string} */ name) => this.boxes.get(name)
      ?? Object.assign(document.createElement('input'), { type: 'checkbox', ariaLabel: `Select ${name}`, onchange: () => this.draw() });
    this.boxes = new Map(mayOperate() && shown.length > 1 ? shown.map((name) => [name, box(name)]) : []);
    this.draw();
    return this.boxes.size > 0 && this.root;
  }

  draw() {
    const chosen = [...this.boxes].filter(([, box]) => box.checked).map(([name]) => name);
    const onchange = (/** @type {{target: HTMLInputElement}} */ { target }) => {
      for (const box of this.boxes.values()) box.checked = target.checked;
      this.draw();
    };
    const isAny = chosen.length > 0;
    patch(this.root, [h('label', {}, h('input', { type: 'checkbox', '.checked': chosen.length === this.boxes.size, onchange }), 'Select all on this page'),
      isAny && h('b', {}, `${chosen.length} selected`),
      buttons([['Start', isAny, () => each('Start', 'start', chosen)], ['Stop', isAny, () => each('Stop', 'stop', chosen)],
        ['Restart', isAny, () => each('Restart', 'restart', chosen)], ['Back up', isAny, () => backUp('', chosen)],
        ['Delete', isAny, () => each('Delete', 'delete', chosen), 'danger']])]);
  }
}

/** Shows the plan of each container, and then sends their requests in turn.
 * @param {string} verb @param {'start' | 'stop' | 'restart' | 'delete'} action @param {string[]} names */
const each = (verb, action, names) => form(`${verb} ${count(names.length, 'container')}`, async (_, signal) => {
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
        job.say(`${verb} ${row.name}…`);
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

// The actions that each object offers in its present state. Each shows first what it will do, then its progress.

import { call, requestId, update } from './api.js';
import { h } from './dom.js';
import { form, order } from './form.js';
import { live } from './live.js';
import { address, badge, buttons, link, prose, quiet, table, trouble } from './parts.js';
import { Dialog, followMoves, planned } from './plan.js';
import { changeStorage, clone, rename } from './reconfigure.js';
import { capital, count, some, span } from './words.js';
/** @import { Child, Children } from './dom.js' */

/** @typedef {Api.Asked<Api.Action>} Action */
/** @typedef {(value: string, set: (event: {target: HTMLInputElement}) => void) => Child} Field An input of a dialog. */

/** Maximum number of nodes that a drill visits. */
const DRILL_MAX = 8;

/** Returns the nodes other than `own` that take containers. @param {string | undefined} own */
const otherNodes = (own) => (live.cluster?.nodes ?? [])
  .filter((node) => node.health === 'NODE_HEALTH_UP' && node.intent === 'NODE_INTENT_SCHEDULABLE' && node.name !== own).map((node) => node.name);

/** Asks for a node other than `own`. @param {string | undefined} own @returns {Field} */
const target = (own) => (_, onchange) => h('label', {}, 'To',
  h('select', { onchange }, h('option', { value: '' }, 'the best node'), otherNodes(own).map((name) => h('option', { key: name }, name))));

/** Returns the buttons of daily work. @param {Api.Container} it @param {() => unknown} [rescue] Opens a rescue shell. */
export function containerActions(it, rescue) {
  const container = it.spec?.name ?? '';
  const group = it.spec?.group;
  const [isWanted, runs] = [it.desired === 'DESIRED_STATE_RUNNING', it.state === 'CONTAINER_STATE_RUNNING'];
  return buttons([
    ['Start', !isWanted, () => act(`Start ${container}`, () => ({ start: { container } }))],
    ['Stop', isWanted, () => act(`Stop ${container}`, () => ({ stop: { container } }))],
    ['Force stop', it.state === 'CONTAINER_STATE_STOPPING', () => order(`Force ${container} to stop`, 'Its processes are killed immediately. Unsaved data is lost.',
      (requestId) => call('POST /v1/containers/{container}:stop', { requestId, container, force: true }), 'danger'), 'danger'],
    ['Rescue shell', rescue && (it.state === 'CONTAINER_STATE_STOPPED' || it.isInRescue), () => rescue?.()],
    ['Restart', runs, () => act(`Restart ${container}`, () => ({ restart: { container } }))],
    ['Move its group', runs && group, () => act(`Move ${group}`, (node) => ({ moveGroup: { group, node } }), '', { field: target(it.assignment?.node) })],
    ['Move', runs && !group, () => act(`Move ${container}`, (node) => ({ move: { container, node } }), '', { field: target(it.assignment?.node) })],
    ['Release', isHeld(it), () => act(`Release ${container}`, () => ({ unhold: { container } }), 'The hold is removed, and the failure count is reset.')],
  ]);
}

/** @param {Api.Container} it */
const isHeld = (it) => it.upkeep?.hold || it.state === 'CONTAINER_STATE_HELD';

/** Returns the other buttons of a container. @param {Api.Container} it */
export function rareActions(it) {
  const container = it.spec?.name ?? '';
  /** @type {Field} */
  const reason = (value, onchange) => h('label', {}, 'Reason', h('input', { value, onchange, maxlength: 200 }));
  const protect = (/** @type {string} */ requestId) =>
    update('PUT /v1/containers/{spec.name}', { requestId, spec: { ...it.spec, protected: !it.spec?.protected }, ifRevision: it.revision }, [{ protected: true }]);
  const storage = it.spec?.storage ?? '';
  const undo = `This can be undone under Leftovers of storage ${storage}, as long as the container's files are still there.`;
  const leave = () => (location.hash = `${address('storages', storage)}?node=${it.assignment?.node ?? it.home}`);
  return buttons([
    ['Clone', true, () => clone(container)],
    ['Rename', true, () => rename(container)],
    ['Change storage', true, () => changeStorage(container)],
    ['Hold', it.desired === 'DESIRED_STATE_RUNNING' && !isHeld(it), () => act(`Hold ${container}`, (text) => ({ hold: { container, reason: text || 'no reason given' } }),
      'It keeps running, but is not restarted after a failure until it is released.', { field: reason })],
    ['Failover drill', it.state === 'CONTAINER_STATE_RUNNING', () => drill(container, it.assignment?.node ?? '', it.spec?.possibleOwners ?? [])],
    ['Protect', !it.spec?.protected, () => order(`Protect ${container}`, 'It cannot be deleted or restored over while it is protected.', protect)],
    ['Unprotect', it.spec?.protected, () => order(`Unprotect ${container}`, 'It can be deleted and restored over again.', protect)],
    ['Delete', !it.spec?.protected, () => act(`Delete ${container}`, () => ({ delete: { container: `@${it.id}` } }), undo, { leave, isDestructive: true }), 'danger'],
  ]);
}

/** @param {Api.Group} it */
export function groupActions({ spec, state, node: own }) {
  const group = spec?.name ?? '';
  return buttons([
    ['Start', /STOPPED|PARTLY|HELD/.test(state), () => act(`Start ${group}`, () => ({ startGroup: { group } }))],
    ['Stop', !/STOPPED|EMPTY/.test(state), () => act(`Stop ${group}`, () => ({ stopGroup: { group } }))],
    ['Move', own, () => act(`Move ${group}`, (node) => ({ moveGroup: { group, node } }), '', { field: target(own) })],
  ]);
}

/** @param {Api.Node} it */
export function nodeActions({ name: node, intent }) {
  const isAway = intent === 'NODE_INTENT_DRAINING' || intent === 'NODE_INTENT_MAINTENANCE';
  return buttons([
    ['Drain', !isAway, () => act(`Drain ${node}`, () => ({ drain: { node } }), 'Its containers move away, and it accepts no new ones until it is returned.')],
    ['Return', isAway, () => act(`Return ${node}`, () => ({ returnNode: { node } }), 'It accepts containers again.')],
    ['Cordon', intent === 'NODE_INTENT_SCHEDULABLE', () => act(`Cordon ${node}`, () => ({ cordon: { node } }), 'It keeps its containers and accepts no new ones.')],
    ['Uncordon', intent === 'NODE_INTENT_CORDONED', () => act(`Uncordon ${node}`, () => ({ uncordon: { node } }), 'It accepts containers again.')],
    ['What if it fails?', true, () => whatIf(node)],
  ]);
}

/** @param {string} target Empty to let the user choose. @param {string[]} containers Empty for everything. */
export const backUp = (target, containers) => form(`Back up ${some(containers) || 'everything'}${target && ` to ${target}`}`, async () => {
  const targets = target ? [target] : (await call('GET /v1/backupTargets')).targets.filter((it) => !it.readOnly).map((it) => it.name);
  if (!targets.length) throw new Error('The cluster has no backup target. An admin adds one under Backups.');
  return {
    meaning: 'A running container is paused briefly for its backup.',
    values: { target: targets[0] },
    fields: () => (target ? [] : [{ key: 'target', label: 'Target', options: targets }]),
    submit: async ({ target }, job) => void (await call('POST /v1/backups:start', { requestId: job.id(), target, containers })),
  };
});

/** @param {string} target @param {string[]} containers Empty for all that run. */
export const verify = (target, containers) => order(`Verify ${some(containers) || 'all running containers'} on ${target}`,
  'The newest backup is restored as a copy without networks, which must start and pass its health checks. The copy is then deleted.',
  (requestId) => call('POST /v1/backups:verify', { requestId, target, containers }));

/** @param {Api.Run} it */
export const runActions = ({ number: run, work }) => buttons([
  ['Cancel', true, () => order('Cancel the operation', `The ${work} stops, and counts as failed.`, (requestId) => call('POST /v1/runs:cancel', { requestId, run }), 'danger')],
]);

/**
 * Shows the plan of an action, and carries out exactly that plan.
 * @param {string} title @param {(value: string) => Action} actionOf @param {string} [meaning]
 * @param {{field?: Field, leave?: () => unknown, isDestructive?: boolean}} [more] `field` asks for the value, and `leave` runs in
 *   place of showing the progress.
 */
export function act(title, actionOf, meaning = '', { field, leave, isDestructive } = {}) {
  const dialog = new Dialog(title);
  let value = '';
  /** @type {Api.ForeseeReply | undefined} */
  let plan;
  let planning = Promise.resolve();
  let id = '';
  dialog.isDestructive = Boolean(isDestructive);
  const draw = (/** @type {Child} */ content, canConfirm = false) => dialog.show(
    [meaning && quiet(meaning), field?.(value, ({ target }) => ((value = target.value), (planning = foresee()))), content], canConfirm && confirm);

  /** @param {Child} [remark] */
  async function foresee(remark) {
    const asked = value;
    try {
      const reply = await call('POST /v1/plans:foresee', { action: actionOf(asked) }, 60_000);
      if (asked !== value) return;
      [plan, id] = [reply, requestId()];
      draw([remark, planned(plan)], true);
    } catch (problem) {
      if (asked !== value) return;
      plan = undefined;
      draw(trouble(problem));
    }
  }

  async function confirm() {
    // The click itself may have completed the field. A plan that differs from the one on the screen needs another click.
    const seen = JSON.stringify(plan?.moves);
    await planning;
    if (!plan || JSON.stringify(plan.moves) !== seen) return;
    const { digest, moves, blockers } = plan;
    dialog.show(quiet('Sending…'), false, 'Close');
    try {
      const { revision } = await call('POST /v1/plans:carryOut', { requestId: id, action: actionOf(value), digest }, 20_000);
      if (leave) return void leave();
      const stay = blockers.length > 0 && h('p.note.warn', {}, `${count(blockers.length, 'container is', 'containers are')} blocked: ${blockers[0].text}`);
      await followMoves(moves, revision, dialog.signal, (progress) => dialog.show([progress, stay], false, 'Close'));
    } catch (problem) {
      if (Object(problem).reason === 'plan-changed') return foresee(h('p.note.warn', { role: 'alert' }, 'The cluster has changed, so nothing was done. This is the new plan.'));
      // The request keeps its id, so another click has no second effect.
      draw([trouble(problem), planned(plan)], true);
    }
  }

  draw(quiet('Planning…'));
  dialog.focus('input');
  planning = foresee();
}

/** @param {string} node */
async function whatIf(node) {
  const dialog = new Dialog(`If ${node} fails`);
  dialog.show(quiet('Planning…'), false, 'Close');
  const content = await call('POST /v1/plans:foresee', { lose: [node] }, 60_000).then(planned, trouble);
  dialog.show([quiet('This is only a simulation. Nothing is changed.'), content], false, 'Close');
}

/** Moves a container to each node that may run it, and back. @param {string} container @param {string} home @param {string[]} owners */
async function drill(container, home, owners) {
  const dialog = new Dialog(`Drill ${container}`);
  dialog.show(quiet('Planning…'), false);
  const nodes = otherNodes(home).filter((node) => !owners.length || owners.includes(node));
  const stops = await Promise.all(nodes.slice(0, DRILL_MAX).map((node) =>
    call('POST /v1/plans:foresee', { action: { failOver: { container, node } } }, 60_000).then(
      ({ moves: [move] }) => ({ node, move: /** @type {Api.PlannedMove | undefined} */ (move), result: /** @type {Child} */ ('') }),
      (problem) => ({ node, move: undefined, result: [badge(['skipped', 'warn']), ' ', prose(problem.message)] }))));
  const first = stops.find((stop) => stop.move)?.move;
  if (first) stops.push({ node: home, move: { ...first, to: home }, result: '' });
  const route = () => table(['Node', 'Pause', 'Result'], stops.map(({ node, move, result }) =>
    [[link('nodes', node), node === home && ' (back)'], move && `up to ${span(move.pauseMs)}`, result]), 'No other node may run it.');
  const meaning = `${container} is stopped and started on ${nodes.length > DRILL_MAX ? `${DRILL_MAX} of the nodes that may` : 'each node that may'} run it, `
    + `and then returns to ${home}. Keep this dialog open: closing it leaves the container where it is.`;
  dialog.show([quiet(meaning), route()], Boolean(first) && run);

  async function run() {
    let [from, failed] = [home, 0];
    const draw = (/** @type {Children} */ ...more) => dialog.show([more, route()], false, 'Close');
    for (const stop of stops) {
      if (!stop.move || stop.node === from || dialog.signal.aborted) continue;
      const began = performance.now();
      stop.result = badge(['moving', 'busy']);
      draw(quiet(meaning));
      try {
        const { revision } = await call('POST /v1/containers/{container}:failOver', { requestId: requestId(), container, node: stop.node });
        const [end] = await followMoves([{ ...stop.move, from }], revision, dialog.signal, () => {});
        from = end.node || from;
        if (end.fault || from !== stop.node) throw new Error(end.fault || `it runs on ${from} instead`);
        stop.result = badge([`running after ${span(performance.now() - began)}`, 'good']);
      } catch (problem) {
        stop.result = [badge(['failed', 'bad']), ' ', prose(capital(Object(problem).message))];
        failed++;
      }
    }
    draw(h(`p.note.${failed ? 'bad' : 'good'}`, { role: 'status' }, failed ? `${count(failed, 'move')} failed.` : `Done. ${container} is back on ${home}.`));
  }
}

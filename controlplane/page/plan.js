// The dialog of an action: its plan, and the progress of its moves.

import { call, sleep } from './api.js';
import { byId, h, patch } from './dom.js';
import { badge, prose, quiet, table } from './parts.js';
import { bytes, capital, containerState, cores, sentence, span, word } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Tone } from './words.js' */

/** Maximum number of moves in a table, and of those that are asked for at a time. */
const SHOWN = 100;
const ASKED = 12;

/** Belongs to the dialog that was opened last. */
let closing = new AbortController();

export class Dialog {
  /** Gives the button that confirms a warning colour, and lets nothing but that button confirm. */
  isDestructive = false;

  /** @param {string} title Also the label of the button that confirms, so that it names the object.
   * @param {'plan' | 'form'} kind A screen reader reads each change of a plan aloud. */
  constructor(title, kind = 'plan') {
    this.title = title;
    this.kind = kind;
    this.element = /** @type {HTMLDialogElement} */ (byId('dialog'));
    closing.abort();
    const { signal } = (closing = new AbortController());
    this.signal = signal;
    // The event of the dialog before this one may still be on its way.
    this.element.addEventListener('close', () => this.element.open || closing.abort(), { signal });
    addEventListener('hashchange', () => this.close(), { signal });
    patch(this.element, '');
  }

  /** @param {Child} content @param {false | (() => unknown)} confirm */
  show(content, confirm, leave = 'Cancel') {
    if (this.signal.aborted) return;
    const onsubmit = (/** @type {Event} */ event) => (event.preventDefault(), confirm && !this.isDestructive && confirm());
    patch(this.element, h('form', { onsubmit }, h('h2', { id: 'dialog-title' }, this.title),
      h('div.content', { 'aria-live': this.kind === 'plan' && 'polite', tabindex: this.kind === 'plan' && 0 }, content), h('div.buttons', {},
        // Outside a field, Enter alone never changes anything.
        h('button', { type: 'button', autofocus: true, onclick: () => this.close() }, leave),
        confirm && (this.isDestructive ? h('button.primary.danger', { type: 'button', onclick: confirm }, this.title) : h('button.primary', {}, this.title)))));
    if (!this.element.open) this.element.showModal();
    else if (!this.element.contains(document.activeElement)) this.focus('[autofocus]');
    if (this.kind === 'plan') this.element.querySelector('[role=alert]')?.scrollIntoView({ block: 'nearest' });
  }

  /** Gives the focus to the first element that one of `selectors` finds. @param {string[]} selectors */
  focus(...selectors) {
    const found = selectors.map((selector) => this.element.querySelector(selector)).find(Boolean);
    if (this.signal.aborted || !(found instanceof HTMLElement)) return;
    if (found.tabIndex < 0) found.tabIndex = -1;
    found.focus();
  }

  close() {
    if (!this.signal.aborted) this.element.close();
  }
}

/** @param {Api.PlannedMove} move */
const way = ({ from, to }) => (from && to && from !== to ? `${from} → ${to}` : to || from);

/** @param {Api.PlannedMove} move */
const method = (move) => (move.method === 'PLANNED_METHOD_LIVE' ? 'live migration' : word(move.method));

/** @param {Api.ForeseeReply} plan @returns {Child} */
export function planned({ summary, moves, blockers, notes, left, gap }) {
  const row = (/** @type {Api.PlannedMove} */ move) =>
    [move.container, way(move), [method(move), move.note && h('small', {}, prose(move.note))], move.pauseMs !== '0' && `up to ${span(move.pauseMs)}`];
  return [
    h('p.lead', {}, capital(summary)),
    blockers.slice(0, SHOWN).map(({ container, staysOn, text, remedy }) => h('p.note.warn', {},
      h('b', {}, staysOn ? `${container} stays on ${staysOn}: ` : `${container} will not run: `), prose(text), remedy && h('small', {}, prose(capital(remedy))))),
    moves.length > 0 && table(['Container', 'Where', 'How', 'Pause'], moves.slice(0, SHOWN).map(row)),
    moves.length > SHOWN && quiet(`And ${moves.length - SHOWN} more.`),
    notes.map((note) => h('p', {}, prose(sentence(note)))),
    quiet(`Free capacity afterwards: ${bytes(left?.memoryBytes)} and ${cores(left?.cpuMillis)}.`),
    gap && h('p.note.warn', {}, 'Not enough failover capacity would be left: ', prose(gap)),
  ];
}

/**
 * Follows moves until each has ended, and returns how.
 * @param {Api.PlannedMove[]} moves @param {string} revision The revision of the action.
 * @param {AbortSignal} signal @param {(progress: Child) => void} show
 */
export async function followMoves(moves, revision, signal, show) {
  const began = performance.now();
  const all = moves.map((move) => ({ move, state: /** @type {[string, Tone]} */ (['waiting', 'idle']), text: '', node: '', fault: '', isOver: false }));
  const queue = [...all];

  /** @param {typeof all[0]} one @param {Api.Event[]} faults */
  const look = async (one, faults) => {
    const { container, from, to } = one.move;
    const it = await call('GET /v1/containers/{container}', { container }).then((reply) => reply.container, (problem) => {
      if (problem.reason === 'not-found') Object.assign(one, { isOver: true, fault: 'it was deleted', state: ['deleted', 'idle'] });
    });
    if (!it) return;
    const runs = it.state === 'CONTAINER_STATE_RUNNING';
    one.node = it.assignment?.node ?? '';
    const hasArrived = to ? runs && (one.node !== from || Number(it.assignment?.revision) >= Number(revision)) : !one.node;
    one.fault = hasArrived ? '' : faults.find((event) => event.container === container)?.text ?? it.upkeep?.cannotStart ?? '';
    one.isOver = hasArrived || Boolean(one.fault);
    one.state = one.fault ? ['failed', 'bad'] : runs && !hasArrived ? ['waiting', 'idle'] : containerState(it.state, false);
    one.text = one.fault || (hasArrived ? (one.node === to ? '' : `on ${one.node}`) : it.text);
  };

  for (;;) {
    const faults = all.filter((one) => one.fault).length;
    const summary = queue.length ? `${all.length - queue.length} of ${all.length} done. The rest continues if you close this dialog.`
      : faults ? `${faults} of ${all.length} failed.` : `Done${all.length ? ` after ${span(performance.now() - began)}` : ''}.`;
    show([
      h(`p.note.${queue.length ? 'busy' : faults ? 'bad' : 'good'}`, {}, summary),
      all.length > 0 && h('progress', { max: all.length, value: all.length - queue.length, 'aria-label': 'Progress' }),
      all.length > 0 && table(['Container', 'Where', 'State'], all.slice(0, SHOWN).map((one) => [one.move.container, way(one.move), [badge(one.state), h('small', {}, prose(one.text))]])),
    ]);
    if (!queue.length || signal.aborted) return all;
    await sleep(250);
    const filter = { kinds: ['handover-aborted', 'handover-blocked', 'container-given-up'] };
    const failed = await call('GET /v1/events', { fromRevision: revision, filter }).catch(() => undefined);
    const asked = queue.splice(0, ASKED);
    await Promise.all(asked.map((one) => look(one, failed?.events ?? [])));
    queue.push(...asked.filter((one) => !one.isOver));
  }
}

// Shows what is wrong, and gives a container with an alarm the tone of that alarm.

import { h } from './dom.js';
import { live } from './live.js';
import { COPY_ALARMS, degradedOf, withCopies } from './mirrors.js';
import { address, buttons, mark, prose } from './parts.js';
import { containerState, count, sentence } from './words.js';
/** @import { Offer } from './parts.js' */
/** @import { Tone } from './words.js' */

/** Maximum number of findings in a list. */
const SHOWN = 20;

/** @param {Api.VerdictFinding} finding */
export const alarmKind = ({ alarm = '' }) => alarm.split('/')[0];

/** Returns the alarms of a container, worst first. @param {string} name */
export const alarmsOf = (name) => live.cluster?.verdict.findings.filter((it) => it.container === name) ?? [];

/** Returns the state of a container, with its alarms and its lack of a copy.
 * @param {Pick<Api.ContainerBrief, 'name' | 'state' | 'troubled'>} container @returns {[string, Tone]} */
export function stateOf({ name, state, troubled }, mirror = degradedOf(name)) {
  const [text, tone] = withCopies(containerState(state, troubled), mirror);
  const alarms = alarmsOf(name).filter((it) => !mirror?.alarm || !COPY_ALARMS.includes(alarmKind(it)));
  if (!alarms.length) return [text, tone];
  return [`${text}, ${count(alarms.length, 'alarm')}`, tone === 'bad' || alarms[0].tone === 'bad' ? 'bad' : 'warn'];
}

/** @param {Api.VerdictFinding[]} findings @param {(finding: Api.VerdictFinding) => Offer[]} [remedies] */
export function findingList(findings, remedies) {
  const item = (/** @type {Api.VerdictFinding} */ finding) => {
    const { tone, title, text, cause, kind, name } = finding;
    const href = kind && (name ? address(kind, name) : `#/${kind}`);
    const actions = buttons(remedies?.(finding) ?? []);
    // The buttons take the place of the advice, unless that is the only explanation and names no command.
    const told = actions && (cause || text.includes('`')) ? cause : text;
    return h('li', { key: finding.alarm || title }, mark(tone),
      h('div', {}, h('b', {}, href && href !== location.hash ? h('a', { href }, prose(title)) : prose(title)), told && h('p', {}, prose(sentence(told)))), actions);
  };
  return findings.length > 0 && h('ul.findings', { 'aria-label': 'What is wrong' }, findings.slice(0, SHOWN).map(item));
}

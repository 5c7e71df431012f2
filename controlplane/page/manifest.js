// Writes an object as the manifest that would create it.

import { h } from './dom.js';
import { mayOperate } from './live.js';
import { card, prose, quiet } from './parts.js';
import { capital, sorted, word } from './words.js';
/** @import { Route } from './main.js' */

/** Fields whose keys and values users choose. */
const MAPS = ['environment', 'annotations', 'labels'];
/** Fields with a value of an enum, which has a short word. Others keep the long one, which manifests accept too. */
const ENUMS = ['class', 'condition', 'onQuorumLoss', 'protocol', 'role', 'kind', 'moves', 'privileges', 'mode', 'affinity'];
/** Fields where 0 is not the same as unset. */
const ZERO_COUNTS = ['priority', 'max', 'stopGraceMs', 'graceMs', 'weight', 'drainMs', 'failbackAfterMs'];
/** @type {[RegExp, Record<string, number>][]} */
const UNITS = [[/Bytes$/, { TiB: 2 ** 40, GiB: 2 ** 30, MiB: 2 ** 20, KiB: 1024, B: 1 }], [/Ms$/, { h: 36e5, min: 6e4, s: 1000, ms: 1 }]];

/** Returns the manifest of one object. @param {string} kind @param {object} spec */
export const yaml = (kind, spec) => `${lines({ [kind === 'backups' ? 'backupTargets' : kind]: [spec] }).join('\n')}\n`;

/** @param {string} name @param {() => string} text */
export function saveButton(name, text) {
  const save = () => {
    const href = URL.createObjectURL(new Blob([text()], { type: 'application/yaml' }));
    Object.assign(document.createElement('a'), { href, download: `${name}.yaml` }).click();
    URL.revokeObjectURL(href);
  };
  return h('button', { onclick: save }, `Save ${name}.yaml`);
}

/** @param {Route} route @param {object} spec */
export function manifest({ kind, name }, spec) {
  const text = yaml(kind, spec);
  const hidden = kind === 'containers' && !mayOperate() ? ' The values of environment variables are hidden from viewers.' : '';
  return card('Manifest', quiet(prose(`\`quoratectl apply -f ${name}.yaml\` creates the same object.${hidden}`)),
    h('pre.code', { tabindex: 0 }, text), saveButton(name, () => text));
}

/** Returns the name of a changed setting in words, and its old and new value in the units of a manifest. @param {Api.FieldChange} change */
export function difference({ field, before, after }) {
  const values = [before, after].map((json) => JSON.parse(json || 'null'));
  const [, map, entry] = /^(environment|annotations)\.(.*)/s.exec(field) ?? [];
  if (map) return [`${map === 'environment' ? 'Variable' : 'Annotation'} ${entry}`, ...values.map((value) => value ?? 'not set')];
  const key = field.replace(/.*\./, '').replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  const text = (/** @type {unknown} */ value) => {
    if (typeof value === 'boolean') return value ? 'yes' : 'no';
    return (Array.isArray(value) ? value.flatMap(item).join('\n') : scalar(key, value)) || 'not set';
  };
  const name = field.replace(/^resources\.|_(bytes|ms)$/g, '').replace('cpu_millis', 'CPU cores')
    .replace(/[._]/g, ' ').replace('health probes', 'health checks').replace(/^apart/, 'anti-affinity');
  return [capital(name), ...values.map(text)];
}

/** Returns the YAML of the fields that are set. @param {object} message @returns {string[]} */
function lines(message) {
  const indented = (/** @type {string} */ key, /** @type {string[]} */ inner) =>
    (inner.length ? [`${key}:`, ...inner.map((line) => `  ${line}`)] : []);
  return Object.entries(message).flatMap(([key, value]) => {
    if (Array.isArray(value)) return indented(key, value.flatMap(item));
    if (MAPS.includes(key)) return indented(key, sorted(value).map(([name, text]) => `${plain(name)}: ${plain(String(text))}`));
    // These health checks have no fields, so their presence says everything.
    if (value && (key === 'ping' || key === 'boot')) return [`${key}: {}`];
    if (key === 'resources') return lines(value);
    if (typeof value === 'object') return indented(key, lines(value));
    const text = scalar(key, value);
    return text ? [`${plain(key.replace(/(Bytes|Ms|Millis)$/, ''))}: ${text}`] : [];
  });
}

/** @param {any} value */
function item(value) {
  const inner = typeof value === 'object' ? lines(value) : [typeof value === 'string' ? plain(value) : String(value)];
  return inner.length ? inner.map((line, at) => `${at ? ' ' : '-'} ${line}`) : ['- {}'];
}

/** Returns a value as a manifest has it; empty if it is unset. @param {string} key @param {unknown} value */
export function scalar(key, value) {
  const isAmount = /(Bytes|Ms|Millis|^bytes)$/.test(key);
  if (value === 0 || (isAmount && value === '0')) return ZERO_COUNTS.includes(key) ? (isAmount ? '0s' : '0') : '';
  if (typeof value !== 'string' || !value) return value ? String(value) : '';
  if (/^[A-Z_]+_UNSPECIFIED$/.test(value)) return '';
  if (ENUMS.includes(key)) return word(value);
  if (!isAmount) return plain(value);
  if (key.endsWith('Millis')) return String(Number(value) / 1000);
  const unit = Object.entries(UNITS.find(([ending]) => ending.test(key))?.[1] ?? {}).find(([, size]) => Number(value) % size === 0);
  return unit ? `${Number(value) / unit[1]}${unit[0]}` : value;
}

/** Leaves out the quotes only where every YAML parser reads text. @param {string} text */
function plain(text) {
  if (/^[a-z/][\w./-]*$/i.test(text) && !/^(y|n|yes|no|on|off|true|false|null)$/i.test(text)) return text;
  const escape = (/** @type {string} */ letter) => `\\u${letter.charCodeAt(0).toString(16).padStart(4, '0')}`;
  return JSON.stringify(text).replace(/[\x7f-\x9f\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff]/g, escape);
}

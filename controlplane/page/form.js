// The form that every change in a dialog uses. It keeps the values, sends them once, and shows a refusal at the field
// that the API names.

import { Problem, call, requestId, sleep } from './api.js';
import { h } from './dom.js';
import { refresh } from './live.js';
import { prose, quiet, trouble } from './parts.js';
import { Dialog } from './plan.js';
import { capital, opening } from './words.js';
/** @import { Child, Tag } from './dom.js' */

/** @typedef {Record<string, any>} Values */
/**
 * @typedef {object} Field
 * @property {string} key Names its value.
 * @property {string} label
 * @property {string} [path] The end of the path by which the API names it, in camel case and without a unit; `key` if unset.
 * @property {Values} [of] Holds its value, if it belongs to a row of a list.
 * @property {'password' | 'checkbox' | 'file' | 'lines'} [type]
 * @property {string[] | Record<string, string>} [options] The choices, with their labels if those differ.
 * @property {string[]} [suggestions]
 * @property {string} [hint]
 * @property {boolean} [isRequired]
 */
/** @typedef {{legend: string, fields: Item[], remove: () => void}} Row */
/** @typedef {Field | Row | Tag | false | undefined | ''} Item */
/**
 * @typedef {object} Job What `submit` works with.
 * @property {(step?: string) => string} id Returns the request id of a call. It stays the same for another try.
 * @property {(text: string) => void} say Shows the progress.
 * @property {(container: string, change: {revision: string}) => Promise<void>} finish Waits for the work that a change has begun
 *   on a container's files, and throws if that fails.
 * @property {(hash: string) => void} go Opens a view, unless the dialog was closed meanwhile.
 * @property {AbortSignal} signal Aborted when the dialog is closed.
 */
/**
 * @typedef {object} Form
 * @property {string} [meaning]
 * @property {Values} [values]
 * @property {(values: Values) => Item[]} [fields]
 * @property {(values: Values) => boolean} [isDestructive]
 * @property {(values: Values, job: Job) => Promise<Child | void>} submit Returns what is to be shown; nothing closes the dialog.
 */

/** Returns the button below a list of rows. @param {string} label @param {() => unknown} add @param {() => void} changed */
export function adding(label, add, changed) {
  const onclick = (/** @type {{target: HTMLElement}} */ { target }) => {
    add();
    changed();
    target.previousElementSibling?.querySelector('select')?.focus();
  };
  return h('button.more', { type: 'button', onclick }, label);
}

/** Returns a refusal of the value at `field`. @param {string} field @param {string} detail */
export const wrong = (field, detail) => new Problem({ reason: 'invalid-field', field, detail, status: 400 });

/** Opens a form. `describe` may read the cluster first; its argument draws the form again after the values have changed.
 * @param {string} title @param {Form | ((changed: () => void, signal: AbortSignal) => Promise<Form>)} describe */
export async function form(title, describe) {
  const dialog = new Dialog(title, 'form');
  let changed = () => {};
  if (typeof describe === 'function') dialog.show(quiet('Loading…'), false);
  const described = typeof describe !== 'function' ? describe
    : await describe(() => changed(), dialog.signal).catch((problem) => dialog.show(trouble(problem), false, 'Close'));
  if (!described) return;
  const { meaning, values = {}, fields = () => [], isDestructive, submit } = described;
  /** @type {Map<string, string>} */
  const ids = new Map();
  /** @type {unknown} */
  let problem;
  let progress = '';

  function draw() {
    const items = fields(values);
    const faulty = problem instanceof Problem ? fieldOf(problem, flattened(items)) : undefined;
    /** @param {Item} item @returns {Child} */
    const drawn = (item) => {
      if (!item || 'tag' in item) return item;
      if ('key' in item) return control(item, item.of ?? values, item === faulty && problem instanceof Problem && problem, changed);
      const remove = h('button', { type: 'button', 'aria-label': `Remove ${item.legend.toLowerCase()}`, onclick: () => (item.remove(), changed(), dialog.focus('.form > .more')) }, 'Remove');
      return h('fieldset.row', {}, h('legend', {}, item.legend), item.fields.map(drawn), remove);
    };
    dialog.isDestructive = Boolean(isDestructive?.(values));
    dialog.show([meaning && h('p', {}, prose(meaning)), items.length > 0 && h('fieldset.form', { disabled: Boolean(progress) }, items.map(drawn)),
      h('p.quiet', { role: 'status' }, progress), Boolean(problem) && !faulty && trouble(problem)], !progress && confirm, progress ? 'Close' : 'Cancel');
  }
  changed = () => {
    if (!progress) [problem] = [undefined, ids.clear()];
    draw();
  };

  /** @type {Job} */
  const job = {
    id: (step = '') => ids.get(step) ?? /** @type {string} */ (ids.set(step, requestId()).get(step)),
    say: (text) => ((progress = text), draw()),
    finish: (container, { revision }) => (job.say('Working… It goes on if you close this dialog.'), workEnded(container, revision, dialog.signal)),
    go: (hash) => void (dialog.signal.aborted || (location.hash = hash)),
    signal: dialog.signal,
  };

  async function confirm() {
    problem = undefined;
    job.say('Sending…');
    try {
      const result = await submit(cleaned(flattened(fields(values)), values), job);
      if (result) dialog.show(result, false, 'Close');
      else dialog.close();
    } catch (error) {
      // The cluster remembers a refusal under its id.
      if (Object(error).status >= 400 && Object(error).status < 500) ids.clear();
      problem = error;
      job.say('');
      dialog.focus('[aria-invalid=true]', '[role=alert]');
    }
    refresh();
  }

  draw();
  if (!dialog.isDestructive) dialog.focus('.form :is(input, select, textarea)');
}

/** Confirms and sends a request that has no values and no plan.
 * @param {string} title @param {string} meaning @param {(requestId: string, job: Job) => Promise<unknown>} send @param {'danger'} [look] */
export const order = (title, meaning, send, look) =>
  form(title, { meaning, isDestructive: () => Boolean(look), submit: async (_, job) => void (await send(job.id(), job)) });

/** Work on a running container is a run, and on a stopped one a job. @param {string} container @param {string} revision @param {AbortSignal} signal */
async function workEnded(container, revision, signal) {
  for (; ; await sleep(300)) {
    signal.throwIfAborted();
    const { runs } = await call('GET /v1/runs', { askedRevision: revision });
    // A failed job deletes the container that it was to fill.
    const state = !runs.length && await call('GET /v1/containers/{container}', { container }).then((it) => it.container?.state, (problem) => problem.reason);
    const ends = state && await call('GET /v1/events', { fromRevision: revision, filter: { container, kinds: ['job-done', 'job-failed'] } });
    const [end, failed] = [ends ? ends.events[0] : undefined, runs.find((it) => it.state === 'RUN_STATE_FAILED')];
    if (failed || end?.kind === 'job-failed') throw new Problem({ reason: 'failed', detail: end?.text ?? `the ${failed?.work} has failed: ${failed?.text}`, status: 400 });
    if (runs.length ? runs.every((it) => it.state === 'RUN_STATE_DONE') : end || /^(not-found|CONTAINER_STATE_(STOPPED|RUNNING))$/.test(state)) return;
  }
}

/** @param {Item[]} items @returns {Field[]} */
const flattened = (items) => items.flatMap((item) => (!item || 'tag' in item ? [] : 'key' in item ? [item] : flattened(item.fields)));

/** Trims the texts, and refuses an empty field that is required. @param {Field[]} fields @param {Values} values */
function cleaned(fields, values) {
  for (const { key, path = key, of = values, type, isRequired } of fields) {
    if (!type) of[key] = String(of[key] ?? '').trim();
    if (isRequired && !of[key]) throw wrong(path, type === 'checkbox' ? 'confirm this first' : 'this is required');
  }
  return values;
}

/** Returns the field with the longest path that the problem's path ends with. @param {Problem} problem @param {Field[]} fields */
function fieldOf({ field, reason, detail }, fields) {
  const named = `.${field || (reason === 'name-taken' ? 'name' : '')}`.replace(/_(bytes|ms|millis)\b/g, '').replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  const pathOf = (/** @type {Field} */ it) => it.path ?? it.key;
  const valueOf = (/** @type {Field} */ it) => String(it.of?.[it.key] ?? '');
  // Some refusals name only a list, and quote the value.
  const quoting = fields.filter((it) => valueOf(it) && !it.options && named.endsWith(`.${pathOf(it).split('[')[0]}`) && detail.includes(valueOf(it)));
  return fields.toSorted((one, other) => pathOf(other).length - pathOf(one).length).find((it) => named.replace(/\[\d+\]$/, '').endsWith(`.${pathOf(it)}`))
    ?? quoting.toSorted((one, other) => valueOf(other).length - valueOf(one).length)[0];
}

/** @param {Field} field @param {Values} values @param {Problem | false} problem @param {() => void} changed */
function control({ key, path = key, label, type, options, suggestions, hint, isRequired }, values, problem, changed) {
  const id = `field-${path}`;
  const oninput = (/** @type {{target: HTMLInputElement}} */ { target }) => {
    values[key] = type === 'checkbox' ? target.checked : type === 'file' ? target.files?.[0] : target.value;
    changed();
  };
  const { detail = '', hint: advice = '' } = problem || {};
  const props = { id, oninput, 'aria-required': isRequired && type !== 'file' && 'true', 'aria-invalid': problem && 'true', 'aria-describedby': `${id}-notes` };
  const typed = { ...props, '.value': values[key] ?? '', autocapitalize: 'off', spellcheck: 'false', autocomplete: type === 'password' ? 'new-password' : 'off' };
  const choices = Array.isArray(options) ? options.map((value) => [value, value]) : Object.entries(options ?? {});
  const input = options ? h('select', { ...props, '.value': values[key] ?? '' }, choices.map(([value, text]) => h('option', { key: value, value }, text)))
    : type === 'lines' ? h('textarea', { ...typed, rows: 3 })
      : type === 'checkbox' ? h('input', { ...props, type, '.checked': Boolean(values[key]) })
        : type === 'file' ? h('input', { ...props, type }) : h('input', { ...typed, type, list: suggestions && `${id}-list` });
  return h(`div.field.${type === 'checkbox' ? 'check' : ''}`, { key: path }, h('label', { for: id }, label), input,
    suggestions && h('datalist', { id: `${id}-list` }, suggestions.map((value) => h('option', { value }))),
    h('div.notes', { id: `${id}-notes` }, problem && h('p.refusal.bad', { role: 'alert' }, prose(opening(detail))),
      h('small', {}, prose(capital(advice || hint || '')))));
}

/** Lets the cluster read typed values as it reads a manifest, so that `2GiB` and `1h30m` mean the same everywhere.
 * @param {object} manifest @returns {Promise<Api.Manifest>} */
export async function readValues(manifest) {
  const text = JSON.stringify(manifest, function (key, value) {
    // In a manifest, that would be a number of bytes.
    if (/^(memory|disk|size)$/.test(key) && /^[\d.]+$/.test(value)) throw wrong(key, `${value} has no unit; write ${value}MiB or ${value}GiB`);
    return value === '' && !Array.isArray(this) ? undefined : value;
  });
  return /** @type {Api.Manifest} */ ((await call('POST /v1/manifest:read', { text, errorsAtFields: true })).manifest);
}

/** Splits a list that is written with commas or blanks. @param {string} text */
export const listOf = (text = '') => text.split(/[\s,]+/).filter(Boolean);
/** @param {string} text */
export const linesOf = (text = '') => text.split('\n').map((line) => line.trim()).filter(Boolean);

/** Returns a function that throws a refusal again, at the field `to` if it names one of `from`. @param {string} to @param {string[]} from */
export const moveRefusal = (to, ...from) => (/** @type {Problem} */ problem) => {
  throw problem.status >= 400 && problem.status < 500 && from.includes(problem.field) ? Object.assign(problem, { field: to }) : problem;
};

/** Refuses a name that one of `all` has, where the API would replace that object. @param {{name: string}[]} all @param {string} name */
export function ensureNew(all, name) {
  if (all.some((it) => it.name === name)) throw wrong('name', `${name} exists already; choose another name`);
}

/** Shows a secret that is given once. @param {string} meaning @param {string} text */
export const secret = (meaning, text) => [h('p', {}, prose(meaning)), h('p.secret', {}, h('code', {}, text)),
  navigator.clipboard && h('button.more', { type: 'button', onclick: () => navigator.clipboard.writeText(text) }, 'Copy')];

// The form for a new container.

import { call, requestId, stream } from './api.js';
import { h } from './dom.js';
import { readContainer } from './editor.js';
import { pages } from './kinds.js';
import { address, quiet, trouble } from './parts.js';
import { Dialog } from './plan.js';
import { bytes } from './words.js';
/** @import { Child } from './dom.js' */

/** Returns what the fields offer. */
async function choices() {
  const [templates, storages, networks] = await Promise.all([
    pages((page) => call('GET /v1/templates', page), (reply) => reply.templates.filter((it) => it.kind === 'TEMPLATE_KIND_OS' && it.name !== 'empty')),
    pages((page) => call('GET /v1/storages', page), (reply) => reply.storages),
    pages((page) => call('GET /v1/networks', page), (reply) => reply.networks.filter((it) => it.role !== 'NETWORK_ROLE_PRIVATE')),
  ]);
  const names = (/** @type {{name: string}[]} */ all) => all.map((it) => it.name);
  const shared = storages.toSorted((one, other) => Number(Boolean(one.local)) - Number(Boolean(other.local)));
  const usual = networks.toSorted((one, other) => Number(other.isDefault) - Number(one.isDefault));
  return { template: names(templates), storage: names(shared), network: [...names(usual), ''] };
}

/** Returns a size for a manifest. Refuses a bare number, which would mean bytes, and a unit of one letter. @param {string} label */
function size(label, text = '') {
  const [, number, letter] = /^([\d.]+)\s*([kmgt]?)$/i.exec(text.toUpperCase()) ?? [];
  if (letter) throw new Error(`${label}: the unit of ${text} is ambiguous. Write ${number}${letter}iB (powers of 1024) or ${number}${letter}B (powers of 1000).`);
  if (number) throw new Error(`${label}: ${text} has no unit. Write ${number}MiB or ${number}GiB.`);
  return text || null;
}

export async function create() {
  const dialog = new Dialog('Create the container');
  dialog.show(quiet('Loading…'), false);
  const offered = await choices().catch((problem) => dialog.show(trouble(problem), false, 'Close'));
  if (!offered) return;
  /** @type {Record<string, string>} */
  const values = { template: offered.template.length === 1 ? offered.template[0] : '', storage: offered.storage[0], network: offered.network[0] };
  let [id, remark, isBusy] = [requestId(), /** @type {Child} */ (''), false];
  const setter = (/** @type {string} */ key) => (/** @type {{target: HTMLInputElement}} */ { target }) => ([values[key], id] = [target.value.trim(), requestId()]);
  const input = (/** @type {string} */ label, /** @type {string} */ key, placeholder = '') =>
    h('label', {}, label, h('input', { value: values[key], oninput: setter(key), placeholder, list: key === 'template' && 'templates', autocapitalize: 'off' }));
  const select = (/** @type {string} */ label, /** @type {'storage' | 'network'} */ key) =>
    h('label', {}, label, h('select', { onchange: setter(key) }, offered[key].map((value) => h('option', { value }, value || 'none'))));
  const draw = () => dialog.show([h('div.form', {},
    input('Name', 'name'), input('Template', 'template', 'a template, or a name in the catalogue such as debian/13'),
    input('Memory', 'memory', 'the default, or a size such as 2GiB'), input('CPU cores', 'cpu', 'the default, or a number such as 1.5'),
    input('Disk size', 'disk', 'the default, or a size such as 20GiB'),
    select('Network', 'network'), select('Storage', 'storage'), input('SSH key', 'key', 'a public key for root; optional'),
    h('datalist', { id: 'templates' }, offered.template.map((value) => h('option', { value })))), remark], !isBusy && confirm);
  const say = (/** @type {Child} */ text, busy = true) => (([remark, isBusy] = [text, busy]), draw());

  async function confirm() {
    const { name, template, storage, memory, cpu, disk, network, key } = values;
    say(quiet('Sending…'));
    try {
      const amounts = { memory: size('Memory', memory), cpu: cpu || null, disk: size('Disk size', disk) };
      const wanted = { name, template, storage, ...amounts, networks: network ? [{ network }] : [], sshKeys: key ? [key] : [] };
      const spec = await readContainer(JSON.stringify({ containers: [wanted] }), true).catch((problem) => {
        // The user sees the form of one container, and no manifest.
        const field = problem.field?.match(/^containers\[0\]\.(.+)/)?.[1];
        throw field ? new Error(`${field} ${problem.detail}`) : problem;
      });
      if (template.includes('/')) {
        for await (const step of stream('POST /v1/templates:fetch', { requestId: requestId(), alias: template, storage }, dialog.signal)) {
          say(quiet(`Fetching ${template}: ${bytes(step.bytes)} of ${bytes(step.bytesTotal)}`));
        }
      }
      if (dialog.signal.aborted) return;
      await call('POST /v1/containers', { requestId: id, spec, desired: 'DESIRED_STATE_RUNNING' }, 20_000);
      location.hash = address('containers', name);
    } catch (problem) {
      say(trouble(problem), false);
    }
  }

  draw();
  dialog.element.querySelector('input')?.focus();
  call('GET /v1/catalogue', {}, 30_000).then(({ entries }) => (offered.template.push(...entries.map((it) => it.aliases[0])), draw()), () => {});
}

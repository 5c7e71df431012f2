// Calls the public REST API. The types in `Api` are generated from the proto files, see tests/page/types.js.

/** Time after which a member that has not answered counts as gone. */
const PATIENCE_MS = 8000;

/** A refusal of the API, or `unreachable`. */
export class Problem extends Error {
  /** @param {{reason?: string, detail?: string, hint?: string, status?: number, field?: string}} said */
  constructor(said) {
    super(`${said.reason === 'invalid-field' ? `${said.field}: ` : ''}${said.detail}`);
    this.reason = said.reason ?? 'unreachable';
    this.field = said.field ?? '';
    this.detail = said.detail ?? '';
    this.hint = said.hint ?? '';
    this.status = said.status ?? 0;
  }
}

let bearer = '';

/** Sends `token` with every call, instead of the cookie; until the page is closed. @param {string} token */
export function useToken(token) {
  bearer = token;
}

/** @param {string} route @param {object} request @param {AbortSignal} signal */
async function send(route, request, signal) {
  const [method, template] = route.split(' ');
  /** @type {Record<string, any>} */
  const fields = { ...request };
  let path = template.replace(/_(\w)/g, (_, letter) => letter.toUpperCase()).replace(/\{(\w+)\.?(\w*)\}/g, (_, name, inner) => {
    const value = fields[name];
    if (inner) return encodeURIComponent(value[inner]);
    delete fields[name];
    return encodeURIComponent(value);
  });
  /** @type {Record<string, string>} */
  const headers = bearer ? { authorization: `Bearer ${bearer}` } : {};
  const body = method === 'GET' || method === 'DELETE' ? undefined : JSON.stringify(fields);
  if (body) headers['content-type'] = 'application/json';
  else path += `?${new URLSearchParams(pairs('', fields))}`;
  const answer = await fetch(path, { method, headers, body, signal });
  if (answer.ok) return answer;
  throw new Problem(await answer.json().catch(() => ({ detail: `the answer was HTTP ${answer.status}` })));
}

/** Returns fields as the pairs of a query. @param {string} path @param {any} value @returns {string[][]} */
function pairs(path, value) {
  if (Array.isArray(value)) return value.flatMap((item) => pairs(path, item));
  if (typeof value !== 'object') return value ? [[path, String(value)]] : [];
  return Object.entries(value).flatMap(([name, inner]) => pairs(path ? `${path}.${name}` : name, inner));
}

/** @param {unknown} error @returns {never} */
function unreachable(error) {
  throw error instanceof Problem ? error : new Problem({ detail: 'the member does not answer' });
}

/**
 * @template {keyof Api.Routes} R
 * @param {R} route @param {Api.Asked<Api.Routes[R][0]>} [request] @returns {Promise<Api.Routes[R][1]>}
 */
export function call(route, request, patienceMs = PATIENCE_MS) {
  return send(route, request ?? {}, AbortSignal.timeout(patienceMs)).then((it) => it.json()).catch(unreachable);
}

/** Sends a whole definition, of which only the fields in `masked` change: a newer leader may know more than this page.
 * @template {keyof Api.Routes} R
 * @param {R} route @param {Api.Asked<Api.Routes[R][0]>} request @param {object[]} masked */
export const update = (route, request, masked, patienceMs = 20_000) =>
  call(route, { ...request, updateMask: [...new Set(masked.flatMap((it) => paths('', it)))] }, patienceMs);

/** Returns the paths of the fields in `value`. @param {string} path @param {any} value @returns {string[]} */
function paths(path, value) {
  const inner = typeof value !== 'object' || !value || /(environment|annotations)$/.test(path) ? [] : Object.entries(value);
  const found = inner.flatMap(([name, it]) => (it === undefined ? [] : paths(Array.isArray(value) ? path : path ? `${path}.${name}` : name, it)));
  return found.length || !path ? found : [path];
}

/** Returns the items of all pages.
 * @template {{page?: Api.PageReply}} R @template T
 * @param {(request: {page: Api.PageRequest}) => Promise<R>} ask @param {(reply: R) => T[]} items */
export async function pages(ask, items) {
  const found = [];
  let token = '';
  do {
    const reply = await ask({ page: { size: 1000, token } });
    found.push(...items(reply));
    token = reply.page?.nextToken ?? '';
  } while (token);
  return found;
}

/** @typedef {{storages: Api.Storage, networks: Api.Network, templates: Api.Template, groups: Api.Group, services: Api.Service, disks: Api.Disk}} Listed */

/** Returns all objects of a kind. @template {keyof Listed} K @param {K} kind @returns {Promise<Listed[K][]>} */
export const all = (kind) => pages((page) => call(/** @type {`GET /v1/${keyof Listed}`} */ (`GET /v1/${kind}`), page), (reply) => Object(reply)[kind]);

/**
 * Yields the messages of a stream of server-sent events. Ends without an error when `signal` is aborted.
 * @template {keyof Api.Routes} R
 * @param {R} route @param {Api.Asked<Api.Routes[R][0]>} request @param {AbortSignal} signal
 * @returns {AsyncGenerator<Api.Routes[R][1]>}
 */
export async function* stream(route, request, signal) {
  try {
    const body = /** @type {ReadableStream} */ ((await send(route, request, signal)).body);
    const reader = body.pipeThrough(new TextDecoderStream()).getReader();
    let held = '';
    for (let part = await reader.read(); !part.done; part = await reader.read()) {
      const events = (held + part.value).split('\n\n');
      held = events.pop() ?? '';
      for (const event of events) {
        const data = event.split('\n').find((line) => line.startsWith('data: '))?.slice(6);
        if (data && event.startsWith('event: problem')) throw new Problem(JSON.parse(data));
        if (data) yield JSON.parse(data);
      }
    }
  } catch (error) {
    if (!signal.aborted) unreachable(error);
  }
}

/** Returns a new request id, a version 7 UUID. `crypto.randomUUID` has only version 4, and needs https. */
export function requestId() {
  const random = [...crypto.getRandomValues(new Uint8Array(18))].map((byte) => (byte & 15).toString(16)).join('');
  const digits = `${Date.now().toString(16).padStart(12, '0')}7${random.slice(0, 3)}8${random.slice(3)}`;
  return digits.replace(/(.{8})(.{4})(.{4})(.{4})/, '$1-$2-$3-$4-');
}

/** @param {string} base64 */
export const toBytes = (base64) => Uint8Array.from(atob(base64), (letter) => letter.charCodeAt(0));
/** @param {Uint8Array} bytes */
export const toBase64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(''));
/** @param {number} ms @returns {Promise<void>} */
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

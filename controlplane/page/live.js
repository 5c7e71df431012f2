// Keeps the picture of the cluster current. Events say when to read it again; a timer does too, because the silence of a
// node and the loss of a member cause no event.

import { Problem, call, sleep, stream } from './api.js';

/** @typedef {Api.OverviewReply & {status: Api.StatusReply, quorum: Api.QuorumReply, verdict: Api.Verdict}} Cluster */

export const live = {
  /** @type {Api.WhoAmIReply | undefined} */
  caller: undefined,
  /** @type {Cluster | undefined} The last picture that was read. */
  cluster: undefined,
  readAt: 0,
  /** @type {Problem | undefined} Set while the picture cannot be read. */
  problem: undefined,
};

export const mayOperate = () => /OPERATOR|ADMIN/.test(live.caller?.role ?? '');
export const isAdmin = () => live.caller?.role === 'ACCOUNT_ROLE_ADMIN';

/** Shortest time between two rounds, and the longest while the page is visible and while it is hidden. */
const PAUSE_MS = { least: 100, visible: 1000, hidden: 10_000 };
let wake = () => {};
let isDue = false;

/** Starts the next round soon. */
export function refresh() {
  isDue = true;
  wake();
}

/** Reads the cluster into `live`. */
export async function read() {
  try {
    const reply = await call('GET /v1/cluster:overview', {}, 5000).catch((problem) => {
      // During an upgrade, the leader may not know this call yet.
      if (problem.status !== 501) throw problem;
      return call('GET /v1/cluster:overview', { stale: true });
    });
    Object.assign(live, { cluster: reply, readAt: Date.now(), problem: undefined });
  } catch (problem) {
    live.problem = /** @type {Problem} */ (problem);
  }
}

/** Runs `round` again and again, until it returns false. @param {() => Promise<boolean>} round */
export async function follow(round) {
  let watching = new AbortController();
  const watchIfVisible = () => {
    // Without encryption a browser opens only six connections to a member, for all its tabs.
    watching.abort();
    watching = new AbortController();
    if (!document.hidden) watch(watching.signal);
    refresh();
  };
  document.addEventListener('visibilitychange', watchIfVisible);
  watchIfVisible();
  for (;;) {
    const began = performance.now();
    isDue = false;
    if (!(await round())) break;
    // A large or busy cluster is asked less often.
    await sleep(Math.max(PAUSE_MS.least, Math.min(1000, 2 * (performance.now() - began))));
    if (isDue && !document.hidden) continue;
    const woken = new Promise((resolve) => (wake = () => resolve(0)));
    await Promise.race([woken, sleep(document.hidden ? PAUSE_MS.hidden : PAUSE_MS.visible)]);
  }
  document.removeEventListener('visibilitychange', watchIfVisible);
  watching.abort();
}

/** @param {AbortSignal} signal */
async function watch(signal) {
  while (!signal.aborted) {
    try {
      for await (const { events } of stream('GET /v1/events:watch', {}, signal)) if (events.length) refresh();
    } catch (problem) {
      if (!(problem instanceof Problem)) throw problem;
      refresh();
    }
    await sleep(2000);
  }
}

/**
 * Returns a function that gives the last result of `ask` at once, and asks again in the background once that is older than
 * `everyMs`, or than ten times what it took. A new `key` drops the result and asks at once.
 * @template T @param {(key: string) => Promise<T>} ask @param {number} everyMs @returns {(key?: string) => T | undefined}
 */
export function lazily(ask, everyMs) {
  /** @type {T | undefined} */
  let last;
  let [next, lastKey] = [0, ''];
  return (key = '') => {
    const began = performance.now();
    if (key !== lastKey) [last, next, lastKey] = [undefined, 0, key];
    if (began < next) return last;
    next = Infinity;
    ask(key).catch(() => undefined).then((result) => {
      if (key !== lastKey) return;
      if (JSON.stringify(result) !== JSON.stringify(last)) refresh();
      last = result;
      next = performance.now() + Math.max(everyMs, 10 * (performance.now() - began));
    });
    return last;
  };
}

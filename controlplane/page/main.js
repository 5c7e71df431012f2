// Starts the page: logs in, shows the view that the address names, and draws it again whenever the cluster changes.

import { Problem, call, useToken } from './api.js';
import { byId, h, patch } from './dom.js';
import { follow, live, read } from './live.js';
import { accountButtons, finishLogin, logIn } from './login.js';
import { overview } from './overview.js';
import { mark, trouble } from './parts.js';
import { capital, clock, word } from './words.js';
/** @import { Child } from './dom.js' */
/** @import { Cluster } from './live.js' */

/**
 * @typedef {object} Route The address `#/KIND/NAME/TAB?QUERY`.
 * @property {string} kind
 * @property {string} name
 * @property {string} tab
 * @property {URLSearchParams} query
 * @property {(values: Record<string, string>) => void} set Changes the query.
 * @property {AbortSignal} signal Aborted when the view is left.
 * @property {() => boolean} [hasEdits] Set by a view whose text would be lost by leaving it.
 */
/** @typedef {(route: Route) => (picture: Promise<Cluster>) => Promise<Child>} View Opens a view, and returns what draws it. */

/** The views of each section, daily things first. */
const SECTIONS = {
  Overview: [''],
  Containers: ['containers', 'groups', 'services', 'templates'],
  Backups: ['backups'],
  Cluster: ['nodes', 'members', 'storages', 'disks', 'networks'],
  Activity: ['operations', 'events'],
  Settings: ['notifications', 'accounts'],
};

/** Views and dialogs that the overview does not need. They are fetched after it, so that they still open when this member has died. */
const LATER = {
  accounts: () => import('./accounts.js'),
  backups: () => import('./backups.js'),
  bulk: () => import('./bulk.js'),
  container: () => import('./container.js'),
  create: () => import('./create.js'),
  kinds: () => import('./kinds.js'),
  lists: () => import('./lists.js'),
  node: () => import('./node.js'),
  notifications: () => import('./notifications.js'),
  object: () => import('./object.js'),
  operations: () => import('./operations.js'),
};

await finishLogin();
let leaving = new AbortController();
let { route, view } = open();
/** Numbers of the last drawing that was begun and that was shown. A slow one must not replace a later one. */
const drawings = { begun: 0, shown: 0 };
/** @type {Promise<unknown>} The latest read of the cluster and of the account. */
let reading = Promise.resolve();

function open() {
  leaving.abort();
  leaving = new AbortController();
  const [path, search] = location.hash.split('?');
  const [, kind = '', name = '', tab = ''] = path.split('/');
  /** @type {Route} */
  const route = {
    kind, name: name.replace('%40', '@'), tab, query: new URLSearchParams(search), signal: leaving.signal,
    set(values) {
      for (const [key, value] of Object.entries(values)) value ? route.query.set(key, value) : route.query.delete(key);
      history.replaceState(null, '', `${path}?${route.query}`);
      drawView();
    },
  };
  return { route, view: viewOf(route)(route) };
}

/** @param {Route} route @returns {View} */
function viewOf({ kind, name }) {
  if (kind === 'containers' && name) return loaded(LATER.container().then((it) => it.containerPage));
  if (kind === 'containers') return loaded(LATER.lists().then((it) => it.containerList));
  if (kind === 'nodes' && name) return loaded(LATER.node().then((it) => it.nodePage));
  if (kind === 'backups' && name) return loaded(LATER.backups().then((it) => it.targetPage));
  if (kind === 'storages' && name) return loaded(LATER.backups().then((it) => it.storagePage));
  if (kind === 'operations') return loaded(LATER.operations().then((it) => it.operationList));
  if (kind === 'events') return loaded(LATER.lists().then((it) => it.eventList));
  if (kind === 'notifications') return loaded(LATER.notifications().then((it) => it.notificationList));
  if (kind === 'accounts') return loaded(LATER.accounts().then((it) => it.accountList));
  if (!kind || !Object.values(SECTIONS).flat().includes(kind)) return overview;
  const viewOfKind = name ? LATER.object().then((it) => it.genericPage) : LATER.lists().then((it) => it.objectList);
  return loaded(Promise.all([viewOfKind, LATER.kinds()]).then(([open, { KINDS }]) => open(KINDS[kind])));
}

/** Returns a view that waits for its code. @param {Promise<View>} loading @returns {View} */
function loaded(loading) {
  return (route) => {
    const opened = loading.then((view) => view(route));
    return async (picture) => (await opened)(picture);
  };
}

/** Draws the view. Unless `waits`, it takes the picture of the cluster that is at hand. */
async function drawView(waits = !live.cluster) {
  const [number, shown] = [++drawings.begun, route];
  const picture = Promise.resolve(waits && reading).then(() => live.cluster ?? Promise.reject(live.problem));
  // A view may depend on the role, so the first one waits for it.
  const drawn = (live.caller || !shown.name ? view(picture) : picture.then(() => view(picture))).catch((problem) => {
    if (!(problem instanceof Problem)) reportError(problem);
    return problem.reason === 'unreachable' && byId('main').dataset.shows === location.hash ? undefined : trouble(problem);
  });
  const [content] = await Promise.all([drawn, picture.catch(() => {})]);
  if (shown !== route || number < drawings.shown || needsLogin()) return;
  if (!drawings.shown) setTimeout(() => Object.values(LATER).forEach((load) => load().catch(() => {})), 500);
  drawings.shown = number;
  drawFrame();
  if (content === undefined) return;
  flying(() => patch(byId('main'), h('div', { key: `${route.kind}/${route.name}` }, content)));
  byId('main').dataset.shows = location.hash;
}

/** Carries out `change`, and lets containers that changed their node fly there. @param {() => void} change */
function flying(change) {
  const chips = () => /** @type {HTMLElement[]} */ ([...document.querySelectorAll('[data-flies]')]);
  const before = new Map(chips().map((chip) => [chip.dataset.flies, { on: chip.dataset.on, box: chip.getBoundingClientRect() }]));
  change();
  if (matchMedia('(prefers-reduced-motion)').matches) return;
  for (const chip of chips()) {
    const old = before.get(chip.dataset.flies);
    if (!old || old.on === chip.dataset.on) continue;
    const box = chip.getBoundingClientRect();
    chip.animate({ translate: [`${old.box.x - box.x}px ${old.box.y - box.y}px`, '0 0'] }, { duration: 700, easing: 'ease-in-out' });
  }
}

/** Draws what stands around every view: the sections, the verdict in short, and the account. */
function drawFrame() {
  const { cluster, caller, problem } = live;
  const { tone, headline, shortHeadline } = cluster && !problem ? cluster.verdict : { tone: 'idle', headline: 'No connection', shortHeadline: '' };
  const name = cluster?.status.clusterName || 'Quorate';
  document.title = `${tone === 'good' ? '' : `${headline} · `}${route.name && `${route.name} · `}${name}`;
  document.body.classList.toggle('outdated', Boolean(problem && cluster));
  const siblings = Object.values(SECTIONS).find((kinds) => kinds.includes(route.kind)) ?? SECTIONS.Overview;
  patch(byId('name'), name);
  patch(byId('sections'), Object.entries(SECTIONS).map(([label, kinds]) => h('a', { href: `#/${kinds[0]}`, 'aria-current': kinds === siblings && 'true' }, label)));
  patch(byId('views'), siblings.length > 1 && siblings.map((kind) => h('a', { href: `#/${kind}`, 'aria-current': route.kind === kind && 'page' }, capital(kind))));
  patch(byId('verdict'), h(`a.${tone}`, { href: '#/' }, mark(tone), h('span', {}, shortHeadline || headline)));
  patch(byId('account'), caller?.account && [h('span', { title: word(caller.role) }, caller.account), accountButtons()]);
  const others = cluster?.status.members.map((it) => [' ', h('a', { href: `${location.protocol}//${it.address?.api}/${location.hash}` }, it.name)]);
  patch(byId('banner'), problem && cluster && h('p.note.bad', {},
    h('b', {}, `${capital(problem.message)}.`), ` What you see is from ${clock(live.readAt)}. Every member serves the web UI:`, others));
}

const needsLogin = () => live.problem?.status === 401 || live.problem?.reason === 'role-too-low';

/** Reads the cluster and draws it. Returns false if a login is needed. */
async function round() {
  const identified = live.caller && !live.problem ? undefined : call('GET /v1/access:whoami').then((caller) => (live.caller = caller), () => {});
  reading = Promise.all([read(), identified]);
  await drawView(true).catch((error) => {
    // A fault of the page must not leave an old verdict standing.
    reportError(error);
    document.title = 'Quorate';
    patch(byId('verdict'), '');
    patch(byId('main'), trouble(error));
  });
  return !needsLogin();
}

addEventListener('beforeunload', (event) => route.hasEdits?.() && event.preventDefault());

addEventListener('hashchange', async ({ oldURL }) => {
  if (route.hasEdits?.() && !confirm('Your changes to the manifest are not applied. Leave and lose them?')) return history.pushState(null, '', oldURL);
  const before = route;
  ({ route, view } = open());
  if (needsLogin()) return;
  await drawView();
  if (before.kind === route.kind && before.name === route.name) return;
  scrollTo(0, 0);
  byId(route.query.has('filter') ? 'filter' : 'main')?.focus({ preventScroll: true });
});

addEventListener('keydown', (event) => {
  if (event.key !== '/' || /** @type {Element} */ (event.target).closest('input, textarea, dialog')) return;
  event.preventDefault();
  if (byId('filter')) byId('filter').focus();
  else location.hash = '#/containers?filter=';
});

byId('skip').onclick = () => byId('main').focus();

for (;;) {
  await follow(round);
  leaving.abort();
  route.hasEdits = undefined;
  useToken('');
  /** @type {HTMLDialogElement} */ (byId('dialog')).close();
  for (const id of ['sections', 'views', 'verdict', 'account', 'banner']) patch(byId(id), '');
  document.body.classList.remove('outdated');
  await logIn(/** @type {Problem} */ (live.problem));
  Object.assign(live, { caller: undefined, cluster: undefined, problem: undefined });
  ({ route, view } = open());
}

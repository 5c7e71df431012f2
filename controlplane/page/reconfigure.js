// The forms that change a container: its resources, networks, health checks, backups, name and storage, and its clone.

import { all, call, update } from './api.js';
import { adding, form, linesOf, listOf, readValues, wrong } from './form.js';
import { scalar } from './manifest.js';
import { address } from './parts.js';
import { bytes } from './words.js';
/** @import { Form, Item, Job, Values } from './form.js' */

/** @typedef {Api.Container & {spec: Api.ContainerSpec}} Container */

/** Opens a form for the present definition of a container.
 * @param {string} title @param {string} container @param {(it: Container, changed: () => void) => Form | Promise<Form>} describe */
const formOf = (title, container, describe) => form(title, async (changed) => describe(await read(container), changed));

/** @param {string} container */
const read = async (container) => /** @type {Container} */ ((await call('GET /v1/containers/{container}', { container })).container);

/** Changes parts of a definition, unless somebody else has changed it meanwhile.
 * @param {Container} it @param {Partial<Api.ContainerSpec>} parts @param {Job} job */
async function apply({ spec, revision }, parts, job, restart = false) {
  const before = Object.fromEntries(Object.entries(spec).filter(([name]) => name in parts));
  await update('PUT /v1/containers/{spec.name}', { requestId: job.id(), spec: { ...spec, resources: undefined, ...parts }, restart, ifRevision: revision }, [before, parts]);
}

/** Returns the size that a volume has now; 0 if it has none. `size_in_force` in ctl/src/commands/container/set.rs does the same.
 * @param {Container} it */
async function volumeSize({ id, epoch, mirror, runsAs, spec }) {
  if (mirror || epoch === '0') return Number(mirror?.sizeBytes ?? 0);
  const [{ series }, { storage }] = await Promise.all([call('GET /v1/containers:usageHistory', { container: `@${id}` }), call('GET /v1/storages/{storage}', { storage: spec.storage })]);
  const measured = series[0]?.volume?.isShared ? 0 : Number(series[0]?.volume?.bytes ?? 0);
  const defined = Number((runsAs ?? spec).diskBytes) || Number((storage?.loop ?? storage?.rbd ?? storage?.san)?.sizeBytes ?? 0);
  // A file system is smaller than its volume, but never by half. Such a definition waits for the next start.
  return measured && defined > 2 * measured ? measured : Math.max(defined, measured);
}

/** @param {string} name */
export const changeResources = (name) => formOf(`Change the resources of ${name}`, name, async (it) => {
  const { resources, diskBytes } = it.spec;
  const before = { memory: scalar('memoryBytes', resources?.memoryBytes), cpu: scalar('cpuMillis', resources?.cpuMillis), disk: scalar('diskBytes', diskBytes) };
  const size = await volumeSize(it);
  return {
    meaning: 'Memory and CPU change immediately, without a restart.',
    values: { ...before },
    fields: () => [{ key: 'memory', label: 'Memory', hint: 'such as 512MiB or 2GiB', isRequired: true }, { key: 'cpu', label: 'CPU cores', hint: 'such as 1.5', isRequired: true },
      { key: 'disk', label: 'Disk size', hint: `${size ? `its volume has ${bytes(size)}. ` : ''}It cannot shrink. On some storages it grows at the next start.` }],
    async submit({ memory, cpu, disk }, job) {
      const { containers: [wanted] } = await readValues({ containers: [{ memory, cpu, disk }] });
      const grows = disk !== before.disk && disk;
      if (grows && Number(wanted.diskBytes) < size) throw wrong('disk', 'a volume cannot shrink; "Change storage" copies it to a smaller one');
      // A value that was not touched may have been changed by somebody else.
      const [memoryBytes, cpuMillis] = [memory === before.memory ? undefined : wanted.resources?.memoryBytes, cpu === before.cpu ? undefined : wanted.resources?.cpuMillis];
      if (memoryBytes || cpuMillis) {
        await call('POST /v1/containers/{container}:setResources', { requestId: job.id('limits'), container: `@${it.id}`, memoryBytes, cpuMillis }, 20_000);
      }
      if (grows) await apply(await read(`@${it.id}`), { diskBytes: wanted.diskBytes }, job);
    },
  };
});

/** @param {string} name */
export const changeNetworks = (name) => formOf(`Change the networks of ${name}`, name, async (it, changed) => {
  const networks = (await all('networks')).filter(({ role }) => role !== 'NETWORK_ROLE_PRIVATE').map((network) => network.name);
  if (!networks.length) throw new Error('The cluster has no network for containers. An admin adds one under Cluster, Networks.');
  /** @type {Values[]} */
  const rows = it.spec.networks.map((one) => ({ ...one, nameServers: one.nameServers.join(', ') }));
  /** @type {(of: Values, at: number) => Item} */
  const row = (of, at) => ({
    legend: `Interface ${at + 1}`,
    remove: () => rows.splice(at, 1),
    fields: [
      { key: 'network', label: 'Network', options: networks },
      { key: 'address', label: 'Address', hint: 'empty for one from the network' },
      { key: 'mac', label: 'MAC address', hint: 'empty for one that the cluster chooses' },
      { key: 'nameServers', label: 'DNS servers', hint: 'empty for those of the network' },
    ].map((field) => ({ ...field, of, path: `networks[${at}].${field.key}` })),
  });
  const unused = () => networks.find((network) => rows.every((one) => one.network !== network)) ?? networks[0];
  return {
    meaning: 'Networks change at the next start. An interface that stays keeps its address.',
    fields: () => [...rows.map(row), adding('Add an interface', () => rows.push({ network: unused() }), changed),
      it.assignment && { key: 'restart', label: 'Restart the container now', type: 'checkbox' }],
    submit: ({ restart }, job) =>
      apply(it, { networks: rows.map((one) => /** @type {Api.NetworkAttachment} */ ({ ...one, nameServers: listOf(one.nameServers) })) }, job, restart),
  };
});

const CHECKS = { http: 'HTTP request', tcp: 'TCP connection', exec: 'command', ping: 'ping', boot: 'systemd has booted' };

/** Writes a command so that `commandOf` reads the same words. @param {string[]} words */
const commandText = (words) => words.map((word) => (/^[^\s'"\\]+$/.test(word) ? word : `'${word.replaceAll("'", "'\"'\"'")}'`)).join(' ');

/** Splits a command at blanks outside quotes. No shell reads it. @param {string} path @param {string} text */
function commandOf(path, text) {
  const WORD = /(?:'[^']*'|"[^"]*"|[^\s'"])+/g;
  if (text.replace(WORD, '').trim()) throw wrong(path, 'a quote is not closed');
  return (text.match(WORD) ?? []).map((word) => word.replace(/'([^']*)'|"([^"]*)"/g, '$1$2'));
}

/** @param {string} name */
export const changeHealth = (name) => formOf(`Change the health checks of ${name}`, name, (it, changed) => {
  const { probes = [], graceMs, failures } = it.spec.health ?? {};
  /** @type {Values[]} */
  const rows = probes.map((probe) => ({
    kind: Object.keys(CHECKS).find((kind) => kind in probe), port: (probe.http ?? probe.tcp)?.port, path: probe.http?.path,
    // A field of one line would drop the line breaks.
    hasLines: probe.exec?.command.some((word) => word.includes('\n')), command: commandText(probe.exec?.command ?? []), every: scalar('everyMs', probe.everyMs), timeout: scalar('timeoutMs', probe.timeoutMs),
  }));
  /** @type {(of: Values, at: number) => Item} */
  function row(of, at) {
    const field = (/** @type {string} */ path, /** @type {string} */ label, more = {}) => ({ key: path.replace(/.*\./, ''), path: `probes[${at}].${path}`, of, label, ...more });
    return {
      legend: `Check ${at + 1}`,
      remove: () => rows.splice(at, 1),
      fields: [field('kind', 'Kind', { options: CHECKS }),
        /http|tcp/.test(of.kind) && field(`${of.kind}.port`, 'Port', { isRequired: true }),
        of.kind === 'http' && field('http.path', 'Path', { hint: 'empty for /' }),
        of.kind === 'exec' && field('exec.command', 'Command', { type: of.hasLines && 'lines', isRequired: true, hint: 'it passes with exit code 0; no shell reads it' }),
        field('every', 'Interval', { hint: 'such as 10s; empty for the default' }), field('timeout', 'Timeout')],
    };
  }
  /** @type {(one: Values, at: number) => object} */
  const probeOf = ({ kind, port, path, command, every, timeout }, at) => ({
    [kind]: kind === 'exec' ? { command: commandOf(`probes[${at}].exec.command`, command) } : { http: { port, path }, tcp: { port } }[String(kind)] ?? {}, every, timeout,
  });
  return {
    meaning: 'The checks take effect immediately. A container that keeps failing one is restarted.',
    values: { grace: scalar('graceMs', graceMs), failures },
    fields: () => [...rows.map(row), adding('Add a check', () => rows.push({ kind: 'http' }), changed),
      { key: 'grace', label: 'Grace after a start', hint: 'failures within this time do not count; empty for the default' },
      { key: 'failures', label: 'Failures in a row', hint: 'so many make it unhealthy; empty for the default' }],
    async submit({ grace, failures }, job) {
      const { containers: [{ health }] } = await readValues({ containers: [{ health: { probes: rows.map(probeOf), grace, failures } }] });
      await apply(it, { health }, job);
    },
  };
});

/** @param {string} name */
export const changeBackups = (name) => formOf(`Change the backups of ${name}`, name, (it) => ({
  values: { isScheduled: !it.spec.backup?.off, exclude: it.spec.backup?.exclude.join('\n'), pauseMax: scalar('pauseMaxMs', it.spec.backup?.pauseMaxMs) },
  fields: () => [{ key: 'isScheduled', label: 'Include it in scheduled backups', type: 'checkbox' },
    { key: 'pauseMax', label: 'Longest pause', hint: 'such as 30s; empty for that of the target. If it is too short, the backup is not crash-consistent.' },
    { key: 'exclude', label: 'Excluded paths', type: 'lines', hint: 'one a line, such as /var/cache/*' }],
  async submit({ isScheduled, pauseMax, exclude }, job) {
    const { containers: [{ backup }] } = await readValues({ containers: [{ backup: { off: !isScheduled, pauseMax, exclude: linesOf(exclude) } }] });
    await apply(it, { backup: backup && { ...backup, before: it.spec.backup?.before ?? [], after: it.spec.backup?.after ?? [] } }, job);
  },
}));

/** @param {string} name */
export const rename = (name) => formOf(`Rename ${name}`, name, (it) => ({
  meaning: 'Its files, addresses and backups stay. Its host name changes at the next start.',
  values: { name },
  fields: () => [{ key: 'name', label: 'New name', isRequired: true }],
  async submit({ name }, job) {
    await call('POST /v1/containers/{container}:rename', { requestId: job.id(), container: `@${it.id}`, name });
    job.go(address('containers', name));
  },
}));

/** @param {string} name */
export const clone = (name) => formOf(`Clone ${name}`, name, (it) => {
  const snapshots = it.snapshots.filter(({ replaced }) => !replaced?.path).toReversed().map((snapshot) => [snapshot.name, `snapshot ${snapshot.name}`]);
  const present = it.state === 'CONTAINER_STATE_STOPPED' ? ['', 'its present files'] : [NEW_SNAPSHOT, 'a new snapshot'];
  return {
    meaning: 'The clone is on the same storage, has addresses of its own, and stays stopped.',
    values: { name: `${name}-clone`, snapshot: present[0] },
    fields: ({ snapshot }) => [{ key: 'name', label: 'New name', isRequired: true }, { key: 'snapshot', label: 'Copy', options: Object.fromEntries([present, ...snapshots]),
      hint: snapshot === NEW_SNAPSHOT ? `${name} is paused briefly, and keeps the snapshot.` : '' }],
    async submit(values, job) {
      // The snapshot outlasts a refused name, and serves the next try.
      if (values.snapshot === NEW_SNAPSHOT) values.snapshot = await snapshotForClone(it, job, snapshots);
      const request = { requestId: job.id(), container: `@${it.id}`, name: values.name, snapshot: values.snapshot };
      await job.finish(values.name, await call('POST /v1/containers/{container}:clone', request, 20_000));
      job.go(address('containers', values.name));
    },
  };
});

/** No snapshot can have this name. */
const NEW_SNAPSHOT = '(new)';

/** Takes a snapshot of a running container, adds it to `choices`, and returns its name.
 * @param {Container} it @param {Job} job @param {string[][]} choices */
async function snapshotForClone(it, job, choices) {
  const name = `clone-${job.id('snapshot').slice(-8)}`;
  const change = await call('POST /v1/containers/{container}:takeSnapshot', { requestId: job.id('snapshot'), container: `@${it.id}`, name, live: true });
  const finished = job.finish(it.spec.name, change);
  job.say('Taking a snapshot… Keep this dialog open.');
  await finished;
  choices.unshift([name, `snapshot ${name}`]);
  return name;
}

/** @param {string} name */
export const changeStorage = (name) => formOf(`Move ${name} to another storage`, name, async (it) => {
  const storages = (await all('storages')).map((storage) => storage.name).filter((storage) => storage !== it.spec.storage);
  if (!storages.length) throw new Error('The cluster has no other storage. An admin adds one under Cluster, Storages.');
  return {
    meaning: `Its files are copied while it runs. It is then stopped for the rest, and started again. After a failure it is intact on ${it.spec.storage}.`,
    values: { storage: storages[0] },
    fields: () => [{ key: 'storage', label: 'Storage', options: storages }, { key: 'disk', label: 'Disk size', hint: 'empty keeps the size' }],
    async submit({ storage, disk }, job) {
      const { containers: [{ diskBytes }] } = await readValues({ containers: [{ name, disk }] });
      await job.finish(name, await call('POST /v1/containers/{container}:moveToStorage', { requestId: job.id(), container: `@${it.id}`, storage, diskBytes }, 20_000));
    },
  };
});

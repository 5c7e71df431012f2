// Turns values of the API into words and tones. A tone is never shown by its colour alone.

/** @typedef {'good' | 'busy' | 'warn' | 'bad' | 'idle'} Tone */

/** Returns the short word of an enum value, as `best-effort` for `CONTAINER_CLASS_BEST_EFFORT`. @param {string} value */
export function word(value) {
  const prefix = /^(MOVES|PRIVILEGES|AFFINITY|ON_QUORUM_LOSS|SERVICE_MEMBER_STATE|[A-Z]+_[A-Z]+)_/;
  return value.replace(prefix, '').toLowerCase().replaceAll('_', '-').replace('unspecified', '');
}

/** @param {number} number @param {string} one */
export const count = (number, one, many = `${one}s`) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`;
/** @param {string} text */
export const capital = (text) => text.charAt(0).toUpperCase() + text.slice(1);
/** Begins a text of the API with a capital, unless its first word may be a name. @param {string} text */
export const opening = (text) => (/^(it|its|the|a|no|once|there|every|on|this|must|is|confirm|your)\s/.test(text) ? capital(text) : text);
/** Completes a text of the API to a sentence. @param {string} text */
export const sentence = (text) => opening(text).replace(/[^.]$/, '$&.');
/** @param {number} number */
const rounded = (number) => String(Number(number.toPrecision(number < 100 ? 2 : number < 1000 ? 3 : 4)));

/** @param {string | number | undefined} amount */
export function bytes(amount = 0) {
  const power = Math.min(5, Math.floor(Math.log2(Math.max(1, Number(amount))) / 10));
  return `${rounded(Number(amount) / 1024 ** power)} ${['B', 'KiB', 'MiB', 'GiB', 'TiB', 'PiB'][power]}`;
}

/** @param {string | number} amount Bytes a second. */
export const rate = (amount) => `${bytes(amount)}/s`;

/** @param {string | number | undefined} millis */
export const cores = (millis = 0) => `${rounded(Number(millis) / 1000)} ${Number(millis) === 1000 ? 'core' : 'cores'}`;

/** Returns a duration in at most two units, as `3.2 s`, `20 min` or `1 h 30 min`. @param {string | number} ms */
export function span(ms) {
  const millis = Math.round(Number(ms));
  if (millis < 1000) return `${millis} ms`;
  const [seconds, minutes, hours] = [1000, 60_000, 3_600_000].map((unit) => Math.round(millis / unit));
  if (seconds < 60) return `${rounded(millis / 1000)} s`;
  if (seconds < 3600) return twoUnits(seconds, 60, 'min', 's');
  return minutes < 24 * 60 ? twoUnits(minutes, 60, 'h', 'min') : twoUnits(hours, 24, 'd', 'h');
}

/** @param {number} amount In the small unit. @param {number} ratio @param {string} large @param {string} small */
function twoUnits(amount, ratio, large, small) {
  return `${Math.floor(amount / ratio)} ${large}${amount % ratio ? ` ${amount % ratio} ${small}` : ''}`;
}

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: 'medium', hourCycle: 'h23' });
const DAY = new Intl.DateTimeFormat(undefined, { month: 'short', day: 'numeric' });

/** Returns the local time, with the day if that is not today. @param {string | number} unixMs */
export function clock(unixMs) {
  const time = new Date(Number(unixMs));
  return `${time.toDateString() === new Date().toDateString() ? '' : `${DAY.format(time)} `}${TIME.format(time)}`;
}

/** Returns the entries of a map by key. The API gives them in any order. @param {Record<string, string>} map */
export const sorted = (map) => Object.entries(map).sort(([one], [other]) => (one < other ? -1 : 1));

/** Names up to three, and counts the others. @param {string[]} all */
export function some(all) {
  return all.length > 3 ? `${all.slice(0, 3).join(', ')} and ${all.length - 3} more` : all.join(', ');
}

/** @type {Record<string, [string, Tone]>} */
const CONTAINER_STATES = {
  running: ['running', 'good'],
  unplaced: ['not running', 'bad'],
  recovering: ['failing over', 'warn'],
  unmonitored: ['node silent', 'warn'],
  assigned: ['starting', 'busy'],
  held: ['held', 'bad'],
  blocked: ['move stuck', 'bad'],
  stopped: ['stopped', 'idle'],
};

/** @param {Api.ContainerState} state @param {boolean} troubled @returns {[string, Tone]} */
export function containerState(state, troubled) {
  if (state === 'CONTAINER_STATE_RUNNING' && troubled) return ['health checks fail', 'warn'];
  return CONTAINER_STATES[word(state)] ?? [word(state), 'busy'];
}

/** @param {Pick<Api.Node, 'health' | 'intent' | 'role'>} node @returns {[string, Tone]} */
export function nodeState({ health, intent, role }) {
  if (intent === 'NODE_INTENT_MAINTENANCE') return ['maintenance', 'idle'];
  if (health === 'NODE_HEALTH_SUSPECT') return ['silent', 'warn'];
  if (health === 'NODE_HEALTH_FENCING') return ['cut off', 'bad'];
  if (health === 'NODE_HEALTH_FENCED') return ['down', 'bad'];
  if (health === 'NODE_HEALTH_JOINED') return ['never seen', 'warn'];
  if (intent !== 'NODE_INTENT_SCHEDULABLE') return [word(intent), intent === 'NODE_INTENT_DRAINING' ? 'busy' : 'idle'];
  return role === 'NODE_ROLE_STANDBY' ? ['standby', 'idle'] : ['up', 'good'];
}

/** @param {Api.Member} member @param {Api.StatusReply} status @returns {[string, Tone]} */
export function memberState(member, status) {
  if (!member.reachable) return ['unreachable', 'bad'];
  if (member.id === status.leader) return ['leader', 'good'];
  return member.role === 'MEMBER_ROLE_VOTER' ? ['voter', 'good'] : ['learner', 'busy'];
}

/** @param {string} kind Kind of an event. @returns {Tone} */
export function eventTone(kind) {
  if (/fenc|lost|unplaceable|given-up|-held|blocked|failed|tripped|awaits|loss-accepted|damaged/.test(kind)) return 'bad';
  if (/displaced|unready|backs-off|aborted|interrupted|degraded/.test(kind)) return 'warn';
  return /running|-back$|-ready|registered|drained|done|verified|whole/.test(kind) ? 'good' : 'idle';
}

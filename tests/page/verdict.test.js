// The sentence at the top of the page, for states that a playground does not reach quickly.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { judge } from '../../controlplane/page/verdict.js';

/** Returns tone, headline and the titles of the findings, for a well cluster with these changes.
 * @param {{node?: object, status?: object, troubled?: object[], onHold?: string[]}} changes */
function said({ node = {}, status = {}, troubled = [], onHold = [] }) {
  const up = { name: 'n1', health: 'NODE_HEALTH_UP', intent: 'NODE_INTENT_SCHEDULABLE', role: 'NODE_ROLE_ACTIVE', containerCount: 1, faults: [] };
  const well = { alarms: [], members: [], containers: { wanted: 1, running: 1, starting: 0 } };
  const cluster = { nodes: [{ ...up, ...node }], status: { ...well, ...status }, quorum: {}, troubled, troubledCount: troubled.length, onHold };
  const { tone, headline, findings } = judge(/** @type {any} */ (cluster));
  return [tone, headline, ...findings.map((finding) => finding.title)].join(' | ');
}

test('what an operator chose is mentioned, and is no trouble', () => {
  assert.equal(said({ node: { health: 'NODE_HEALTH_FENCED', intent: 'NODE_INTENT_MAINTENANCE' } }), 'good | Everything is well | n1 is in maintenance');
  assert.equal(said({ onHold: ['db'] }), 'good | Everything is well | db: on hold');
});

test('a fencing that waits for a person is not shown as a failover', () => {
  const alarms = ['n1 is silent and cannot be fenced without you: class F0'];
  assert.equal(said({ node: { health: 'NODE_HEALTH_FENCING' }, status: { alarms } }),
    'bad | The cluster needs you | n1 is silent and cannot be fenced without you | n1 is cut off');
});

test('containers with the same trouble share a line', () => {
  const troubled = ['a', 'b', 'c', 'd'].map((name) => ({ name, state: 'CONTAINER_STATE_UNPLACED', text: 'no room' }));
  assert.equal(said({ troubled }), 'bad | 4 containers are in trouble | a, b, c and 1 more: waits for a node');
});

test('a lost storage is a warning while the containers run', () => {
  assert.match(said({ node: { faults: ['cannot use the storage nfs: it hangs'] } }), /^warn \| All containers run, but n1 cannot use the storage nfs/);
});

test('a volume with one copy is a warning, unless only an operator can repair it', () => {
  const alarmed = (/** @type {string[]} */ ...alarms) => said({ status: { alarms } });
  const title = 'db has only one current copy, on n1';
  assert.equal(alarmed(`${title} (on n2: catching up, 42 % done)`), `warn | All containers run, but ${title} | ${title}`);
  assert.match(alarmed(`${title} (on n2: stale, and its node is down)`, '2 more volumes lack a copy; `quoratectl storage show NAME` lists them'), /^warn/);
  assert.equal(alarmed('db has only one copy, on n1: it needs another node that can use storage m'), 'bad | The cluster needs you | db has only one copy, on n1');
  assert.equal(alarmed('disk data has no copy that is known to be up to date (on n1: was current when its node went down); it waits for them'),
    'bad | The cluster needs you | disk data has no copy that is known to be up to date');
});

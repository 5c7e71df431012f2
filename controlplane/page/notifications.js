// The receivers of notifications, and the last messages.

import { call } from './api.js';
import { h } from './dom.js';
import { ensureNew, form, linesOf, listOf, order, wrong } from './form.js';
import { isAdmin } from './live.js';
import { badge, buttons, card, prose, table, titled } from './parts.js';
import { clock, count, span } from './words.js';
/** @import { Field, Job } from './form.js' */
/** @import { View } from './main.js' */

/** Maximum number of messages in the view. */
const SHOWN = 50;

/** @type {Record<string, Field[]>} */
const CHANNELS = {
  mail: [
    { key: 'address', label: 'Mail server', isRequired: true, hint: 'such as smtp://HOST:587 or smtps://HOST:465' },
    { key: 'from', label: 'Sender', isRequired: true }, { key: 'to', label: 'Recipients', isRequired: true },
    { key: 'user', path: 'login', label: 'User', hint: 'empty if the server needs no login' }, { key: 'password', label: 'Password', type: 'password' },
  ],
  webhook: [
    { key: 'address', label: 'URL', isRequired: true },
    { key: 'headers', label: 'Headers', type: 'lines', hint: 'one a line, as Name: value' },
    { key: 'body', label: 'Body', type: 'lines', hint: 'JSON in place of the default, such as {"text": "{{title}}"}' },
  ],
};

/** @type {View} */
export const notificationList = () => async () => {
  const { targets, messages } = await call('GET /v1/notifications');
  return [
    titled('Notifications', count(targets.length, 'target'), buttons([['Add a target', isAdmin(), addTarget]])),
    card('Targets', table(['Name', 'State', 'Destination', 'Receives', 'Actions'], targets.map(targetRow), 'Nobody is told when an alarm begins or ends.')),
    card('Latest messages', table(['Message', 'State', 'Time'], messages.slice(-SHOWN).toReversed().map((it) => [
      [it.title, it.text !== it.title && h('small.fault', {}, prose(it.text))],
      badge(it.incident !== it.number ? ['resolved', 'good'] : it.severity === 'SEVERITY_CRITICAL' ? ['critical', 'bad'] : ['warning', 'warn']),
      h('time', {}, clock(it.atUnixMs))]), 'No alarm has caused a message yet.')),
  ];
};

/** @param {Api.NotificationTarget} it */
const targetRow = ({ name, fault, waiting, destination, pingEveryMs, severity }) => [
  name,
  [badge(fault ? ['unreachable', 'warn'] : waiting ? [`${waiting} waiting`, 'busy'] : ['nothing waiting', 'idle']), fault && h('small.fault', {}, prose(fault))],
  destination,
  pingEveryMs !== '0' ? `a ping every ${span(pingEveryMs)}` : severity === 'SEVERITY_CRITICAL' ? 'critical messages' : 'all messages',
  buttons([['Send a test', isAdmin(), () => testTarget(name)], ['Remove', isAdmin(), () => order(`Remove notification target ${name}`, 'It gets no more messages, and its secrets are deleted.',
    (requestId) => call('DELETE /v1/notificationTargets/{target}', { requestId, target: name }), 'danger'), 'danger']]),
];

/** Sends a test message, and returns its outcome. @param {string} target @param {Job} job */
async function tested(target, job) {
  job.say('Sending a test message…');
  const { member, fault } = await call('POST /v1/notificationTargets/{target}:test', { target }, 30_000);
  return h(`p.note.${fault ? 'warn' : 'good'}`, { role: 'status' }, prose(fault ? `${member} could not send ${target} a test message: ${fault}` : `${member} has sent ${target} a test message.`));
}

/** @param {string} target */
export const testTarget = (target) => form(`Send ${target} a test`, { meaning: 'The member that serves this page sends one message.', submit: (_, job) => tested(target, job) });

export const addTarget = () => form('Add the notification target', async () => {
  const { targets } = await call('GET /v1/notifications');
  return {
    meaning: 'It gets a message when an alarm begins and when it ends, and a test message now.',
    values: { kind: 'mail', severity: 'SEVERITY_WARNING' },
    fields: ({ kind }) => [
      { key: 'name', label: 'Name', isRequired: true },
      { key: 'kind', label: 'Kind', options: Object.keys(CHANNELS) },
      ...CHANNELS[kind],
      { key: 'severity', label: 'Receives', options: { SEVERITY_WARNING: 'all messages', SEVERITY_CRITICAL: 'critical messages' } },
    ],
    async submit({ name, kind, address, from, to, user, password = '', headers, body, severity }, job) {
      ensureNew(targets, name);
      if (/^smtps?:\/\//i.test(address) !== (kind === 'mail')) throw wrong('address', kind === 'mail' ? 'must begin with smtp:// or smtps://' : 'must begin with https:// or http://');
      if (kind === 'mail' && password && !user) throw wrong('login', 'a password needs its user');
      const channel = kind === 'mail' ? { address, from, to: listOf(to), login: user && `${user}:${password}` } : { address, headers: linesOf(headers), body: body?.trim() };
      await call('PUT /v1/notificationTargets/{target.name}', { requestId: job.id(), target: { name, channel, severity } });
      return [h('p', {}, `${name} is added.`), await tested(name, job)];
    },
  };
});

// Events, as sentences.

import { h } from './dom.js';
import { lockLink, searched } from './route.js';
import { state } from './state.js';
import { isBusy } from './stream.js';
import { searchField } from './widgets.js';
import { date, shortId } from './words.js';

const WAIT_ENDS = new Map([
  ['run_done', ', because the run has succeeded'],
  ['run_failed', ', because the run has failed'],
]);

const EVENTS = {
  queued: (who, lock) => [who, ' waits for ', lock],
  granted: (who, lock) => [who, ' got ', lock],
  wait_ended: (who, lock, event) => [who, ' stopped waiting for ', lock, event.reason && (WAIT_ENDS.get(event.reason) ?? ` (${event.reason.replaceAll('_', ' ')})`)],
  released: (who, lock) => [who, ' released ', lock],
  expired: (who, lock) => [who, ' lost ', lock, ', because the lease expired'],
  forced: (who, lock) => [who, ' lost ', lock, ', because an administrator revoked the lease'],
  updated: (who, lock) => (lock === 'it' ? [who, ' changed its value'] : [who, ' changed the value of ', lock]),
};

export function eventTable(events, withLocks) {
  if (withLocks && isBusy()) {
    return h('p', { class: 'quiet' }, 'Too many events to show. Retrying in a few seconds.');
  }
  if (events.length === 0) return h('p', { class: 'quiet' }, 'No recent events. New ones appear here automatically.');
  const firstUndated = events.findIndex((event) => !event.unix_ms);
  const row = (event, place) => {
    const who = state.owners.get(event.lease_id) ?? `Lease ${shortId(event.lease_id)}`;
    const lock = withLocks ? lockLink(event.lock) : 'it';
    const alarming = event.type === 'expired' || event.type === 'forced';
    return h('tr', null,
      h('td', { class: 'time quiet' }, event.unix_ms ? date(event.unix_ms) : place === firstUndated && 'earlier'),
      h('td', { class: alarming ? 'warn' : '' }, (EVENTS[event.type] ?? (() => [`${event.type}: `, who, ' ', lock]))(who, lock, event)));
  };
  return h('table', { class: 'events' }, h('tbody', null, events.map(row)));
}

export function drawEvents() {
  const prefixes = state.status.caller?.read ?? [];
  return [
    h('div', { class: 'search' }, searchField('lock name prefix')),
    prefixes.length > 1 && !searched() && h('p', { class: 'quiet' }, `These are the events of ${prefixes[0]}. You may also read ${prefixes.slice(1).join(', ')}.`),
    eventTable(state.events, true),
  ];
}

// Events, as sentences.

import { h } from './dom.js';
import { coverageNotes, drawRecord } from './record.js';
import { lockLink, searched } from './route.js';
import { spanTable } from './spans.js';
import { state } from './state.js';
import { MAX_EVENTS, isBusy } from './stream.js';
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

/** How far back the record continues the events of a prefix, and with how many spans. */
const EARLIER = { range: '24h', spans: 100 };

export function eventTable(events, withLocks) {
  const { feed } = state;
  const warning = isBusy() ? 'Too many events to follow. This list is paused for a few seconds.' : feed?.problem;
  const empty = feed?.isLoaded ? 'No recent events. New ones appear here automatically.' : 'Loading…';
  const firstUndated = events.findIndex((event) => !event.unix_ms);
  const row = (event, place) => {
    const who = state.owners.get(event.lease_id) ?? `Lease ${shortId(event.lease_id)}`;
    const lock = withLocks ? lockLink(event.lock) : 'it';
    const alarming = event.type === 'expired' || event.type === 'forced';
    return h('tr', null,
      h('td', { class: 'time quiet' }, event.unix_ms ? date(event.unix_ms) : place === firstUndated && 'earlier'),
      h('td', { class: alarming ? 'warn' : '' }, (EVENTS[event.type] ?? (() => [`${event.type}: `, who, ' ', lock]))(who, lock, event)));
  };
  return h('div', null,
    warning ? h('p', { class: 'warn' }, warning) : events.length === 0 && h('p', { class: 'quiet' }, empty),
    events.length > 0 && h('table', { class: 'events' }, h('tbody', null, events.map(row))));
}

/** The cluster stores only its last events, so on a busy cluster, those of a quiet prefix are only in the record. */
export const earlierQuery = () => (searched() ? { path: '/v1/record', filter: { prefix: searched(), page_size: EARLIER.spans }, range: EARLIER.range } : null);

function drawEarlier() {
  const { feed } = state;
  if (!searched() || !feed?.isLoaded || feed.events.length >= MAX_EVENTS) return null;
  const key = (it) => `${it.queued_position} ${it.lock}`;
  const shown = new Set(feed.events.map(key));
  // The record is read less often than events arrive. A span that has ended since then is not current any more.
  const ended = new Set(feed.events.map((event) => `${event.lease_id} ${event.lock}`));
  return drawRecord(earlierQuery(), (page) => {
    const current = page.current.filter((span) => !ended.has(`${span.lease_id} ${span.lock}`)).slice(0, EARLIER.spans);
    const spans = [...current, ...page.spans].filter((span) => !shown.has(key(span)));
    return spans.length > 0 && [
      h('h2', null, 'Earlier holds and waits'),
      spanTable(spans, [], page.coverage, ['lock', 'owner']),
      h('p', { class: 'quiet' }, page.next_cursor ? 'Only the newest are shown.' : 'Only the last 24 hours are shown.', ' The page of a lock has its whole timeline.'),
      coverageNotes(page.coverage),
    ];
  });
}

export function drawEvents() {
  const prefixes = state.status.caller?.read ?? [];
  return [
    h('div', { class: 'search' }, searchField('lock name prefix')),
    prefixes.length > 1 && !searched() && h('p', { class: 'quiet' }, `These are the events of ${prefixes[0]}. You may also read ${prefixes.slice(1).join(', ')}.`),
    eventTable(state.feed?.events ?? [], true),
    drawEarlier(),
  ];
}

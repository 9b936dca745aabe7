// The page of one lock: its holders and its queue.

import { endDelay, free } from './dialogs.js';
import { h } from './dom.js';
import { eventTable } from './events.js';
import { drawHistory } from './jobs.js';
import { lifeline, mood, renewal } from './renewal.js';
import { backLink, leaseLink, lockLink } from './route.js';
import { mayFree } from './session.js';
import { state } from './state.js';
import { fact, listed } from './widgets.js';
import { DELAYS, NEVER_MS, count, duration, left, owner, since } from './words.js';

/** Holders and waiting requests that are shown of one lock. */
export const MAX_HOLDERS = 10;
const MAX_WAITING = 100;

export function drawLock(data, name) {
  const holders = data.holders.slice(0, MAX_HOLDERS).map((holder, place) => {
    const lease = data.leases[place];
    const alive = renewal(holder, data.at);
    const others = (lease?.holds ?? []).map((hold) => hold.lock).filter((lock) => lock !== name);
    const metadata = Object.entries(lease?.metadata ?? {}).map(([key, value]) => `${key}: ${value}`).join('\n');
    return h('div', { class: 'card' },
      h('div', { class: 'top' }, h('b', null, owner(holder.owner)), h('span', { class: mood(alive) }, alive.text)),
      lifeline(holder, alive),
      h('dl', null,
        fact('Held for', data.holders.length > 1 && duration(since(holder.age_ms, data.at))),
        fact('Mode', holder.mode !== 'exclusive' && (holder.permits ? `${holder.permits} of ${data.limit} permits` : holder.mode)),
        fact('Value', holder.value),
        fact('Fencing token', h('code', null, String(holder.token))),
        fact('Lease', leaseLink(holder.lease_id)),
        fact('Metadata', metadata),
        fact('Also holds', others.length > 0 && listed(others))),
      mayFree(name) && h('div', { class: 'actions' }, h('button', { onclick: () => free(data, holder, lease, others) }, 'Force-release…')));
  });
  const queue = data.queue.slice(0, MAX_WAITING).map((waiter) => h('tr', null,
    h('td', { class: 'place' }, String(waiter.place)),
    h('td', null, owner(waiter.owner), waiter.place === 1 && data.first_waits_for && h('div', { class: 'quiet' }, whyWaiting(data, name)),
      waiter.away && h('div', { class: 'quiet' }, 'Disconnected, so others go first')),
    h('td', { class: 'number' }, waiter.waiting_ms === undefined ? '' : duration(since(waiter.waiting_ms, data.at))),
    h('td', { class: 'number' }, duration(left(waiter.wait_remaining_ms, data.at)))));
  const [holder] = data.holders;
  const summary = holder
    ? ['Held by ', h('b', null, owner(holder.owner)), data.holder_count > 1 && ` and ${data.holder_count - 1} more`, ` for ${duration(since(holder.age_ms, data.at))}.`]
    : [data.delay || data.queue.length > 0 ? 'Nobody holds it.' : 'It is free.'];
  const delay = data.delay && [
    h('p', { class: 'warn' }, data.delay.remaining_ms >= NEVER_MS
      ? 'Nobody can get it until an administrator frees it: it was held without a TTL before a restore.'
      : `Nobody ${holder ? 'else ' : ''}can get it for another ${duration(left(data.delay.remaining_ms, data.at))}: it is ${DELAYS[data.delay.reason]}.`),
    mayFree(name) && !holder && data.delay.reason !== 'restored' && h('button', { onclick: () => endDelay(name, data.delay) }, 'End this delay…'),
  ];
  // The history already tells when its holds began and ended.
  const recorded = new Set(data.history.holds.map((hold) => hold.token));
  const events = state.events.filter((event) => event.type === 'updated' || !recorded.has(event.token));
  return [
    backLink(),
    h('h1', { class: 'name' }, name),
    h('p', null, state.notice?.lock === name && h('span', { role: 'status' }, state.notice.text, ' '), ...summary),
    delay,
    holders.length > 0 && h('div', { class: 'cards' }, holders),
    queue.length > 0 && [
      h('h2', null, `${count(data.queue_length, 'request is waiting', 'requests are waiting')}, first come, first served`),
      h('table', null,
        h('thead', null, h('tr', null, h('th', null, ''), h('th', null, 'Who'), h('th', { class: 'number' }, 'Waiting for'), h('th', { class: 'number' }, 'Times out in'))),
        h('tbody', null, queue)),
      data.queue_length > queue.length && h('p', { class: 'quiet' }, `The first ${queue.length} are shown.`),
    ],
    ...drawHistory(data.history),
    (events.length > 0 || recorded.size === 0) && [h('h2', null, recorded.size > 0 ? 'Other recent events' : 'Recent events'), eventTable(events, false)],
  ];
}

function whyWaiting(data, name) {
  const { lock, reason, holder_owner: holder } = data.first_waits_for;
  if (lock === name) return 'next, as soon as the lock is free';
  const why = reason === 'held' ? `held by ${owner(holder)}` : DELAYS[reason] ?? 'about to be granted';
  return ['also waits for ', lockLink(lock), `, which is ${why}`];
}

// The page of one lock: its holders and its queue.

import { get } from './api.js';
import { endDelay, free } from './dialogs.js';
import { h } from './dom.js';
import { eventTable } from './events.js';
import { isStale, left, since } from './freshness.js';
import { drawHistory } from './jobs.js';
import { getLease, otherLocks } from './leases.js';
import { lifeline, mood, renewal } from './renewal.js';
import { backLink, leaseLink, lockLink } from './route.js';
import { mayFree } from './session.js';
import { state } from './state.js';
import { remember } from './stream.js';
import { drawTimeline } from './timeline.js';
import { fact, listed } from './widgets.js';
import { DELAYS, NEVER_MS, count, duration, encode, owner } from './words.js';

/** More holders than this are rows of a table, and their leases are not read with each refresh. */
const MAX_CARDS = 3;
const MAX_WAITING = 100;

export async function getLock(name) {
  const answer = await get(`/v1/locks?name=${encode(name)}&consistency=stale`);
  [...answer.holders, ...answer.queue].forEach(remember);
  answer.leases = answer.holders.length <= MAX_CARDS ? await Promise.all(answer.holders.map(getLease)) : null;
  answer.history = await get(`/console/job?lock=${encode(name)}`);
  return answer;
}

const modeOf = (holder, data) => (holder.permits ? `${holder.permits} of ${data.limit} permits` : holder.mode);

function releaseButton(data, holder, lease) {
  return mayFree(data.lock) && h('button', { disabled: isStale(), onclick: () => free(data, holder, lease) }, 'Force-release…');
}

function holderCard(data, holder, lease) {
  const alive = renewal(holder);
  const others = otherLocks(lease, data.lock);
  const metadata = Object.entries(lease?.metadata ?? {}).map(([key, value]) => `${key}: ${value}`).join('\n');
  return h('div', { class: 'card holder' },
    h('div', { class: 'top' }, h('b', null, owner(holder.owner)), h('span', { class: mood(alive) }, alive.text)),
    lifeline(holder, alive),
    h('dl', null,
      fact('Held for', data.holders.length > 1 && duration(holder.age_ms)),
      fact('Mode', holder.mode !== 'exclusive' && modeOf(holder, data)),
      fact('Value', holder.value),
      fact('Fencing token', h('code', null, String(holder.token))),
      fact('Lease', leaseLink(holder.lease_id)),
      fact('Metadata', metadata),
      fact('Also holds', others.length > 0 && listed(others))),
    mayFree(data.lock) && h('div', { class: 'actions' }, releaseButton(data, holder, lease)));
}

function holderTable(data) {
  const row = (holder) => {
    const alive = renewal(holder);
    return h('tr', null,
      h('td', null, owner(holder.owner), holder.value && h('div', { class: 'quiet' }, holder.value)),
      h('td', { class: 'whole' }, modeOf(holder, data)),
      h('td', { class: 'whole', 'data-label': 'held for' }, duration(holder.age_ms)),
      h('td', { class: 'whole' }, h('span', { class: mood(alive) }, alive.text)),
      h('td', { class: 'name whole', 'data-label': 'fencing token' }, String(holder.token)),
      h('td', { class: 'whole', 'data-label': 'lease' }, leaseLink(holder.lease_id)),
      h('td', { class: 'number' }, releaseButton(data, holder)));
  };
  const byOwner = (one, other) => owner(one.owner).localeCompare(owner(other.owner), 'en', { numeric: true });
  return h('table', { class: 'fold holders' },
    h('thead', null, h('tr', null, ['Holder', 'Mode', 'Held for', 'Last renewal', 'Fencing token', 'Lease', ''].map((title) => h('th', null, title)))),
    h('tbody', null, data.holders.toSorted(byOwner).map(row)));
}

function drawHolders(data) {
  if (data.holders.length === 0) return null;
  return [
    data.leases ? h('div', { class: 'cards' }, data.holders.map((holder, place) => holderCard(data, holder, data.leases[place]))) : holderTable(data),
    data.holder_count > data.holders.length && h('p', { class: 'quiet' }, `${data.holders.length.toLocaleString('en')} of ${data.holder_count.toLocaleString('en')} holders are shown.`),
  ];
}

function drawQueue(data) {
  const rows = data.queue.slice(0, MAX_WAITING).map((waiter) => h('tr', null,
    h('td', { class: 'place' }, String(waiter.place)),
    h('td', null, owner(waiter.owner), waiter.place === 1 && data.first_waits_for && h('div', { class: 'quiet' }, whyWaiting(data, data.lock)),
      waiter.away && h('div', { class: 'quiet' }, 'Disconnected, so others go first')),
    h('td', { class: 'number' }, waiter.waiting_ms === undefined ? '' : duration(since(waiter.waiting_ms, data.at))),
    h('td', { class: 'number' }, duration(left(waiter.wait_remaining_ms, data.at)))));
  return rows.length > 0 && [
    h('h2', null, `${count(data.queue_length, 'request is waiting', 'requests are waiting')}, first come, first served`),
    h('table', null,
      h('thead', null, h('tr', null, h('th', null, ''), h('th', null, 'Who'), h('th', { class: 'number' }, 'Waiting for'), h('th', { class: 'number' }, 'Times out in'))),
      h('tbody', null, rows)),
    data.queue_length > rows.length && h('p', { class: 'quiet' }, `The first ${rows.length} are shown.`),
  ];
}

function summarize(data) {
  const [holder] = data.holders;
  if (isStale()) {
    return holder ? [`Last known holder: ${owner(holder.owner)}`, data.holder_count > 1 && ` and ${data.holder_count - 1} more`, '.'] : ['Last known state: no holder.'];
  }
  if (!holder) return [data.delay || data.queue.length > 0 ? 'Nobody holds it.' : 'It is free.'];
  return ['Held by ', h('b', null, owner(holder.owner)), data.holder_count > 1 ? ` and ${data.holder_count - 1} more.` : ` for ${duration(holder.age_ms)}.`];
}

function drawDelay({ lock, delay, holders: [holder], at }) {
  return delay && [
    h('p', { class: 'warn' }, delay.remaining_ms >= NEVER_MS
      ? 'Nobody can get it until an administrator frees it: it was held without a TTL before a restore.'
      : `Nobody ${holder ? 'else ' : ''}can get it for another ${duration(left(delay.remaining_ms, at))}: it is ${DELAYS[delay.reason]}.`),
    mayFree(lock) && !holder && delay.reason !== 'restored' && h('button', { disabled: isStale(), onclick: () => endDelay(lock, delay) }, 'End this delay…'),
  ];
}

export function drawLock(data, name) {
  // The history already tells when its holds began and ended.
  const recorded = new Set(data.history.holds.map((hold) => hold.token));
  const events = (state.feed?.events ?? []).filter((event) => event.type === 'updated' || !recorded.has(event.token));
  return [
    backLink(),
    h('h1', { class: 'name' }, name),
    h('p', null, state.notice?.lock === name && h('span', { role: 'status' }, state.notice.text, ' '), ...summarize(data)),
    // One element, so that the timeline keeps its place and its focus while holders come and go.
    h('div', null, drawDelay(data), drawHolders(data), drawQueue(data), drawHistory(data.history)),
    drawTimeline('lock', name),
    (events.length > 0 || recorded.size === 0) && [h('h2', null, recorded.size > 0 ? 'Other recent events' : 'Recent events'), eventTable(events, false)],
  ];
}

function whyWaiting(data, name) {
  const { lock, reason, holder_owner: holder } = data.first_waits_for;
  if (lock === name) return 'next, as soon as the lock is free';
  const why = reason === 'held' ? `held by ${owner(holder)}` : DELAYS[reason] ?? 'about to be granted';
  return ['also waits for ', lockLink(lock), `, which is ${why}`];
}

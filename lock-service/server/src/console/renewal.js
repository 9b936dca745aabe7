// Whether the holder of a lease is alive.

import { h } from './dom.js';
import { state } from './state.js';
import { NEVER_MS, ago, duration, left } from './words.js';

/** When a lease was renewed last, and whether a healthy client would have renewed it by now. */
export function renewal(lease, at) {
  if (lease.remaining_ms >= NEVER_MS) return { remaining: Infinity, text: 'never expires' };
  // Without a majority, nothing is renewed and nothing expires.
  if (!state.cluster?.leader || state.lostAt !== null) return { remaining: lease.remaining_ms, text: 'unknown without a quorum' };
  const remaining = left(lease.remaining_ms, at);
  const silence = lease.ttl_ms - remaining;
  // While a lease waits for its first lock, it lives as long as its request.
  if (silence < 0) return { remaining, text: 'in a queue' };
  const isLate = silence > lease.ttl_ms / 2;
  return { remaining, isLate, silence, text: remaining === 0 ? 'expired' : `renewed ${ago(silence)}` };
}

export const mood = (alive) => ({ true: 'warn', false: 'good' })[alive.isLate] ?? 'quiet';

/** The remaining time of a lease, and what is usual. */
export function lifeline(lease, alive) {
  if (alive.silence === undefined) return null;
  return [
    h('span', { class: `bar ${mood(alive)}` }, h('i', { width: `${(100 * alive.remaining) / lease.ttl_ms}%` })),
    h('div', { class: 'top quiet' }, h('span', null, `Healthy clients renew it every ${duration(lease.ttl_ms / 3)}.`), h('span', null, `It expires in ${duration(alive.remaining)} unless renewed.`)),
  ];
}

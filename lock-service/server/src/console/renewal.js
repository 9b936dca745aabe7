// Whether the holder of a lease is alive.

import { h } from './dom.js';
import { isStale } from './freshness.js';
import { NEVER_MS, ago, fineDuration } from './words.js';

/**
 * When a lease was renewed last, and whether a healthy client would have renewed it by then. This describes the moment
 * of the answer. It must not count on from there, because the page does not see the renewals since then.
 */
export function renewal(lease) {
  const remaining = lease.remaining_ms;
  if (remaining >= NEVER_MS) return { remaining: Infinity, text: 'never expires' };
  if (isStale()) return { remaining, text: 'last renewal unknown' };
  const silence = lease.ttl_ms - remaining;
  // While a lease waits for its first lock, it lives as long as its request.
  if (silence < 0) return { remaining, text: 'in a queue' };
  return { remaining, isLate: silence > lease.ttl_ms / 2, silence, text: `renewed ${ago(silence)}` };
}

export const mood = (alive) => ({ true: 'warn', false: 'good' })[alive.isLate] ?? 'quiet';

/** The remaining time of a lease, and what is usual. */
export function lifeline(lease, alive) {
  if (alive.silence === undefined) return null;
  return [
    h('span', { class: `bar ${mood(alive)}` }, h('i', { width: `${(100 * alive.remaining) / lease.ttl_ms}%` })),
    h('div', { class: 'top quiet' }, h('span', null, `Healthy clients renew it every ${fineDuration(lease.ttl_ms / 3)}.`), h('span', null, `It expires in ${fineDuration(alive.remaining)} unless renewed.`)),
  ];
}

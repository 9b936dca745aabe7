// The record's holds, waits and stalls, in words and as a table.

import { h } from './dom.js';
import { timelineLink } from './record.js';
import { date, fineDuration } from './words.js';

/** @typedef {object} Span A hold or a wait, from `GET /v1/record`. */

const HOLD_ENDS = new Map([
  ['released', 'released'],
  ['cancelled', 'released: the request was cancelled'],
  ['expired', 'lost: the lease expired'],
  ['forced', 'lost: an administrator revoked the lease'],
]);
const SPAN_WAIT_ENDS = new Map([
  ['granted', 'waited, and got the lock'],
  ['timed_out', 'wait timed out'],
  ['cancelled', 'wait cancelled'],
  ['refused', 'refused: the lock was not free'],
  ['run_over', 'wait ended: another holder finished the run'],
  ['expired', 'wait ended: the lease expired'],
  ['forced', 'wait ended: an administrator revoked the lease'],
]);
const STALLS = new Map([
  ['paused', 'was paused'],
  ['no_commits', 'applied no entries'],
  ['down', 'was down'],
]);

/**
 * @param {Span} span
 * @returns {'hold'|'loss'|'wait'|'failed-wait'}
 */
export function outcome({ kind, end }) {
  if (kind === 'hold') return end === 'expired' || end === 'forced' ? 'loss' : 'hold';
  return !end || end === 'granted' ? 'wait' : 'failed-wait';
}

/** @param {Span} span */
export function ending({ kind, end }) {
  if (!end) return kind === 'hold' ? 'still held' : 'still waiting';
  return (kind === 'hold' ? HOLD_ENDS : SPAN_WAIT_ENDS).get(end) ?? `${kind} ended: ${end}`;
}

/** A span that has not ended counts until the record was read. */
export const endOf = (span, coverage) => span.ended_unix_ms ?? Math.max(span.began_unix_ms, coverage.readUnixMs);

export const describeStall = (stall) => `Node ${stall.node} ${STALLS.get(stall.kind) ?? `stalled (${stall.kind})`} for ${fineDuration(stall.ended_unix_ms - stall.began_unix_ms)}.`;

/** The time of a date, with the day only if it is not that of `beside`. */
export function dateBeside(unixMs, beside) {
  const [day, time] = date(unixMs).split(' ');
  return date(beside).startsWith(day) ? time : `${day} ${time}`;
}

/**
 * The last end comes first, so that a stall stands beside the losses that it caused.
 * @param {Span[]} spans
 * @param {object[]} stalls
 * @param {object} coverage
 * @param {('lock'|'owner')[]} names The columns that say whose span it is.
 */
export function spanTable(spans, stalls, coverage, names) {
  const titles = ['Began', ...names.map((name) => ({ lock: 'Lock', owner: 'Owner' })[name]), 'Access token', 'Duration', 'Last renewal', 'End'];
  const began = (it) => h('td', { class: 'whole' }, date(it.began_unix_ms));
  const spanRow = (span) => h('tr', null,
    began(span),
    names.map((name) => h('td', { title: span.token && `fencing token ${span.token}` }, name === 'lock' ? timelineLink('lock', span.lock) : span.owner || '(no name)')),
    h('td', { 'data-label': span.access_token && 'access token' }, span.access_token),
    h('td', { class: 'whole', 'data-label': 'for' }, fineDuration(endOf(span, coverage) - span.began_unix_ms)),
    h('td', { class: 'whole', 'data-label': span.renewed_unix_ms && 'renewed' }, span.renewed_unix_ms && dateBeside(span.renewed_unix_ms, span.began_unix_ms)),
    h('td', null, h('span', { class: { loss: 'bad', 'failed-wait': 'warn' }[outcome(span)] }, ending(span)),
      span.end && h('span', { class: 'quiet whole' }, ` at ${dateBeside(span.ended_unix_ms, span.began_unix_ms)}`)));
  const stallRow = (stall) => h('tr', { class: 'stalled' }, began(stall), h('td', { colspan: titles.length - 1 }, describeStall(stall)));
  const order = (it) => it.ended_unix_ms ?? Number.MAX_SAFE_INTEGER;
  const rows = [...spans, ...stalls].sort((one, other) => order(other) - order(one));
  return h('table', { class: 'fold spans' },
    h('thead', null, h('tr', null, titles.map((title) => h('th', null, title)))),
    h('tbody', null, rows.map((it) => (it.lock ? spanRow(it) : stallRow(it)))));
}

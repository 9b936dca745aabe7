// Reads the nodes' record of past holds and waits, for a range of time that people choose.

import { get, isFailedRequest } from './api.js';
import { h } from './dom.js';
import { chosen, route, setOption } from './route.js';
import { redraw, soon } from './schedule.js';
import { state } from './state.js';
import { optionButton } from './widgets.js';
import { count, date, encode } from './words.js';

/** A query can cost a node a second. */
const RECORD_EVERY_MS = 10000;
const MINUTE_MS = 60000;
const RANGES = { '1min': MINUTE_MS, '15min': 15 * MINUTE_MS, '1h': 60 * MINUTE_MS, '24h': 24 * 60 * MINUTE_MS };

/**
 * @typedef {object} RecordQuery
 * @property {string} path
 * @property {Object<string, string|number>} filter
 * @property {string} range A key of `RANGES`.
 * @property {?number} [until] The end of the range, in milliseconds since 1970. The default is now.
 */

/** @returns {{range: string, until: ?number}} The range that the address names. */
export function chosenRange() {
  const until = route().options.get('until');
  return { range: chosen('range', RANGES, '1h'), until: /^[1-9]\d{0,13}$/.test(until) ? Number(until) : null };
}

let isReading = false;

/**
 * Reads the record in the background, if the query is new or its answer is old. Only one query runs at a time, also
 * while somebody types a prefix.
 * @param {?RecordQuery} query
 */
export async function readRecord(query) {
  if (!query) return;
  const key = JSON.stringify(query);
  if (state.record?.key !== key) state.record = { key, answer: null, problem: null, dueAt: 0 };
  const { record, status } = state;
  if (isReading || performance.now() < record.dueAt) return;
  isReading = true;
  const end = query.until ?? status.unix_ms;
  const parameters = new URLSearchParams({ ...query.filter, since_unix_ms: Math.max(0, end - RANGES[query.range]) });
  if (query.until) parameters.set('until_unix_ms', query.until);
  try {
    record.answer = await get(`${query.path}?${parameters}`);
    record.answer.coverage.readUnixMs = query.until ? status.unix_ms : record.answer.coverage.until_unix_ms;
    record.problem = null;
  } catch (error) {
    if (!isFailedRequest(error)) throw error;
    record.problem = error.message;
    if (error.status < 500) record.answer = null;
  } finally {
    record.dueAt = performance.now() + RECORD_EVERY_MS;
    isReading = false;
  }
  if (state.record === record) redraw();
  else soon(0);
}

/**
 * @param {RecordQuery} query
 * @param {(answer: object) => any} drawAnswer
 */
export function drawRecord(query, drawAnswer) {
  const { answer, problem } = state.record?.key === JSON.stringify(query) ? state.record : {};
  return h('div', null,
    problem && h('p', { class: 'warn' }, `${answer ? 'This is stale. ' : ''}The record cannot be read: ${problem}`),
    answer ? h('div', { class: problem && 'old' }, drawAnswer(answer)) : !problem && h('p', { class: 'quiet' }, 'Reading the record…'));
}

export function rangeControls() {
  const { range, until } = chosenRange();
  const onchange = ({ target }) => {
    if (!target.validity.valid) return;
    setOption('until', target.value ? new Date(target.value).getTime() : null);
    // Each typed digit is a change.
    soon(500);
  };
  const value = date(until ?? state.status.unix_ms).replace(' ', 'T');
  return h('div', { class: 'range' },
    h('div', { class: 'filters', role: 'group', 'aria-label': 'Range' }, Object.keys(RANGES).map((name) => optionButton('range', name, name.replace(/\d+/, '$& '), name === range))),
    h('div', { class: 'filters' },
      h('label', { class: 'quiet' }, 'until ', h('input', { type: 'datetime-local', step: 1, min: '2000-01-01T00:00', max: '2999-12-31T23:59', value, onchange })),
      optionButton('until', null, 'now', until === null)));
}

/** A link to the timeline of a lock or an owner, in the range that is shown now. */
export function timelineLink(view, name) {
  const options = new URLSearchParams([...route().options].filter(([option]) => option === 'range' || option === 'until'));
  return h('a', { href: `#/${view}/${encode(name)}${options.size > 0 ? `?${options}` : ''}`, class: view === 'lock' && 'name' }, name);
}

const GAPS = new Map([
  ['not_begun', 'the record had not begun'],
  ['snapshot', 'the node got a snapshot instead of the entries'],
  ['disk', 'the disk was full, too slow, or failed'],
  ['evicted_busy', 'the record is full, and has dropped holds of busy locks'],
  ['evicted_quiet', 'the record is full, and has dropped holds, but no losses'],
  ['evicted_losses', 'the record is full, and has dropped even losses'],
]);
const MAX_GAP_NOTES = 5;

export const describeGap = (gap) => `Gap from ${date(gap.began_unix_ms)} to ${date(gap.ended_unix_ms)}: ${GAPS.get(gap.reason) ?? gap.reason}.`;

/** Where an answer comes from, and what it may lack. */
export function coverageNotes({ node, gaps, unreachable, until_unix_ms: until }) {
  return h('div', { class: 'notes quiet' },
    gaps.slice(-MAX_GAP_NOTES).map((gap) => h('p', { class: gap.reason !== 'not_begun' && 'warn' }, describeGap(gap))),
    gaps.length > MAX_GAP_NOTES && h('p', { class: 'warn' }, `The record has ${count(gaps.length - MAX_GAP_NOTES, 'earlier gap', 'earlier gaps')} in this range.`),
    unreachable.length > 0 && h('p', { class: 'warn' }, `The stalls of ${unreachable.join(', ')} are unknown: no response.`),
    h('p', null, `From the record of node ${node}, until ${date(until)}.`));
}

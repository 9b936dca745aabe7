// The timeline of a lock or an owner: bars for its holds and waits, beside the nodes' stalls and the record's gaps.

import { h } from './dom.js';
import { chosenRange, coverageNotes, describeGap, drawRecord, rangeControls } from './record.js';
import { backLink, chosen, route } from './route.js';
import { dateBeside, describeStall, endOf, ending, outcome, spanTable } from './spans.js';
import { state } from './state.js';
import { listed, oneLine, optionButton } from './widgets.js';
import { date, fineDuration, owner } from './words.js';

/** Further owners or locks share the last lane. */
const MAX_LANES = 12;
/** The table has more rows on request. */
const FIRST_ROWS = 50;
const ROW_CHOICES = { first: FIRST_ROWS, all: Infinity };
const LEGEND = { hold: 'hold', loss: 'lost hold', wait: 'wait', 'failed-wait': 'failed wait', stall: 'stall', missing: 'gap in the record' };

/**
 * @param {'lock'|'owner'} by
 * @param {string} name
 * @returns {import('./record.js').RecordQuery}
 */
export function timelineQuery(by, name) {
  const cursor = route().options.get('cursor');
  return { path: '/v1/record', filter: { [by]: name, ...(cursor && { cursor }) }, ...chosenRange() };
}

/** Draws the part of a time that is within the range. */
function bar(kind, began, ended, title, { since_unix_ms: first, until_unix_ms: last }) {
  const percent = (unixMs) => 100 * Math.min(1, Math.max(0, (unixMs - first) / Math.max(1, last - first)));
  const [from, to] = [percent(began), percent(ended)];
  return h('span', { class: `span ${kind}${ended > last ? ' cut' : ''}`, role: 'img', title, left: `${from}%`, width: `${to - from}%` });
}

const lane = (label, bars) => h('div', { class: 'lane' }, oneLine('', label), h('div', { class: 'track' }, bars));

function spanLanes(spans, coverage, laneName) {
  const nameOf = (span) => span[laneName] || '(no name)';
  const spanBar = (span) => {
    const ended = endOf(span, coverage);
    const title = `${nameOf(span)}, from ${date(span.began_unix_ms)} for ${fineDuration(ended - span.began_unix_ms)}, ${ending(span)}`;
    return bar(outcome(span), span.began_unix_ms, ended, title, coverage);
  };
  const hasLoss = ([, own]) => own.some((span) => outcome(span) === 'loss');
  const groups = [...Map.groupBy(spans, nameOf)].sort((one, other) => hasLoss(other) - hasLoss(one));
  const rest = groups.length > MAX_LANES ? groups.splice(MAX_LANES - 1) : [];
  groups.sort(([one], [other]) => one.localeCompare(other, 'en', { numeric: true }));
  if (rest.length > 0) groups.push([`${rest.length.toLocaleString('en')} others`, rest.flatMap(([, own]) => own)]);
  return groups.map(([name, own]) => lane(name, own.map(spanBar)));
}

/** The end of the part of the range that has more spans than one page. `null` if the page has all. */
const unreadUntil = (page) => (page.next_cursor ? page.spans.at(-1)?.ended_unix_ms ?? page.coverage.until_unix_ms : null);

function drawLanes(page, spans, laneName) {
  const { coverage } = page;
  const { since_unix_ms: first, until_unix_ms: last } = coverage;
  const stallBar = (stall) => bar('stall', stall.began_unix_ms, stall.ended_unix_ms, describeStall(stall), coverage);
  const gapBar = (gap) => bar('missing', gap.began_unix_ms, gap.ended_unix_ms, describeGap(gap), coverage);
  const unread = unreadUntil(page);
  return h('div', { class: 'card timeline' },
    spanLanes(spans, coverage, laneName),
    [...Map.groupBy(coverage.stalls, (stall) => stall.node)].map(([node, stalls]) => lane(`Node ${node}`, stalls.map(stallBar))),
    coverage.gaps.length > 0 && lane('Gaps', coverage.gaps.map(gapBar)),
    unread && lane('Not loaded', bar('missing', first, unread, 'This range has more holds and waits than are shown.', coverage)),
    h('div', { class: 'lane' }, h('div', { class: 'axis' }, h('span', null, date(first)), h('span', null, dateBeside((first + last) / 2, first)), h('span', null, dateBeside(last, first)))),
    h('p', { class: 'legend quiet' }, Object.entries(LEGEND).map(([kind, meaning]) => h('span', null, h('span', { class: `span ${kind}` }), ` ${meaning}`))));
}

/** Answers who held a lock at the end of the range. */
function holdersAt(unixMs, page, spans, isFirstPage) {
  const holders = spans.filter((span) => span.kind === 'hold' && span.began_unix_ms <= unixMs && (span.ended_unix_ms ?? Infinity) > unixMs);
  if (holders.length > 0) return h('p', null, `At ${date(unixMs)}, it was held by `, listed(holders, (span) => h('b', null, owner(span.owner))), '.');
  const isUncertain = !isFirstPage || page.coverage.gaps.some((gap) => gap.ended_unix_ms >= unixMs) || unreadUntil(page) > unixMs;
  return h('p', null, `No hold is recorded at ${date(unixMs)}`, isUncertain ? ', but holds of that time may be missing.' : '.');
}

function drawSpans(page, by, name, { until, filter }) {
  // The record finds all owners whose names begin with this one.
  const spans = [...page.current, ...page.spans].filter((span) => span[by] === name);
  const laneName = by === 'lock' ? 'owner' : 'lock';
  const rows = spans.slice(0, ROW_CHOICES[chosen('rows', ROW_CHOICES, 'first')]);
  const unread = unreadUntil(page);
  const oldestRow = rows.length < spans.length ? rows.at(-1).ended_unix_ms ?? Infinity : unread ?? 0;
  const stalls = page.coverage.stalls.filter((stall) => stall.ended_unix_ms >= oldestRow);
  return [
    by === 'lock' && until !== null && until <= state.status.unix_ms && holdersAt(until, page, spans, !filter.cursor),
    filter.cursor && h('p', { class: 'warn' }, 'Later holds and waits are not shown. ', optionButton('cursor', null, 'Show the latest')),
    spans.length === 0 && !unread && !filter.cursor && !page.has_more_current && h('p', { class: 'quiet' }, 'No hold or failed wait is recorded in this range.'),
    drawLanes(page, spans, laneName),
    unread && h('p', { class: 'warn' }, `Holds and waits that ended before ${date(unread)} are not loaded. `, optionButton('cursor', page.next_cursor, 'Show earlier ones')),
    page.has_more_current && h('p', { class: 'warn' }, 'Not all current holds and waits are shown.'),
    rows.length + stalls.length > 0 && spanTable(rows, stalls, page.coverage, [laneName]),
    rows.length < spans.length && h('p', null, optionButton('rows', 'all', `Show all ${spans.length.toLocaleString('en')} rows`)),
    coverageNotes(page.coverage),
  ];
}

/**
 * @param {'lock'|'owner'} by
 * @param {string} name
 */
export function drawTimeline(by, name) {
  const query = timelineQuery(by, name);
  return h('section', { 'aria-label': 'Timeline' },
    h('div', { class: 'heading' }, h('h2', null, 'Timeline'), rangeControls()),
    drawRecord(query, (page) => drawSpans(page, by, name, query)));
}

export const drawOwner = (_, name) => [backLink(), h('h1', null, name), drawTimeline('owner', name)];

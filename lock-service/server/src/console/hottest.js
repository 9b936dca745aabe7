// The locks or owners with the most grants, waiting time, holding time or losses.

import { h } from './dom.js';
import { chosenRange, coverageNotes, drawRecord, rangeControls, timelineLink } from './record.js';
import { chosen, searched } from './route.js';
import { optionButton, searchField } from './widgets.js';
import { count, fineDuration } from './words.js';

const MAX_TOP_ROWS = 100;
const GROUPS = { lock: 'By lock', owner: 'By owner' };
const SORTS = { grants: 'Grants', wait: 'Wait time', hold: 'Hold time', losses: 'Losses' };

/** @returns {import('./record.js').RecordQuery} */
export function hottestQuery() {
  const filter = { by: chosen('by', GROUPS, 'lock'), sort: chosen('sort', SORTS, 'grants'), page_size: MAX_TOP_ROWS };
  return { path: '/v1/record/top', filter: searched() ? { ...filter, prefix: searched() } : filter, ...chosenRange() };
}

function topTable({ rows, coverage, is_approximate: isApproximate }, { by, sort }) {
  const figure = (key, ...content) => h('td', { class: `number${key === sort ? ' sorted' : ''}`, 'data-label': `${SORTS[key].toLowerCase()}:` }, ...content);
  const detail = (text) => h('div', { class: 'quiet detail' }, text);
  const row = (it) => h('tr', { class: it.name && 'link' },
    h('td', null, it.name ? timelineLink(by, it.name) : h('span', { class: 'quiet' }, '(no name)')),
    figure('grants', it.grants.toLocaleString('en')),
    figure('wait', fineDuration(it.wait_total_ms),
      it.waits > 0 && detail(`${count(it.waits, 'wait', 'waits')}, ${it.failed_waits.toLocaleString('en')} failed, longest ${fineDuration(it.wait_max_ms)}`)),
    figure('hold', fineDuration(it.hold_total_ms), it.grants > 1 && detail(`longest ${fineDuration(it.hold_max_ms)}`)),
    figure('losses', h('span', { class: it.losses > 0 && 'bad' }, it.losses.toLocaleString('en'))));
  return [
    rows.length > 0
      ? h('table', { class: 'fold hottest' },
        h('thead', null, h('tr', null, h('th', null, by === 'lock' ? 'Lock' : 'Owner'),
          Object.entries(SORTS).map(([key, title]) => h('th', { class: 'number', 'aria-sort': key === sort && 'descending' }, title)))),
        h('tbody', null, rows.map(row)))
      : h('div', { class: 'empty' }, 'No hold or wait is recorded in this range.'),
    rows.length === MAX_TOP_ROWS && h('p', { class: 'quiet' }, `The first ${MAX_TOP_ROWS} are shown.`),
    isApproximate && h('p', { class: 'warn' }, 'This range has too many names to count them exactly. The figures are lower bounds.'),
    coverageNotes(coverage),
  ];
}

export function drawHottest() {
  const query = hottestQuery();
  const choices = (name, label, all) => h('div', { class: 'filters', role: 'group', 'aria-label': label },
    name === 'sort' && h('span', { class: 'quiet' }, 'Sort:'),
    Object.entries(all).map(([value, title]) => optionButton(name, value, title, value === query.filter[name])));
  return [
    h('div', { class: 'search' }, searchField('lock name prefix')),
    h('div', { class: 'heading' }, h('div', { class: 'range' }, choices('by', 'Rows', GROUPS), choices('sort', 'Order', SORTS)), rangeControls()),
    drawRecord(query, (answer) => topTable(answer, query.filter)),
  ];
}

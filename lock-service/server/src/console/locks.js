// The list of locks.

import { h } from './dom.js';
import { left, since } from './freshness.js';
import { lockLink, searched } from './route.js';
import { soon } from './schedule.js';
import { state } from './state.js';
import { restCount, searchField } from './widgets.js';
import { DELAYS, NEVER_MS, count, duration, encode } from './words.js';

export function drawLocks(data) {
  const filter = (show, label, number) => h('button', {
    class: 'plain',
    'aria-pressed': String(state.show === show),
    onclick: () => {
      state.show = show;
      soon(0);
    },
  }, `${label} `, h('span', { class: show !== 'all' && number > 0 ? 'warn' : '' }, number.toLocaleString('en')));
  const row = (lock) => h('tr', { class: 'link' },
    h('td', null, lockLink(lock.lock)),
    h('td', { class: 'whole' }, lock.limit ? `${lock.permits} of ${count(lock.limit, 'permit', 'permits')}` : lock.mode),
    h('td', null, lock.holders > 0 && (lock.owner || '(no name)'), lock.holders > 1 && h('span', { class: 'quiet' }, ` and ${lock.holders - 1} more`),
      lock.silent_ms !== null && h('span', { class: 'warn' }, `, not renewed for ${duration(lock.silent_ms)}`),
      lock.never_expires && h('span', { class: 'quiet' }, ', never expires'),
      lock.delay && h('span', { class: 'warn' }, lock.holders > 0 ? ', ' : '', lock.delay.remaining_ms >= NEVER_MS
        ? 'blocked since a restore, until an administrator frees it'
        : `${DELAYS[lock.delay.reason]}, ${duration(left(lock.delay.remaining_ms, data.at))} left`),
      lock.found_waiter && h('div', { class: 'quiet' }, `${lock.found_waiter} waits`)),
    h('td', { class: 'number' }, lock.held_ms !== null && duration(since(lock.held_ms, data.at))),
    h('td', { class: 'number', 'data-label': lock.waiting > 0 && 'waiting:' }, lock.waiting > 0 && h('span', { class: 'warn' }, lock.waiting.toLocaleString('en'))));
  const shown = { all: data.all, waited: data.waited, delayed: data.delayed }[state.show];
  return [
    h('div', { class: 'search' }, searchField('lock or owner'),
      h('div', { class: 'filters' }, filter('all', 'All', data.all), filter('waited', 'Contended', data.waited), filter('delayed', 'Blocked', data.delayed))),
    data.rows.length > 0
      ? h('table', { class: 'fold' },
        h('thead', null, h('tr', null, h('th', null, 'Lock'), h('th', null, 'Mode'), h('th', null, 'Holder'), h('th', { class: 'number' }, 'Held for'), h('th', { class: 'number' }, 'Waiting'))),
        h('tbody', null, data.rows.map(row)))
      : h('div', { class: 'empty' }, emptyLocks()),
    restCount(shown, data.rows.length),
    // A free lock is in no list.
    searched() && !data.rows.some((lock) => lock.lock === searched())
      && h('p', { class: 'foot' }, h('a', { href: `#/lock/${encode(searched())}` }, `Open the timeline of the lock “${searched()}”`)),
  ];
}

function emptyLocks() {
  if (searched()) return `No held or awaited lock, and none of their owners, contains “${searched()}”.`;
  if (state.show === 'waited') return 'No lock has waiters.';
  if (state.show === 'delayed') return 'No lock is blocked.';
  return [h('p', null, 'No lock is held.'), h('p', null, 'To see one here: ', h('code', null, 'palisade lock demo -- sleep 60'))];
}

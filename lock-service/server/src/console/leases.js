// The list of leases, and the page of one lease.

import { get } from './api.js';
import { h } from './dom.js';
import { lifeline, mood, renewal } from './renewal.js';
import { backLink, searched } from './route.js';
import { fact, listed, restCount, searchField } from './widgets.js';
import { owner } from './words.js';

/** The lease of a holder. `null` if it has ended, or if the access token may not read it. */
export function getLease(holder) {
  return get(`/v1/leases/${holder.lease_id}?consistency=stale`).catch((error) => (error.status < 500 ? null : Promise.reject(error)));
}

/** The locks that a lease holds besides this one. */
export const otherLocks = (lease, lock) => (lease?.holds ?? []).map((hold) => hold.lock).filter((other) => other !== lock);

export function drawLeases(data) {
  const row = (lease) => {
    const alive = renewal(lease);
    return h('tr', { class: 'link' },
      h('td', null, h('a', { href: `#/lease/${lease.lease_id}` }, lease.owner || h('span', { class: 'quiet' }, '(no name)'))),
      h('td', null, lease.first && h('span', { class: 'name' }, lease.first), lease.holds > 1 && h('span', { class: 'quiet' }, ` and ${lease.holds - 1} more`), lease.holds + lease.waits === 0 && h('span', { class: 'quiet' }, 'no lock')),
      h('td', { class: 'number', 'data-label': lease.waits > 0 && 'waits for:' }, lease.waits > 0 && String(lease.waits)),
      h('td', { class: `number ${alive.isLate ? 'warn' : ''}` }, alive.text));
  };
  return [
    h('div', { class: 'search' }, searchField('owner, lock or lease')),
    data.rows.length > 0
      ? h('table', { class: 'fold' },
        h('thead', null, h('tr', null, h('th', null, 'Owner'), h('th', null, 'Holds'), h('th', { class: 'number' }, 'Waits for'), h('th', { class: 'number' }, 'Last renewal'))),
        h('tbody', null, data.rows.sort((one, other) => one.owner.localeCompare(other.owner)).map(row)))
      : h('div', { class: 'empty' }, searched() ? `No lease matches “${searched()}”.` : 'There are no leases.'),
    restCount(data.all, data.rows.length),
  ];
}

export function drawLease(data) {
  const alive = renewal(data);
  const metadata = Object.entries(data.metadata ?? {}).map(([key, value]) => `${key}: ${value}`).join('\n');
  return [
    backLink(),
    h('h1', null, owner(data.owner)),
    h('div', { class: 'cards' }, h('div', { class: 'card' },
      h('div', { class: 'top' }, h('b', null, 'Lease'), h('span', { class: mood(alive) }, alive.text)),
      lifeline(data, alive),
      h('dl', null,
        fact('Id', h('code', null, data.lease_id)),
        fact('Metadata', metadata),
        fact('Holds', data.holds.length > 0 ? listed(data.holds.map((hold) => hold.lock)) : 'nothing'),
        fact('Waits for', data.waits.length > 0 && listed(data.waits.map((wait) => wait.lock)))))),
  ];
}

// Which view the address names, and links to views.

import { h } from './dom.js';
import { state } from './state.js';
import { encode, shortId } from './words.js';

/** The lists, in the order of their tabs. */
export const TITLES = { '': 'Locks', jobs: 'Jobs', leases: 'Leases', events: 'Events', cluster: 'Cluster' };

/** The list to which the page of one thing belongs. */
export const LISTS = { lock: '', job: 'jobs', lease: 'leases' };

export function backLink() {
  const list = LISTS[route().name];
  return h('a', { class: 'back', href: `#/${list}` }, `← ${TITLES[list]}`);
}

export function route() {
  const [, kind = '', ...rest] = location.hash.split('/');
  const name = Object.hasOwn(TITLES, kind) || Object.hasOwn(LISTS, kind) ? kind : '';
  let subject = rest.join('/');
  try {
    subject = decodeURIComponent(subject);
  } catch {
    // Shown as it is.
  }
  return { name, subject };
}

export const searched = () => state.searches[route().name] ?? '';

export const lockLink = (name, ...content) => h('a', { href: `#/lock/${encode(name)}`, class: 'name' }, ...(content.length ? content : [name]));
export const leaseLink = (id) => h('a', { href: `#/lease/${id}`, class: 'name' }, shortId(id));

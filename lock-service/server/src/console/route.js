// Which view the address names, and links to views.

import { h } from './dom.js';
import { state } from './state.js';
import { encode, shortId } from './words.js';

/** The lists, in the order of their tabs. */
export const TITLES = { '': 'Locks', hottest: 'Hottest', jobs: 'Jobs', leases: 'Leases', events: 'Events', cluster: 'Cluster' };

/** The list to which the page of one thing belongs. */
export const LISTS = { lock: '', owner: 'hottest', job: 'jobs', lease: 'leases' };

export function backLink() {
  const list = LISTS[route().name];
  return h('a', { class: 'back', href: `#/${list}` }, `← ${TITLES[list]}`);
}

/**
 * Reads an address such as `#/lock/billing?range=24h`. Its `place` is the part before the options.
 * @returns {{name: string, subject: string, place: string, options: URLSearchParams}}
 */
export function route() {
  const [place, ...options] = (location.hash || '#/').split('?');
  const [, kind = '', ...rest] = place.split('/');
  const name = Object.hasOwn(TITLES, kind) || Object.hasOwn(LISTS, kind) ? kind : '';
  let subject = rest.join('/');
  try {
    subject = decodeURIComponent(subject);
  } catch {
    // Shown as it is.
  }
  return { name, subject, place, options: new URLSearchParams(options.join('?')) };
}

/**
 * Options are in the address, so that people can share what they see.
 * @param {string} name
 * @param {?(string|number)} value `null` removes the option.
 */
export function setOption(name, value) {
  const { place, options } = route();
  if (value === null) options.delete(name);
  else options.set(name, value);
  history.replaceState(null, '', options.size > 0 ? `${place}?${options}` : place);
}

/** The value of an option, if it is a key of `choices`. */
export function chosen(name, choices, otherwise) {
  const value = route().options.get(name);
  return Object.hasOwn(choices, value) ? value : otherwise;
}

export const searched = () => state.searches[route().name] ?? '';

export const lockLink = (name, ...content) => h('a', { href: `#/lock/${encode(name)}`, class: 'name' }, ...(content.length ? content : [name]));
export const leaseLink = (id) => h('a', { href: `#/lease/${id}`, class: 'name' }, shortId(id));

// Parts that several views show.

import { h } from './dom.js';
import { lockLink, route, searched, setOption } from './route.js';
import { redraw, soon } from './schedule.js';
import { state } from './state.js';
import { count } from './words.js';

export function searchField(label) {
  const oninput = (event) => {
    state.searches[route().name] = event.target.value;
    soon(150);
  };
  return h('input', { id: `search-${label}`, type: 'search', placeholder: `Find by ${label}`, 'aria-label': `Find by ${label}`, value: searched(), oninput, autocomplete: 'off', spellcheck: 'false' });
}

/** A button that sets an option of the address. */
export function optionButton(name, value, label, isPressed) {
  const onclick = () => {
    setOption(name, value);
    redraw();
    soon(0);
  };
  return h('button', { class: 'plain', 'aria-pressed': isPressed !== undefined && String(isPressed), onclick }, label);
}

export function restCount(all, shown) {
  const more = all - shown;
  return more > 0 && h('p', { class: 'quiet' }, `${count(more, 'more is', 'more are')} not shown. Type part of a name to narrow the list.`);
}

export function fact(label, ...value) {
  return value.some((part) => part !== null && part !== undefined && part !== '' && part !== false) && [h('dt', null, label), h('dd', null, ...value)];
}

export function listed(names, show = lockLink) {
  const links = names.slice(0, 10).flatMap((name, place) => [place > 0 && ', ', show(name)]);
  return [...links, names.length > 10 && ` and ${names.length - 10} more`];
}

/** Text that stays on one line. If it is cut, its title has the rest. */
export const oneLine = (classes, text) => text && h('div', { class: `line ${classes}`, title: text }, text);

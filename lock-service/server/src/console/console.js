// The console of Palisade: reads the data of the current view again and again, and draws the page around it.

import { Problem, get, reconsider } from './api.js';
import { h, update } from './dom.js';
import { health, movedFrom } from './health.js';
import { LISTS, TITLES, route } from './route.js';
import { soon, start } from './schedule.js';
import { mayListLeases, signIn, signOut } from './session.js';
import { state } from './state.js';
import { follow, isBusy } from './stream.js';
import { VIEWS } from './views.js';

function draw() {
  const { name, subject } = route();
  document.title = [subject || TITLES[name], 'Palisade'].join(' · ');
  if (state.needsToken) return update(document.body, [signIn()]);
  const tab = (to) => h('a', { href: `#/${to}`, 'aria-current': (LISTS[name] ?? name) === to ? 'page' : null }, TITLES[to]);
  const [colour, sentence] = health();
  const moved = movedFrom();
  const answer = state.answers.get(location.hash);
  const content = answer ? VIEWS[name].draw(answer, subject) : [h('div', { class: 'empty' }, state.problem ?? '')];
  update(document.body, [
    h('header', null,
      h('a', { class: 'brand', href: '#/' }, h('img', { src: '/console/icon.svg', alt: '' }), 'Palisade'),
      h('nav', null, tab(''), tab('jobs'), mayListLeases() && tab('leases'), tab('events'), tab('cluster')),
      state.status?.caller && h('span', { class: 'account' }, `${state.status.caller.name} · `, h('button', { class: 'plain', onclick: signOut }, 'sign out'))),
    h('div', { class: `health ${colour}` }, h('div', null, sentence, moved && h('div', { class: 'quiet' }, moved))),
    h('div', { class: state.lostAt === null ? '' : 'old' }, h('main', { id: `view-${name}` }, ...content.flat(2).filter(Boolean))),
  ]);
}

let lastShown = 0;

async function refresh() {
  if (document.hidden || state.needsToken) return draw();
  const started = performance.now();
  const { name, subject } = route();
  const view = VIEWS[name];
  const { hash } = location;
  try {
    state.cluster = await get('/v1/cluster');
    state.status = await get('/console/status');
    state.wasRejected = false;
    if (!state.cluster.leader || state.base !== location.origin) reconsider();
    follow(view.events?.(subject) ?? null);
    const data = await view.load(subject);
    // An answer to an older question may arrive last.
    if (started < lastShown) return;
    lastShown = started;
    if (state.answers.size > 20) state.answers.clear();
    state.answers.set(hash, data);
    state.problem = null;
    if (hash !== location.hash) return soon(0);
  } catch (error) {
    if (error instanceof Problem) {
      state.problem = error.message;
      state.answers.delete(hash);
    }
  }
  draw();
  soon(isBusy() || state.lostAt !== null ? Math.min(2000, view.every) : view.every);
}

window.onhashchange = () => {
  state.notice = null;
  scrollTo(0, 0);
  draw();
  soon(0);
};
document.onvisibilitychange = () => {
  if (document.hidden) follow(null);
  else soon(0);
};
document.onkeydown = (event) => {
  const isTyping = event.target.matches('input') || document.querySelector('dialog');
  if (event.key === '/' && !isTyping) {
    event.preventDefault();
    document.querySelector('input[type=search]')?.focus();
  }
  if (event.key === 'ArrowDown' || event.key === 'ArrowUp') {
    const links = [document.querySelector('input[type=search]'), ...document.querySelectorAll('tr.link a')];
    const place = links.indexOf(document.activeElement);
    const next = links[place + (event.key === 'ArrowDown' ? 1 : -1)];
    if (place >= 0 && next) {
      event.preventDefault();
      next.focus();
    }
  }
  if (event.key === 'Escape' && !isTyping) document.querySelector('a.back')?.click();
};
// Ages and countdowns. The thousands of marks of the jobs are too many to draw each second.
setInterval(() => {
  if (!document.hidden && !state.needsToken && route().name !== 'jobs') draw();
}, 1000);
start({ refresh, draw });

// The console of Palisade: draws the page around the current view, and handles its keys. `views.js` lists the views.

import { h, update } from './dom.js';
import { isOutdated, isStale } from './freshness.js';
import { drawHealth } from './health.js';
import { refresh } from './refresh.js';
import { LISTS, TITLES, route } from './route.js';
import { soon, start } from './schedule.js';
import { account, mayListLeases, resumeSession, signIn } from './session.js';
import { state } from './state.js';
import { follow } from './stream.js';
import { VIEWS } from './views.js';

/** Whether the page was last drawn as stale. */
let looksStale = false;

function draw() {
  const { name, subject, place } = route();
  document.title = [subject || TITLES[name], 'Palisade'].join(' · ');
  if (state.needsToken) return update(document.body, [signIn()]);
  const tab = (to) => h('a', { href: `#/${to}`, 'aria-current': (LISTS[name] ?? name) === to ? 'page' : null }, TITLES[to]);
  const answer = state.answers.get(place);
  const content = answer ? VIEWS[name].draw(answer, subject) : [h('div', { class: 'empty' }, state.problem ?? '')];
  looksStale = isStale();
  update(document.body, [
    h('header', null,
      h('a', { class: 'brand', href: '#/' }, h('img', { src: '/console/icon.svg', alt: '' }), 'Palisade'),
      h('nav', null, Object.keys(TITLES).filter((to) => to !== 'leases' || mayListLeases()).map(tab)),
      account()),
    drawHealth(),
    h('div', { class: looksStale && 'old' }, h('main', { id: `view-${name}` }, ...content.flat(2).filter(Boolean))),
  ]);
}

window.onhashchange = () => {
  const { place } = route();
  // An old answer is better than none only if no new one will come.
  if (state.hasReadyNode && state.answers.has(place) && isOutdated(state.answers.get(place))) state.answers.delete(place);
  Object.assign(state, { notice: null, problem: null, record: null });
  follow(null);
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
  if (!document.hidden && !state.needsToken && (route().name !== 'jobs' || isStale() !== looksStale)) draw();
}, 1000);
resumeSession();
start({ refresh, draw });

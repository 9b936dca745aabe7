// The console of Palisade. It reads the API of the node that served it, and continues with other members if
// that node fails. Text from others only ever becomes text: there is no HTML in this file.
'use strict';

/** Longer than a node takes to say that it cannot answer. */
const CALL_TIMEOUT_MS = 6000;
/** A stream of events has a heartbeat every 10 s. */
const STREAM_TIMEOUT_MS = 17000;
const MAX_EVENTS = 200;
/** Holders and waiting requests that are shown of one lock. */
const MAX_HOLDERS = 10;
const MAX_WAITING = 100;
/** More events a second than this are not followed one by one: the page then reads the state every 2 s. */
const MAX_EVENT_RATE = 100;
const BUSY_MS = 30000;
/** The remaining time of a lease that never expires. */
const NEVER_MS = 2 ** 53 - 1;
const TOKEN_KEY = 'palisade.token';

const state = {
  /** The node that answers. */
  base: location.origin,
  token: sessionStorage.getItem(TOKEN_KEY),
  needsToken: false,
  /** Who reads this page, and what the lock table says of itself. */
  status: null,
  cluster: null,
  /** When all nodes stopped answering. */
  lostAt: null,
  /** What is searched for, by view. */
  searches: {},
  show: 'all',
  /** The last answer for each place in this page, by its hash. */
  answers: new Map(),
  problem: null,
  events: [],
  /** Most events do not name the owner of their lease. */
  owners: new Map(),
  busyUntil: 0,
  notice: null,
};

// Elements

function h(tag, properties, ...children) {
  const isSvg = tag === 'svg' || tag === 'path';
  const element = isSvg ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith('on')) element[name] = value;
    else if (name === 'width') element.style.width = value;
    else if (name === 'grow') element.style.flexGrow = value;
    else if (name === 'title') element.title = printable(value);
    else element.setAttribute(name, value === true ? '' : value);
  }
  const shown = children.flat(2).filter((child) => child !== null && child !== undefined && child !== false);
  element.append(...shown.map((child) => (typeof child === 'string' ? printable(child) : child)));
  return element;
}

const HIDDEN = /[^\P{Cc}\n\t]|[\u00ad\u061c\u180e\u200b-\u200f\u2028-\u202e\u2060-\u206f\ufeff\ufff9-\ufffb\u{e0000}-\u{e007f}]/gu;

/** Shows hidden characters, with which a name can look like another, as `palisade` does: `\u{202e}`. */
function printable(text) {
  return text.replace(HIDDEN, (hidden) => `\\u{${hidden.codePointAt(0).toString(16)}}`);
}

const HANDLERS = ['onclick', 'oninput', 'onsubmit'];

/** Gives `old` these children, and keeps elements that stay the same, with their focus and selection. */
function update(old, children) {
  children.forEach((next, place) => {
    const before = old.childNodes[place];
    if (!before) return old.append(next);
    if (before.nodeName !== next.nodeName || before.id !== next.id) return before.replaceWith(next);
    if (before.nodeType === Node.TEXT_NODE) {
      if (before.data !== next.data) before.data = next.data;
      return;
    }
    for (const { name } of [...before.attributes]) {
      if (name !== 'style' && !next.hasAttribute(name)) before.removeAttribute(name);
    }
    for (const { name, value } of next.attributes) {
      if (name !== 'style' && before.getAttribute(name) !== value) before.setAttribute(name, value);
    }
    if (before.style.cssText !== next.style.cssText) before.style.cssText = next.style.cssText;
    for (const handler of HANDLERS) before[handler] = next[handler];
    update(before, [...next.childNodes]);
  });
  while (old.childNodes.length > children.length) old.lastChild.remove();
}

// Words

function duration(ms) {
  const units = [['day', 86400], ['h', 3600], ['min', 60], ['s', 1]];
  const seconds = Math.max(0, Math.floor(ms / 1000));
  const first = units.findIndex(([, size]) => seconds >= size);
  if (first < 0) return '0 s';
  const part = ([unit, size], rest) => {
    const count = Math.floor(rest / size);
    return `${count} ${unit}${unit === 'day' && count !== 1 ? 's' : ''}`;
  };
  const [, size] = units[first];
  const rest = seconds % size;
  const second = units[first + 1];
  return part(units[first], seconds) + (second && rest >= second[1] ? ` ${part(second, rest)}` : '');
}

const count = (number, one, many) => `${number.toLocaleString('en')} ${number === 1 ? one : many}`;
const shortId = (id) => id.slice(0, 8);
const owner = (named) => named || 'an unnamed owner';

const DELAYS = {
  delayed: 'blocked after its holder failed',
  held_back: 'blocked, because an administrator revoked a lease',
  minimum_hold: 'kept for its minimum hold',
  restored: 'blocked, because the cluster was restored from a backup',
};

const ago = (ms) => (ms < 1000 ? 'just now' : `${duration(ms)} ago`);

/** A time from an answer, as it is now. */
const since = (ms, at) => ms + performance.now() - at;
const left = (ms, at) => Math.max(0, ms - (performance.now() - at));

/** In the browser's time zone, as `2026-12-28 03:00:00`. */
const date = (unixMs) => new Date(unixMs).toLocaleString('sv-SE');

const encode = encodeURIComponent;

// Calls

class Problem extends Error {
  constructor(status, body) {
    super(body.detail ?? `the node responded with status ${status}`);
    this.status = status;
    this.body = body;
  }
}

class Unreachable extends Error {}

function nodes() {
  const members = (state.cluster?.members ?? []).map((member) => `${location.protocol}//${member.http_address}`);
  return [...new Set([state.base, location.origin, ...members])];
}

const authorization = (token) => (token ? { authorization: `Bearer ${token}` } : {});

async function request(path, options = {}) {
  const { token } = state;
  const headers = { accept: 'application/json', ...options.headers, ...authorization(token) };
  for (const base of nodes()) {
    let response;
    try {
      const signal = options.signal ?? AbortSignal.timeout(CALL_TIMEOUT_MS);
      response = await fetch(base + path, { ...options, headers, signal, cache: 'no-store' });
    } catch (error) {
      if (options.signal?.aborted) throw error;
      continue;
    }
    state.base = base;
    state.lostAt = null;
    if (response.ok) return response;
    const body = await response.json().catch(() => ({}));
    if (response.status === 401 && token === state.token) state.needsToken = true;
    throw new Problem(response.status, body);
  }
  state.lostAt ??= performance.now();
  throw new Unreachable();
}

/** Moves to a node that is ready if this one knows no leader, and back to the node of this page once that is ready. */
function reconsider() {
  const better = state.cluster.leader ? [location.origin] : nodes();
  for (const base of better.filter((other) => other !== state.base)) {
    const move = (answer) => {
      if (answer.ok) state.base = base;
    };
    fetch(`${base}/readyz`, { signal: AbortSignal.timeout(CALL_TIMEOUT_MS) }).then(move, () => {});
  }
}

/** An answer, with the time at which it arrived. */
async function get(path) {
  const answer = await (await request(path)).json();
  return { ...answer, at: performance.now() };
}

async function post(path, body) {
  const headers = { 'content-type': 'application/json' };
  return (await request(path, { method: 'POST', headers, body: JSON.stringify(body) })).json();
}

/** The last hour of all nodes, because each knows only the requests that it got. */
async function getHistory() {
  const own = await get('/console/history');
  const { members, answered_by: self } = state.cluster;
  const ask = async (member) => {
    if (member.node_id === self) return own;
    const options = { headers: authorization(state.token), signal: AbortSignal.timeout(CALL_TIMEOUT_MS) };
    const answer = member.reachable && await fetch(`${location.protocol}//${member.http_address}/console/history`, options).catch(() => null);
    return answer?.ok ? answer.json() : null;
  };
  const histories = await Promise.all(members.map(ask));
  const known = histories.filter(Boolean);
  const length = Math.max(...known.map((history) => history.requests.length));
  // Nodes that started later have fewer samples.
  const combine = (field, how) => Array.from({ length }, (_, place) => {
    const values = known.map((history) => history[field].at(place - length) ?? null).filter((value) => value !== null);
    return values.length > 0 ? how(values) : null;
  });
  return {
    ...own,
    requests: combine('requests', (values) => values.reduce((sum, value) => sum + value)),
    write_p99_seconds: combine('write_p99_seconds', (values) => Math.max(...values)),
    missing: members.filter((_, place) => !histories[place]).map((member) => member.name),
  };
}

// Events

let stream = null;

function remember({ lease_id, owner: named }) {
  if (state.owners.size > 10000) state.owners.clear();
  if (named) state.owners.set(lease_id, named);
}

/** Whether there are too many events to follow those of all locks. */
const isBusy = () => performance.now() < state.busyUntil;

/** Follows the events of a lock or a prefix, and of nothing else. */
function follow(query) {
  if (stream?.query === query) return;
  stream?.abort.abort();
  stream = null;
  state.events = [];
  if (query === null || document.hidden || (isBusy() && query.startsWith('prefix='))) return;
  stream = { query, abort: new AbortController() };
  read(stream).catch(() => {});
}

async function read(own) {
  const { signal } = own.abort;
  const applied = state.cluster?.members.find((member) => member.node_id === state.cluster.answered_by)?.applied_index;
  let after = own.query.startsWith('lock=') ? '0.0' : state.status.recent_events;
  const isPast = (position) => Number(position.split('.')[0]) <= (applied ?? 0);
  while (!signal.aborted) {
    const attempt = new AbortController();
    let silence = 0;
    const listen = () => {
      clearTimeout(silence);
      silence = setTimeout(() => attempt.abort(), STREAM_TIMEOUT_MS);
    };
    try {
      listen();
      const options = { signal: AbortSignal.any([signal, attempt.signal]) };
      const response = await request(`/v1/events?${own.query}&after=${encode(after)}`, options);
      const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
      let text = '';
      let second = performance.now();
      let arrived = 0;
      for (;;) {
        const { done, value } = await reader.read();
        if (done) break;
        listen();
        text += value;
        const blocks = text.split('\n\n');
        text = blocks.pop();
        for (const block of blocks) {
          const field = (name) => block.split('\n').find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
          const kind = field('event');
          after = field('id') ?? after;
          if (kind === 'problem') throw new Problem(400, JSON.parse(field('data')));
          if (kind === 'heartbeat') continue;
          const event = JSON.parse(field('data'));
          remember(event);
          const isNew = !isPast(event.position);
          // A node has no date for an event that it got while it started, or in a snapshot.
          if (isNew) event.unix_ms ??= Date.now();
          state.events.unshift(event);
          if (isNew) arrived += 1;
        }
        state.events.length = Math.min(state.events.length, MAX_EVENTS);
        if (performance.now() - second > 1000) [second, arrived] = [performance.now(), 0];
        if (arrived > MAX_EVENT_RATE) {
          state.busyUntil = performance.now() + BUSY_MS;
          own.abort.abort();
          stream = null;
        }
        if (blocks.length > 0) soon();
        draw();
      }
    } catch (error) {
      if (signal.aborted) return;
      const oldest = error.body?.oldest_position;
      if (oldest) {
        after = oldest;
        continue;
      }
      // The token does not allow it. The next refresh tries again.
      if (error instanceof Problem && error.status < 500) {
        if (stream === own) stream = null;
        return;
      }
    } finally {
      clearTimeout(silence);
    }
    await new Promise((resolve) => setTimeout(resolve, 1000));
  }
}

// Views: what each reads, and what it shows.

const VIEWS = {
  '': {
    title: 'Locks',
    every: 10000,
    events: () => `prefix=${encode(state.status.caller?.read[0] ?? '')}`,
    load: () => get(`/console/locks?text=${encode(searched())}&show=${state.show}`),
    draw: drawLocks,
  },
  lock: {
    every: 2000,
    events: (name) => `lock=${encode(name)}`,
    async load(name) {
      const answer = await get(`/v1/locks?name=${encode(name)}&consistency=stale`);
      [...answer.holders, ...answer.queue].forEach(remember);
      const inspect = (holder) => get(`/v1/leases/${holder.lease_id}?consistency=stale`).catch(() => null);
      answer.leases = await Promise.all(answer.holders.slice(0, MAX_HOLDERS).map(inspect));
      answer.history = await get(`/console/job?lock=${encode(name)}`);
      return answer;
    },
    draw: drawLock,
  },
  jobs: {
    title: 'Jobs',
    every: 5000,
    load: () => get(`/console/jobs?text=${encode(searched())}`),
    draw: drawJobs,
  },
  leases: {
    title: 'Leases',
    every: 3000,
    load: () => get(`/console/leases?text=${encode(searched())}`),
    draw: drawLeases,
  },
  lease: {
    every: 2000,
    load: (id) => get(`/v1/leases/${encode(id)}?consistency=stale`),
    draw: drawLease,
  },
  events: {
    title: 'Events',
    every: 10000,
    events: () => `prefix=${encode(searched() || (state.status.caller?.read[0] ?? ''))}`,
    load: () => ({}),
    draw: drawEvents,
  },
  cluster: { title: 'Cluster', every: 5000, load: getHistory, draw: drawCluster },
};
VIEWS.job = VIEWS.lock;

/** The list to which the page of one thing belongs. */
const LISTS = { lock: '', job: 'jobs', lease: 'leases' };

function backLink() {
  const list = LISTS[route().name];
  return h('a', { class: 'back', href: `#/${list}` }, `← ${VIEWS[list].title}`);
}

function route() {
  const [, kind = '', ...rest] = location.hash.split('/');
  const name = VIEWS[kind] ? kind : '';
  let subject = rest.join('/');
  try {
    subject = decodeURIComponent(subject);
  } catch {
    // Shown as it is.
  }
  return { name, subject, view: VIEWS[name] };
}

const searched = () => state.searches[route().name] ?? '';

const lockLink = (name, ...content) => h('a', { href: `#/lock/${encode(name)}`, class: 'name' }, ...(content.length ? content : [name]));
const leaseLink = (id) => h('a', { href: `#/lease/${id}`, class: 'name' }, shortId(id));

function searchField(label) {
  const oninput = (event) => {
    state.searches[route().name] = event.target.value;
    soon(150);
  };
  return h('input', { id: `search-${label}`, type: 'search', placeholder: `Find by ${label}`, 'aria-label': `Find by ${label}`, value: searched(), oninput, autocomplete: 'off', spellcheck: 'false' });
}

function restCount(all, shown) {
  const more = all - shown;
  return more > 0 && h('p', { class: 'quiet' }, `${count(more, 'more is', 'more are')} not shown. Type part of a name to narrow the list.`);
}

function drawLocks(data) {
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
      lock.silent_ms !== null && h('span', { class: 'warn' }, `, not renewed for ${duration(since(lock.silent_ms, data.at))}`),
      lock.never_expires && h('span', { class: 'quiet' }, ', never expires'),
      lock.delay && h('span', { class: 'warn' }, lock.holders > 0 ? ', ' : '', lock.delay.remaining_ms >= NEVER_MS
        ? 'blocked since a restore, until an administrator frees it'
        : `${DELAYS[lock.delay.reason]}, ${duration(left(lock.delay.remaining_ms, data.at))} left`)),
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
      : h('div', { class: 'empty' }, emptyLocks(data)),
    restCount(shown, data.rows.length),
  ];
}

function emptyLocks(data) {
  if (searched()) return `No lock or owner contains “${searched()}”.`;
  if (state.show === 'waited') return 'No lock has waiters.';
  if (state.show === 'delayed') return 'No lock is blocked.';
  return [h('p', null, 'No lock is held.'), h('p', null, 'To see one here: ', h('code', null, 'palisade lock demo -- sleep 60'))];
}

/** When a lease was renewed last, and whether a healthy client would have renewed it by now. */
function renewal(lease, at) {
  if (lease.remaining_ms >= NEVER_MS) return { remaining: Infinity, text: 'never expires' };
  // Without a majority, nothing is renewed and nothing expires.
  if (!state.cluster?.leader || state.lostAt !== null) return { remaining: lease.remaining_ms, text: 'unknown without a quorum' };
  const remaining = left(lease.remaining_ms, at);
  const silence = lease.ttl_ms - remaining;
  // While a lease waits for its first lock, it lives as long as its request.
  if (silence < 0) return { remaining, text: 'in a queue' };
  const isLate = silence > lease.ttl_ms / 2;
  return { remaining, isLate, silence, text: remaining === 0 ? 'expired' : `renewed ${ago(silence)}` };
}

const mood = (alive) => ({ true: 'warn', false: 'good' })[alive.isLate] ?? 'quiet';

/** The remaining time of a lease, and what is usual. */
function lifeline(lease, alive) {
  if (alive.silence === undefined) return null;
  return [
    h('span', { class: `bar ${mood(alive)}` }, h('i', { width: `${(100 * alive.remaining) / lease.ttl_ms}%` })),
    h('div', { class: 'top quiet' }, h('span', null, `Healthy clients renew it every ${duration(lease.ttl_ms / 3)}.`), h('span', null, `It expires in ${duration(alive.remaining)} unless renewed.`)),
  ];
}

function fact(label, ...value) {
  return value.some((part) => part !== null && part !== undefined && part !== '' && part !== false) && [h('dt', null, label), h('dd', null, ...value)];
}

function listed(names, show = lockLink) {
  const links = names.slice(0, 10).flatMap((name, place) => [place > 0 && ', ', show(name)]);
  return [...links, names.length > 10 && ` and ${names.length - 10} more`];
}

function mayFree(lock) {
  const { caller } = state.status;
  return !caller || caller.admin.some((prefix) => lock.startsWith(prefix));
}

/** The list names the locks of all leases, so a token that is limited to some prefixes cannot read it. */
const mayListLeases = () => state.status?.caller?.read.includes('') ?? true;

function drawLock(data, name) {
  const holders = data.holders.slice(0, MAX_HOLDERS).map((holder, place) => {
    const lease = data.leases[place];
    const alive = renewal(holder, data.at);
    const others = (lease?.holds ?? []).map((hold) => hold.lock).filter((lock) => lock !== name);
    const metadata = Object.entries(lease?.metadata ?? {}).map(([key, value]) => `${key}: ${value}`).join('\n');
    return h('div', { class: 'card' },
      h('div', { class: 'top' }, h('b', null, owner(holder.owner)), h('span', { class: mood(alive) }, alive.text)),
      lifeline(holder, alive),
      h('dl', null,
        fact('Held for', data.holders.length > 1 && duration(since(holder.age_ms, data.at))),
        fact('Mode', holder.mode !== 'exclusive' && (holder.permits ? `${holder.permits} of ${data.limit} permits` : holder.mode)),
        fact('Value', holder.value),
        fact('Fencing token', h('code', null, String(holder.token))),
        fact('Lease', leaseLink(holder.lease_id)),
        fact('Metadata', metadata),
        fact('Also holds', others.length > 0 && listed(others))),
      mayFree(name) && h('div', { class: 'actions' }, h('button', { onclick: () => free(data, holder, lease, others) }, 'Force-release…')));
  });
  const queue = data.queue.slice(0, MAX_WAITING).map((waiter) => h('tr', null,
    h('td', { class: 'place' }, String(waiter.place)),
    h('td', null, owner(waiter.owner), waiter.place === 1 && data.first_waits_for && h('div', { class: 'quiet' }, whyWaiting(data, name)),
      waiter.away && h('div', { class: 'quiet' }, 'Disconnected, so others go first')),
    h('td', { class: 'number' }, waiter.waiting_ms === undefined ? '' : duration(since(waiter.waiting_ms, data.at))),
    h('td', { class: 'number' }, duration(left(waiter.wait_remaining_ms, data.at)))));
  const [holder] = data.holders;
  const summary = holder
    ? ['Held by ', h('b', null, owner(holder.owner)), data.holder_count > 1 && ` and ${data.holder_count - 1} more`, ` for ${duration(since(holder.age_ms, data.at))}.`]
    : [data.delay || data.queue.length > 0 ? 'Nobody holds it.' : 'It is free.'];
  const delay = data.delay && [
    h('p', { class: 'warn' }, data.delay.remaining_ms >= NEVER_MS
      ? 'Nobody can get it until an administrator frees it: it was held without a TTL before a restore.'
      : `Nobody ${holder ? 'else ' : ''}can get it for another ${duration(left(data.delay.remaining_ms, data.at))}: it is ${DELAYS[data.delay.reason]}.`),
    mayFree(name) && !holder && data.delay.reason !== 'restored' && h('button', { onclick: () => endDelay(name, data.delay) }, 'End this delay…'),
  ];
  // The history already tells when its holds began and ended.
  const recorded = new Set(data.history.holds.map((hold) => hold.token));
  const events = state.events.filter((event) => event.type === 'updated' || !recorded.has(event.token));
  return [
    backLink(),
    h('h1', { class: 'name' }, name),
    h('p', null, state.notice?.lock === name && h('span', { role: 'status' }, state.notice.text, ' '), ...summary),
    delay,
    holders.length > 0 && h('div', { class: 'cards' }, holders),
    queue.length > 0 && [
      h('h2', null, `${count(data.queue_length, 'request is waiting', 'requests are waiting')}, first come, first served`),
      h('table', null,
        h('thead', null, h('tr', null, h('th', null, ''), h('th', null, 'Who'), h('th', { class: 'number' }, 'Waiting for'), h('th', { class: 'number' }, 'Times out in'))),
        h('tbody', null, queue)),
      data.queue_length > queue.length && h('p', { class: 'quiet' }, `The first ${queue.length} are shown.`),
    ],
    ...drawHistory(data.history),
    (events.length > 0 || recorded.size === 0) && [h('h2', null, recorded.size > 0 ? 'Other recent events' : 'Recent events'), eventTable(events, false)],
  ];
}

/** Shows how a hold has ended, and why. */
function holdResult(hold) {
  const colour = { succeeded: 'good', failed: 'bad', 'not started': 'bad', unfinished: 'warn' }[hold.state];
  return [h('span', { class: colour }, hold.state), [hold.cause, hold.message, hold.note].filter(Boolean).join('; ')];
}

/** The age of a date by the clock of the node that sent the answer, so that the browser's clock does not matter. */
const age = (unixMs, answer) => since(answer.unix_ms - unixMs, answer.at);

/** Text that stays on one line. If it is cut, its title has the rest. */
const oneLine = (classes, text) => text && h('div', { class: `line ${classes}`, title: text }, text);

/** Whether a job is on time, or nothing if it has no schedule. */
function timeliness(job, answer) {
  if (job.hanging) return h('b', { class: 'bad' }, 'hanging');
  if (job.overdue) return h('b', { class: 'bad' }, `overdue for ${duration(age(job.due_unix_ms, answer))}`);
  if (job.retired) return 'retired';
  return job.due_unix_ms && `on time if it succeeds within ${duration(-age(job.due_unix_ms, answer))}`;
}

function drawHistory(history) {
  if (!history.holds.length) return [];
  const success = history.last_success_unix_ms;
  const timely = timeliness(history, history);
  const wholeDate = (unixMs) => h('span', { class: 'whole' }, date(unixMs));
  const titles = ['Began', 'Result', 'Run', 'Attempt', 'Owner', 'Fencing token', 'Duration'];
  const wideRow = (kind, text) => h('tr', { class: kind }, h('td', null), h('td', { colspan: titles.length - 1 }, text));
  const rows = (hold) => {
    const [word, why] = holdResult(hold);
    return [
      h('tr', null,
        h('td', { class: 'whole' }, date(hold.began_unix_ms)),
        h('td', { class: 'whole' }, word),
        h('td', { 'data-label': hold.run && 'run' }, oneLine('name', hold.run)),
        h('td', { 'data-label': hold.attempt && 'attempt' }, hold.attempt?.toString()),
        h('td', { class: 'owner' }, oneLine('', hold.owner || '(no name)')),
        h('td', { class: 'name whole', 'data-label': 'fencing token' }, String(hold.token)),
        h('td', { class: 'number' }, hold.duration_ms < 1000 ? `${hold.duration_ms} ms` : duration(hold.duration_ms))),
      why && wideRow('reason', why),
      hold.follows_missed_run && wideRow('gap', h('b', { class: 'bad' }, 'One or more runs were missed here.')),
    ].filter(Boolean);
  };
  return [
    h('h2', null, 'History'),
    h('p', null, success ? [`It last succeeded ${ago(age(success, history))}, on `, wholeDate(success), '.'] : 'It has no recorded success.',
      timely && [' It is ', timely, history.due_unix_ms && [' (deadline: ', wholeDate(history.due_unix_ms), ')'], '.']),
    h('div', { class: 'history' }, h('table', { class: 'fold' },
      h('thead', null, h('tr', null, titles.map((title) => h('th', { class: title === 'Duration' && 'number' }, title)))),
      h('tbody', null, history.holds.map(rows)))),
  ];
}

/** What the marks of runs mean. Each has its own shape. */
const MARKS = { succeeded: 'succeeded', failed: 'failed', unfinished: 'unfinished', running: 'running', released: 'released without a result', missed: 'missed, once or more' };

function mark({ state: kind, run, began_unix_ms: began }) {
  return h('span', { class: `mark ${kind}`, role: 'img', title: [MARKS[kind] ?? kind, run && `run ${run}`, began && `began ${date(began)}`].filter(Boolean).join(', ') });
}

function drawJobs(data) {
  const lastHold = (hold) => {
    const [word, why] = holdResult(hold);
    const when = hold.end ? ago(age(hold.ended_unix_ms, data)) : `for ${duration(since(hold.duration_ms, data.at))}`;
    return h('div', { class: 'line', title: why }, word, ` ${when}`, why && `: ${why}`);
  };
  // Marks and cut lines lie above the row's link, or their titles would not show.
  const onclick = (event) => event.target.closest('a') || event.currentTarget.querySelector('a').click();
  const row = ({ job, job: { last_hold: hold, last_success_unix_ms: success }, runs }) => h('tr', { class: 'link', onclick },
    h('td', null, h('a', { href: `#/job/${encode(job.lock)}`, class: 'name' }, job.lock), oneLine('quiet', hold?.owner)),
    h('td', { class: 'whole' }, runs.map(mark), h('div', { class: 'quiet' }, success ? `last success ${ago(age(success, data))}` : 'no success')),
    h('td', null, h('div', { class: 'quiet' }, timeliness(job, data)), hold && hold.result !== 'succeeded' && lastHold(hold)));
  const troubles = ['hanging', 'overdue', 'failed'].filter((kind) => data[kind] > 0);
  return [
    h('div', { class: 'search' }, searchField('lock or last owner'),
      data.all > 0 && h('div', { class: 'counts' }, count(data.all, 'job', 'jobs'), troubles.map((kind) => h('b', { class: 'bad' }, `${data[kind].toLocaleString('en')} ${kind}`)))),
    data.rows.length > 0
      ? [
        h('p', { class: 'legend quiet' }, Object.entries(MARKS).map(([kind, meaning]) => h('span', null, h('span', { class: `mark ${kind}` }), ` ${meaning}`))),
        h('table', { class: 'fold jobs' },
          h('thead', null, h('tr', null, ['Lock and last owner', 'Last runs, oldest first', 'State'].map((title) => h('th', null, title)))),
          h('tbody', null, data.rows.map(row))),
      ]
      : h('div', { class: 'empty' }, emptyJobs()),
    restCount(data.all, data.rows.length),
  ];
}

function emptyJobs() {
  if (searched()) return `No job’s lock or last owner contains “${searched()}”.`;
  return [h('p', null, 'No lock has a history.'), h('p', null, 'To see one here: ', h('code', null, 'palisade lock demo --record -- true'))];
}

function whyWaiting(data, name) {
  const { lock, reason, holder_owner: holder } = data.first_waits_for;
  if (lock === name) return 'next, as soon as the lock is free';
  const why = reason === 'held' ? `held by ${owner(holder)}` : DELAYS[reason] ?? 'about to be granted';
  return ['also waits for ', lockLink(lock), `, which is ${why}`];
}

/** Asks before something is done. `act` gets the form, and returns what to tell afterwards. */
function ask(lock, title, explanation, choices, action, act) {
  const alert = h('p', { class: 'bad', role: 'alert' });
  const submit = h('button', { class: 'danger' }, action);
  const onsubmit = async (event) => {
    event.preventDefault();
    submit.disabled = true;
    try {
      state.notice = { lock, text: await act(new FormData(event.target)) };
      dialog.close();
      soon(0);
    } catch (error) {
      alert.textContent = error instanceof Unreachable ? 'No node is reachable. Check the lock again before you retry.' : error.message;
      submit.disabled = false;
    }
  };
  const cancel = h('button', { type: 'button', autofocus: true, onclick: () => dialog.close() }, 'Cancel');
  const dialog = h('dialog', { 'aria-labelledby': 'question', onclose: () => dialog.remove() },
    h('h2', { id: 'question' }, title, ' ', h('span', { class: 'name' }, lock), '?'),
    explanation,
    h('form', { onsubmit }, choices, alert, h('div', { class: 'buttons' }, cancel, submit)));
  document.documentElement.append(dialog);
  dialog.showModal();
}

function free(data, holder, lease, others) {
  const who = owner(holder.owner);
  const alive = renewal(holder, data.at);
  const next = data.queue[0];
  const closed = Math.max(alive.remaining, data.delay ? left(data.delay.remaining_ms, data.at) : 0);
  const needsMore = data.first_waits_for && data.first_waits_for.lock !== data.lock;
  const choice = (when, text) => h('label', null, h('input', { type: 'radio', name: 'when', value: when, checked: when === 'later' }), h('span', null, text));
  const explanation = [
    alive.isLate === false && h('p', { class: 'warn' }, `${who} is probably still working: its lease was ${alive.text}.`),
    alive.isLate && h('p', null, `${who} was last seen ${ago(alive.silence)}.`),
    h('ul', null,
      h('li', null, `The lease of ${who} will be revoked. ${who} notices at its next renewal, and must then stop.`),
      others.length > 0 && h('li', null, `${who} also loses `, listed(others, (name) => h('span', { class: 'name' }, name)), '.'),
      !lease && h('li', null, `${who} also loses any other locks of this lease.`),
      next && h('li', null, `${owner(next.owner)} ${needsMore ? 'is next, but also waits for another lock' : 'gets the lock next'}.`)),
  ];
  const choices = [
    choice('later', alive.remaining === Infinity
      ? `Change nothing. This lease never expires, so no delay can wait for ${who} to stop.`
      : `Keep the lock blocked until ${who} must have stopped: for ${duration(closed)}, or longer if it has a lock delay.`),
    choice('now', `Release it immediately. Only safe if ${who} has certainly stopped.`),
  ];
  ask(data.lock, 'Free', explanation, choices, 'Force-release', async (form) => {
    const body = { lock: data.lock, token: holder.token, lease_id: holder.lease_id, now: form.get('when') === 'now' };
    if (!body.now && alive.remaining === Infinity) return 'Nothing was changed.';
    if (lease) await checkSameLocks(lease);
    await post('/v1/locks/force-release', body);
    return `The lease of ${who} was revoked.`;
  });
}

/** Throws if the lease has acquired a lock since it was shown. */
async function checkSameLocks(shown) {
  const key = (hold) => `${hold.token} ${hold.lock}`;
  const seen = new Set(shown.holds.map(key));
  const added = (await get(`/v1/leases/${shown.lease_id}`)).holds.find((hold) => !seen.has(key(hold)));
  if (added) throw new Error(`The lease has acquired ${added.lock} meanwhile. Nothing was changed: look at it again.`);
}

function endDelay(lock, delay) {
  const explanation = h('p', null, 'The next request gets the lock at once. This is only safe if the last holder has certainly stopped.');
  ask(lock, 'End the delay of', explanation, null, 'End the delay', async () => {
    await post('/v1/locks/end-delay', { lock, delay_id: delay.delay_id });
    return 'The delay has ended.';
  });
}

function drawLeases(data) {
  const row = (lease) => {
    const alive = renewal(lease, data.at);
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

function drawLease(data) {
  const alive = renewal(data, data.at);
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

const WAIT_ENDS = new Map([
  ['run_done', ', because the run has succeeded'],
  ['run_failed', ', because the run has failed'],
]);

const EVENTS = {
  queued: (who, lock) => [who, ' waits for ', lock],
  granted: (who, lock) => [who, ' got ', lock],
  wait_ended: (who, lock, event) => [who, ' stopped waiting for ', lock, event.reason && (WAIT_ENDS.get(event.reason) ?? ` (${event.reason.replaceAll('_', ' ')})`)],
  released: (who, lock) => [who, ' released ', lock],
  expired: (who, lock) => [who, ' lost ', lock, ', because the lease expired'],
  forced: (who, lock) => [who, ' lost ', lock, ', because an administrator revoked the lease'],
  updated: (who, lock) => (lock === 'it' ? [who, ' changed its value'] : [who, ' changed the value of ', lock]),
};

function eventTable(events, withLocks) {
  if (withLocks && isBusy()) {
    return h('p', { class: 'quiet' }, 'Too many events to show. Retrying in a few seconds.');
  }
  if (events.length === 0) return h('p', { class: 'quiet' }, 'No recent events. New ones appear here automatically.');
  const firstUndated = events.findIndex((event) => !event.unix_ms);
  const row = (event, place) => {
    const who = state.owners.get(event.lease_id) ?? `Lease ${shortId(event.lease_id)}`;
    const lock = withLocks ? lockLink(event.lock) : 'it';
    const alarming = event.type === 'expired' || event.type === 'forced';
    return h('tr', null,
      h('td', { class: 'time quiet' }, event.unix_ms ? date(event.unix_ms) : place === firstUndated && 'earlier'),
      h('td', { class: alarming ? 'warn' : '' }, (EVENTS[event.type] ?? (() => [`${event.type}: `, who, ' ', lock]))(who, lock, event)));
  };
  return h('table', { class: 'events' }, h('tbody', null, events.map(row)));
}

function drawEvents() {
  const prefixes = state.status.caller?.read ?? [];
  return [
    h('div', { class: 'search' }, searchField('lock name prefix')),
    prefixes.length > 1 && !searched() && h('p', { class: 'quiet' }, `These are the events of ${prefixes[0]}. You may also read ${prefixes.slice(1).join(', ')}.`),
    eventTable(state.events, true),
  ];
}

/** How many samples wide the charts are: all that there are, but at least 5 min. */
const width = (samples) => Math.max(samples.length, 30);

/** The top of a y axis: the first of 1, 2, 4, 10, 20, 40 and so on that is high enough, so that its half is round, too. */
function axisTop(most) {
  const power = 10 ** Math.floor(Math.log10(most));
  return [1, 2, 4, 10].map((step) => step * power).find((top) => top >= most);
}

function chart(title, values, data, format) {
  const known = values.filter((value) => value !== null);
  const most = Math.max(...known, 0);
  const top = axisTop(most || 1);
  const slots = width(values);
  const point = (value, place) => [((slots - values.length + place) / (slots - 1)) * 1000, 60 - (60 * value) / top];
  const line = values.map((value, place) => {
    if (value === null) return '';
    const [x, y] = point(value, place);
    return `${place === 0 || values[place - 1] === null ? 'M' : 'L'}${x.toFixed(1)} ${y.toFixed(1)}`;
  }).join('');
  return h('div', { class: 'card chart' },
    h('div', { class: 'top' }, h('span', { class: 'quiet' }, title), h('b', null, known.length > 0 ? format(values.at(-1) ?? known.at(-1)) : '–')),
    h('div', { class: 'plot' },
      h('div', { class: 'scale' }, [top, top / 2, 0].map((value) => h('span', null, format(value)))),
      h('svg', { viewBox: '0 0 1000 60', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, h('path', { class: 'base', d: 'M0 0H1000M0 30H1000M0 60H1000' }), h('path', { d: line })),
      h('div', { class: 'axis' }, h('span', null, ago(slots * data.interval_ms)), h('span', null, known.length > 0 ? `at most ${format(most)}` : 'no data yet'), h('span', null, 'now'))));
}

function leadership({ leaders, interval_ms: interval }) {
  const slots = width(leaders);
  const runs = [];
  for (const leader of leaders) {
    const last = runs.at(-1);
    if (last && last.leader === leader) last.length += 1;
    else runs.push({ leader, length: 1 });
  }
  // A name is shown where it fits.
  const band = ({ leader, length }) => h('span', { class: leader ? '' : 'none', grow: length, title: `${leader ?? 'no leader'} for ${duration(length * interval)}` }, length * 15 > slots && (leader ?? 'none'));
  return h('div', { class: 'card chart wide' },
    h('div', { class: 'top' }, h('span', { class: 'quiet' }, 'Leader'), h('b', null, leaders.at(-1) ?? (leaders.length > 0 ? 'none' : '–'))),
    h('div', { class: 'band' }, leaders.length < slots && h('span', { class: 'unknown', grow: slots - leaders.length }), runs.map(band)),
    h('div', { class: 'axis' }, h('span', null, ago(slots * interval)), h('span', null, 'now')));
}

const SICKNESSES = new Map([
  ['disk_hangs', 'has a stalled disk'],
  ['drops_large_packets', 'has a network link that drops large packets'],
  ['commits_nothing', 'is the leader, but commits nothing'],
  ['behind', "lags behind the leader's log"],
  ['stuck', 'does not apply committed entries'],
  ['data_lost', 'has lost its data directory'],
  ['certificate_invalid', 'has an HTTPS certificate that clients reject'],
  ['cannot_restart', 'cannot restart with the files on its disk'],
  ['keeps_crashing', 'keeps crashing'],
]);

// Why the cluster cannot rely on this member, if the reason is known. The text continues the member's name.
function sickness(member) {
  if (member.diverged) return "has stopped, because its data has diverged from the cluster's";
  return member.sickness && (SICKNESSES.get(member.sickness) ?? `is unhealthy (${member.sickness})`);
}

function drawCluster(data) {
  const { cluster } = state;
  const rate = data.requests.map((requests) => (requests * 1000) / data.interval_ms);
  const member = (node) => {
    const leads = node.node_id === cluster.leader?.node_id;
    const trouble = sickness(node) || (!node.reachable && 'Unreachable');
    const role = trouble ? h('span', { class: 'bad' }, trouble) : leads ? h('b', null, 'Leader') : node.voter ? 'Follower' : 'Learner (non-voting)';
    const behind = cluster.members.reduce((most, other) => Math.max(most, other.committed_index ?? 0), 0) - (node.applied_index ?? 0);
    return h('tr', null,
      h('td', null, node.name), h('td', null, role),
      h('td', null, node.reachable && (behind > 100 ? count(behind, 'entry behind', 'entries behind') : 'up to date')),
      h('td', null, h('a', { href: `${location.protocol}//${node.http_address}/#/cluster`, class: 'name' }, node.http_address)));
  };
  const byName = (one, other) => one.name.localeCompare(other.name, 'en', { numeric: true });
  return [
    cluster && h('table', { class: 'fold' },
      h('thead', null, h('tr', null, h('th', null, 'Node'), h('th', null, 'State'), h('th', null, 'Log'), h('th', null, 'Address'))),
      h('tbody', null, [...cluster.members].sort(byName).map(member))),
    h('h2', null, data.missing.length > 0 ? `Recently, without the requests to ${data.missing.join(', ')}` : 'Recently'),
    h('div', { class: 'charts' },
      chart('Lock requests per second', rate, data, (value) => value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 2 : 0 })),
      chart('p99 latency of writes', data.write_p99_seconds, data, (value) => (value < 1 ? `${value * 1000} ms` : `${value} s`)),
      leadership(data)),
    cluster && h('p', { class: 'quiet foot' }, 'Cluster ', h('code', null, cluster.cluster_id), `, term ${cluster.term}`),
  ];
}

// The sentence at the top

function health() {
  const { cluster } = state;
  if (state.lostAt !== null) {
    return ['bad', `No node has responded for ${duration(performance.now() - state.lostAt)}. Retrying automatically. The data below is stale.`];
  }
  if (!cluster) return ['quiet', 'Connecting…'];
  const { verdict, leader } = cluster;
  const silent = cluster.members.filter((member) => !member.reachable && !member.diverged);
  const sentences = silent.map((member) => `${member.name} is unreachable. `);
  const findings = verdict.findings.map(({ topic, text }) => h('div', null, h('b', null, topic === 'sick' ? 'unhealthy' : topic), ` ${text}`));
  if (!verdict.can_grant) return ['bad', [...sentences, 'No new lock is granted.', ...findings]];
  if (silent.length + findings.length > 0) {
    const last = silent.length > 0
      ? 'If one more fails, nobody can acquire, renew or release a lock.'
      : 'The cluster may not survive the failure of a node.';
    const spare = verdict.may_fail === 0 ? last : `${count(verdict.may_fail, 'more node', 'more nodes')} may fail.`;
    return ['warn', [...sentences, spare, ...findings]];
  }
  if (!leader) return ['quiet', 'This node is looking for the leader.'];
  if (verdict.voters === 1) return ['good', `${leader.name} is healthy. It is the only voter: if it fails, the cluster is unavailable.`];
  return ['good', `All ${cluster.members.length} nodes are healthy. ${leader.name} is the leader.`];
}

function movedFrom() {
  if (state.base === location.origin || state.lostAt !== null) return null;
  return `${location.host}, which served this page, is not available. The data now comes from ${new URL(state.base).host}.`;
}

// The page

function signIn() {
  const onsubmit = (event) => {
    event.preventDefault();
    state.token = event.target.token.value.trim();
    sessionStorage.setItem(TOKEN_KEY, state.token);
    state.needsToken = false;
    state.wasRejected = true;
    soon(0);
  };
  return h('div', { class: 'signin' },
    h('h1', null, 'Palisade'),
    h('p', { class: 'quiet' }, 'This cluster requires an access token. Reading requires the role ', h('code', null, 'read'), ', force-releasing locks ', h('code', null, 'admin'), '.'),
    h('form', { onsubmit },
      h('input', { id: 'token', name: 'token', type: 'password', placeholder: 'Token', 'aria-label': 'Token', autocomplete: 'off', autofocus: true, required: true }),
      state.wasRejected && h('p', { class: 'bad', role: 'alert' }, 'This access token is not valid.'),
      h('button', { class: 'primary' }, 'Sign in')),
    h('p', { class: 'quiet' }, 'The token is stored only in this tab, until you close it.'));
}

function signOut() {
  sessionStorage.removeItem(TOKEN_KEY);
  Object.assign(state, { token: null, needsToken: true, wasRejected: false, status: null });
  state.answers.clear();
  follow(null);
  draw();
}

function draw() {
  const { name, subject, view } = route();
  document.title = [subject || view.title, 'Palisade'].join(' · ');
  if (state.needsToken) return update(document.body, [signIn()]);
  const tab = (to) => h('a', { href: `#/${to}`, 'aria-current': (LISTS[name] ?? name) === to ? 'page' : null }, VIEWS[to].title);
  const [colour, sentence] = health();
  const moved = movedFrom();
  const answer = state.answers.get(location.hash);
  const content = answer ? view.draw(answer, subject) : [h('div', { class: 'empty' }, state.problem ?? '')];
  update(document.body, [
    h('header', null,
      h('a', { class: 'brand', href: '#/' }, h('img', { src: '/console/icon.svg', alt: '' }), 'Palisade'),
      h('nav', null, tab(''), tab('jobs'), mayListLeases() && tab('leases'), tab('events'), tab('cluster')),
      state.status?.caller && h('span', { class: 'account' }, `${state.status.caller.name} · `, h('button', { class: 'plain', onclick: signOut }, 'sign out'))),
    h('div', { class: `health ${colour}` }, h('div', null, sentence, moved && h('div', { class: 'quiet' }, moved))),
    h('div', { class: state.lostAt === null ? '' : 'old' }, h('main', { id: `view-${name}` }, ...content.flat(2).filter(Boolean))),
  ]);
}

let timer = 0;
let due = Infinity;
let lastStart = 0;
let lastShown = 0;

/** Refreshes in a moment, but while many things happen not more often than every 2 s. */
function soon(delay = Math.max(100, lastStart + 2000 - performance.now())) {
  if (performance.now() + delay >= due) return;
  clearTimeout(timer);
  due = performance.now() + delay;
  timer = setTimeout(refresh, delay);
}

async function refresh() {
  due = Infinity;
  if (document.hidden || state.needsToken) return draw();
  const started = lastStart = performance.now();
  const { subject, view } = route();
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
refresh();

// The dialogs that force-release a lock and end a delay.

import { Unreachable, get, isFailedRequest, post } from './api.js';
import { h } from './dom.js';
import { left } from './freshness.js';
import { getLease, otherLocks } from './leases.js';
import { renewal } from './renewal.js';
import { soon } from './schedule.js';
import { state } from './state.js';
import { listed } from './widgets.js';
import { ago, count, duration, owner } from './words.js';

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
  const { signal } = state.session;
  const remove = () => {
    signal.removeEventListener('abort', remove);
    dialog.remove();
  };
  signal.addEventListener('abort', remove);
  const dialog = h('dialog', { 'aria-labelledby': 'question', onclose: remove },
    h('h2', { id: 'question' }, title, ' ', h('span', { class: 'name' }, lock), '?'),
    explanation,
    h('form', { onsubmit }, choices, alert, h('div', { class: 'buttons' }, cancel, submit)));
  document.documentElement.append(dialog);
  dialog.showModal();
}

/**
 * Says who holds and who gets the lock once this holder has lost it.
 * @returns {string[]} Sentences.
 */
function outlook(data, holder) {
  const staying = data.holders.filter((other) => other.lease_id !== holder.lease_id);
  const stayingCount = data.holder_count - 1;
  const keeps = stayingCount > 0 ? [`${staying.length === 1 && stayingCount === 1 ? `${owner(staying[0].owner)} keeps` : count(stayingCount, 'other holder keeps', 'other holders keep')} the lock.`] : [];
  const next = data.queue.find((waiter) => !waiter.away);
  if (!next) return keeps;
  const who = owner(next.owner);
  if (next.permits) {
    if (staying.length < stayingCount) return [...keeps, `${who} is next, once ${count(next.permits, 'permit is', 'permits are')} free.`];
    const unused = staying.reduce((rest, other) => rest - other.permits, data.limit);
    if (unused < next.permits) return [...keeps, `${who} still waits: it needs ${count(next.permits, 'permit', 'permits')}, and only ${unused} will be free.`];
  } else if (stayingCount > 0 && next.mode !== 'shared') {
    return [...keeps, `${who} still waits, until all holders have released it.`];
  }
  const needsMore = data.first_waits_for && data.first_waits_for.lock !== data.lock;
  return [...keeps, `${who} ${needsMore ? 'is next, but also waits for another lock' : 'gets the lock next'}.`];
}

/** @param {?object} [shownLease] The holder's lease, if the page has read it. */
export async function free(data, holder, shownLease) {
  const { session } = state;
  // If the lease cannot be read, the dialog says that it may have other locks.
  const lease = shownLease ?? await getLease(holder).catch((error) => (isFailedRequest(error) ? null : Promise.reject(error)));
  if (session.signal.aborted || document.querySelector('dialog')) return;
  const others = otherLocks(lease, data.lock);
  const who = owner(holder.owner);
  const alive = renewal(holder);
  const closed = Math.max(alive.remaining, data.delay ? left(data.delay.remaining_ms, data.at) : 0);
  const choice = (when, text) => h('label', null, h('input', { type: 'radio', name: 'when', value: when, checked: when === 'later' }), h('span', null, text));
  const explanation = [
    alive.isLate === false && h('p', { class: 'warn' }, `${who} is probably still working: its lease was ${alive.text}.`),
    alive.isLate && h('p', null, `${who} was last seen ${ago(alive.silence)}.`),
    h('ul', null,
      h('li', null, `The lease of ${who} will be revoked. ${who} notices at its next renewal, and must then stop.`),
      others.length > 0 && h('li', null, `${who} also loses `, listed(others, (name) => h('span', { class: 'name' }, name)), '.'),
      !lease && h('li', null, `${who} also loses any other locks of this lease.`),
      outlook(data, holder).map((sentence) => h('li', null, sentence))),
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

export function endDelay(lock, delay) {
  const explanation = h('p', null, 'The next request gets the lock at once. This is only safe if the last holder has certainly stopped.');
  ask(lock, 'End the delay of', explanation, null, 'End the delay', async () => {
    await post('/v1/locks/end-delay', { lock, delay_id: delay.delay_id });
    return 'The delay has ended.';
  });
}

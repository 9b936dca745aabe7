// Reads the data of the current view, and notes whether a quorum has confirmed it.

import { get, isFailedRequest, moveToReadyNode } from './api.js';
import { isStale } from './freshness.js';
import { readRecord } from './record.js';
import { route } from './route.js';
import { redraw, soon } from './schedule.js';
import { state } from './state.js';
import { follow, isBusy } from './stream.js';
import { VIEWS } from './views.js';

const MAX_ANSWERS = 20;
/** How often a view is refreshed while events cannot tell when to do so. */
const POLL_MS = 2000;

let lastShown = 0;
let isSearching = false;

/**
 * A node without a quorum takes seconds to say so. During an outage, the page therefore shows what the node has, and
 * looks for a ready node in the background.
 * @returns {Promise<?string>} The node whose state is current.
 */
async function confirmedNode() {
  if (state.hasReadyNode) return moveToReadyNode();
  if (!isSearching) {
    isSearching = true;
    moveToReadyNode().then((node) => {
      isSearching = false;
      if (node) soon(0);
    });
  }
  return null;
}

/** Returns `null` if the access token or the place has changed meanwhile. */
async function load(view, subject, isWanted) {
  // The members are the nodes to which the page can move.
  if (!state.cluster) {
    const first = await get('/v1/cluster');
    if (!isWanted()) return null;
    state.cluster = first;
  }
  const confirmed = await confirmedNode();
  if (!isWanted()) return null;
  const [cluster, status] = await Promise.all([get('/v1/cluster'), get('/console/status')]);
  if (!isWanted()) return null;
  Object.assign(state, { cluster, status });
  follow(view.events?.(subject) ?? null);
  readRecord(view.record?.(subject));
  const answer = view.load ? await view.load(subject) : status;
  return isWanted() ? { ...answer, everyMs: view.everyMs, isConfirmed: view.isLocal || answer.source === confirmed } : null;
}

export async function refresh() {
  if (document.hidden || state.needsToken) return redraw();
  const started = performance.now();
  const { name, subject, place } = route();
  const { session, answers } = state;
  const view = VIEWS[name];
  // An answer to an older question may arrive last.
  const isWanted = () => !session.signal.aborted && route().place === place && started >= lastShown;
  try {
    const answer = await load(view, subject, isWanted);
    if (!answer) return;
    lastShown = started;
    if (answers.size > MAX_ANSWERS) answers.clear();
    answers.set(place, answer);
    state.problem = null;
  } catch (error) {
    if (!isFailedRequest(error)) throw error;
    if (!isWanted()) return;
    state.problem = error.message;
    // The thing is gone or forbidden. After other failures, the last answer stays, marked as stale.
    if (error.status < 500) answers.delete(place);
  } finally {
    redraw();
    soon(isBusy() || isStale() || state.lostAt !== null ? Math.min(POLL_MS, view.everyMs) : view.everyMs);
  }
}

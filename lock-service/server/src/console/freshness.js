// Whether the data on the page is live. Only then do its ages and countdowns run.

import { route } from './route.js';
import { state } from './state.js';
import { ago } from './words.js';

/** How long a refresh may take before the data that it replaces counts as stale. */
const GRACE_MS = 3000;

/** Whether the refresh that should have replaced this answer is overdue. */
export const isOutdated = (answer) => performance.now() - answer.at > answer.everyMs + GRACE_MS;

/** @returns {?string} Why the data of the current view is not live. */
export function staleness() {
  const answer = state.answers.get(route().place);
  if (!answer) return null;
  if (state.lostAt !== null || state.problem || isOutdated(answer)) {
    return `The data below is stale: it was read ${ago(performance.now() - answer.at)}.${state.problem && state.lostAt === null ? ` The last refresh has failed: ${state.problem}` : ''}`;
  }
  return answer.isConfirmed ? null : `The data below may be stale: it comes from ${new URL(answer.source).host}, and no quorum has confirmed it.`;
}

export const isStale = () => staleness() !== null;

const elapsed = (at) => (isStale() ? 0 : performance.now() - at);

/** A time from an answer, as it is now. */
export const since = (ms, at) => ms + elapsed(at);
export const left = (ms, at) => Math.max(0, ms - elapsed(at));

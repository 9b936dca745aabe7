// Sends requests to the node that served the page, and continues with other members if that node fails.

import { state } from './state.js';

/** Longer than a node takes to say that it cannot answer. */
export const CALL_TIMEOUT_MS = 6000;

export class Problem extends Error {
  constructor(status, body) {
    super(body.detail ?? `the node responded with status ${status}`);
    this.status = status;
    this.body = body;
  }
}

export class Unreachable extends Error {}

function nodes() {
  const members = (state.cluster?.members ?? []).map((member) => `${location.protocol}//${member.http_address}`);
  return [...new Set([state.base, location.origin, ...members])];
}

export const authorization = (token) => (token ? { authorization: `Bearer ${token}` } : {});

export async function request(path, options = {}) {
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
export function reconsider() {
  const better = state.cluster.leader ? [location.origin] : nodes();
  for (const base of better.filter((other) => other !== state.base)) {
    const move = (answer) => {
      if (answer.ok) state.base = base;
    };
    fetch(`${base}/readyz`, { signal: AbortSignal.timeout(CALL_TIMEOUT_MS) }).then(move, () => {});
  }
}

/** An answer, with the time at which it arrived. */
export async function get(path) {
  const answer = await (await request(path)).json();
  return { ...answer, at: performance.now() };
}

export async function post(path, body) {
  const headers = { 'content-type': 'application/json' };
  return (await request(path, { method: 'POST', headers, body: JSON.stringify(body) })).json();
}

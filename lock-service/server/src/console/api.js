// Sends requests to a node that is ready, by preference the one that served the page.

import { redraw } from './schedule.js';
import { changeToken, state } from './state.js';

/** Longer than a node takes to say that it cannot answer. */
export const CALL_TIMEOUT_MS = 6000;
/** If the current node has not said by then that it is ready, the others are asked too. */
const HEAD_START_MS = 1500;

export class Problem extends Error {
  constructor(status, body) {
    super(body.detail ?? `the node responded with status ${status}`);
    this.status = status;
    this.body = body;
  }
}

export class Unreachable extends Error {
  constructor() {
    super('no node has responded');
  }
}

/** Whether a request has failed, and not the page's code. */
export const isFailedRequest = (error) => error instanceof Problem || error instanceof Unreachable;

function nodes() {
  const members = (state.cluster?.members ?? []).map((member) => URL.parse(`${location.protocol}//${member.http_address}`)?.origin);
  return [...new Set([state.base, location.origin, ...members.filter(Boolean)])];
}

export const authorization = (token) => (token ? { authorization: `Bearer ${token}` } : {});

/**
 * Tries one node after another until one responds.
 * @param {string} path
 * @param {RequestInit} options A `signal` replaces the timeout.
 * @returns {Promise<{response: Response, node: string}>}
 */
export async function request(path, options = {}) {
  const { token, session } = state;
  const headers = { accept: 'application/json', ...options.headers, ...authorization(token) };
  const candidates = nodes();
  for (const node of candidates) {
    const signal = AbortSignal.any([session.signal, options.signal ?? AbortSignal.timeout(CALL_TIMEOUT_MS)]);
    const response = await fetch(node + path, { ...options, headers, signal, cache: 'no-store' }).catch(() => null);
    if (session.signal.aborted || options.signal?.aborted) throw new Unreachable();
    if (!response) continue;
    // A late response must not take the page back to a node that it has left.
    if (state.base === candidates[0]) state.base = node;
    state.lostAt = null;
    if (response.ok) return { response, node };
    const problem = new Problem(response.status, await response.json().catch(() => ({})));
    if (response.status === 401 && !session.signal.aborted) {
      changeToken(null, token && `This access token is ${state.status ? 'no longer' : 'not'} valid: ${problem.message}`);
      redraw();
    }
    throw problem;
  }
  state.lostAt ??= performance.now();
  throw new Unreachable();
}

/** An answer, with the node that sent it and the time at which it arrived. */
export async function get(path, options) {
  const { response, node } = await request(path, options);
  const answer = await response.json().catch(() => Promise.reject(new Unreachable()));
  return { ...answer, source: node, at: performance.now() };
}

export function post(path, body) {
  return get(path, { method: 'POST', headers: { 'content-type': 'application/json' }, body: JSON.stringify(body) });
}

/** A ready node has confirmed with a quorum that it has applied every committed entry. */
function isReady(node) {
  const options = { signal: AbortSignal.timeout(CALL_TIMEOUT_MS), cache: 'no-store' };
  return fetch(`${node}/readyz`, options).then((response) => response.ok, () => false);
}

let isOriginBack = false;

/** @returns {Promise<?string>} */
async function findReadyNode() {
  if (isOriginBack) state.base = location.origin;
  isOriginBack = false;
  const [current, ...others] = nodes();
  if (current !== location.origin) isReady(location.origin).then((ready) => (isOriginBack = ready));
  const own = isReady(current);
  if (await Promise.race([own, new Promise((resolve) => setTimeout(resolve, HEAD_START_MS, false))])) return current;
  const ifReady = async (node, check) => ((await check) ? node : Promise.reject(new Unreachable()));
  return Promise.any([ifReady(current, own), ...others.map((node) => ifReady(node, isReady(node)))]).catch(() => null);
}

/**
 * What is read from the returned node afterwards is current.
 * @returns {Promise<?string>} `null` if no node is ready.
 */
export async function moveToReadyNode() {
  const node = await findReadyNode();
  state.hasReadyNode = node !== null;
  state.base = node ?? state.base;
  return node;
}

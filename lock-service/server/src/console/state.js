// What the page knows, and how it forgets what an access token has read.

const TOKEN_KEY = 'palisade.token';

/** All that belongs to one access token. */
const blankSession = () => ({
  /** Aborted when the access token changes. This cancels its requests and closes its dialogs. */
  session: new AbortController(),
  /** Who reads this page, and the node's date. */
  status: null,
  cluster: null,
  /** What is searched for, by view. */
  searches: {},
  show: 'all',
  /** The last answer for each place in this page. */
  answers: new Map(),
  /** Why the last refresh has failed. */
  problem: null,
  /** The events that the view follows. */
  feed: null,
  /** Most events do not name the owner of their lease. */
  owners: new Map(),
  /** The view's query of the record, with its answer. */
  record: null,
  notice: null,
});

export const state = {
  /** The node that answers. */
  base: location.origin,
  /** Whether the last search for a ready node has found one. */
  hasReadyNode: true,
  /** When all nodes stopped answering. */
  lostAt: null,
  token: sessionStorage.getItem(TOKEN_KEY),
  needsToken: false,
  /** Why the last access token was rejected. */
  tokenProblem: null,
  ...blankSession(),
};

/**
 * Forgets all that the former access token has read.
 * @param {?string} token Without one, the page asks for one.
 * @param {?string} tokenProblem
 */
export function changeToken(token, tokenProblem = null) {
  state.session.abort();
  if (token === null) sessionStorage.removeItem(TOKEN_KEY);
  else sessionStorage.setItem(TOKEN_KEY, token);
  Object.assign(state, blankSession(), { token, tokenProblem, needsToken: token === null });
}

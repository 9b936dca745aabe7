// What the page knows.

export const TOKEN_KEY = 'palisade.token';

export const state = {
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

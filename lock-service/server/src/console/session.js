// Signing in and out, and what the access token allows.

import { h } from './dom.js';
import { redraw, soon } from './schedule.js';
import { TOKEN_KEY, state } from './state.js';
import { follow } from './stream.js';

export function mayFree(lock) {
  const { caller } = state.status;
  return !caller || caller.admin.some((prefix) => lock.startsWith(prefix));
}

/** The list names the locks of all leases, so a token that is limited to some prefixes cannot read it. */
export const mayListLeases = () => state.status?.caller?.read.includes('') ?? true;

export function signIn() {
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

export function signOut() {
  sessionStorage.removeItem(TOKEN_KEY);
  Object.assign(state, { token: null, needsToken: true, wasRejected: false, status: null });
  state.answers.clear();
  follow(null);
  redraw();
}

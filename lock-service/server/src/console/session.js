// Signing in and out, and what the access token allows.

import { h } from './dom.js';
import { redraw, soon } from './schedule.js';
import { changeToken, state } from './state.js';

export function mayFree(lock) {
  const { caller } = state.status;
  return !caller || caller.admin.some((prefix) => lock.startsWith(prefix));
}

/** The list names the locks of all leases, so a token that is limited to some prefixes cannot read it. */
export const mayListLeases = () => state.status?.caller?.read.includes('') ?? true;

/**
 * A browser cannot send other characters in a header, so every request would fail.
 * @param {string} token
 * @returns {?string}
 */
function findMistake(token) {
  if (token === '') return 'Enter an access token.';
  const wrong = /[^ -~]/u.exec(token);
  return wrong && `An access token cannot contain ${wrong[0]} (character ${wrong.index + 1}). Copy it again, without quotes.`;
}

/** Checks the access token that this tab has stored. */
export function resumeSession() {
  const mistake = state.token !== null && findMistake(state.token);
  if (mistake) changeToken(null, mistake);
}

export function signIn() {
  const onsubmit = (event) => {
    event.preventDefault();
    const token = event.target.token.value.trim();
    const mistake = findMistake(token);
    changeToken(mistake ? null : token, mistake);
    if (mistake) redraw();
    else soon(0);
  };
  const error = state.tokenProblem && { 'aria-invalid': 'true', 'aria-describedby': 'token-problem' };
  return h('div', { class: 'signin' },
    h('h1', null, 'Palisade'),
    h('p', { class: 'quiet' }, 'This cluster requires an access token. Reading requires the role ', h('code', null, 'read'), ', force-releasing locks ', h('code', null, 'admin'), '.'),
    h('form', { onsubmit },
      h('input', { id: 'token', name: 'token', type: 'password', placeholder: 'Token', 'aria-label': 'Token', autocomplete: 'off', autofocus: true, required: true, ...error }),
      state.tokenProblem && h('p', { id: 'token-problem', class: 'bad', role: 'alert' }, state.tokenProblem),
      h('button', { class: 'primary' }, 'Sign in')),
    h('p', { class: 'quiet' }, 'The token is stored only in this tab, until you close it.'));
}

/** Who is signed in. Signing out needs no node. */
export function account() {
  const signOut = () => {
    changeToken(null);
    redraw();
  };
  const name = state.status?.caller?.name;
  return state.token && h('span', { class: 'account' }, name && `${name} · `, h('button', { class: 'plain', onclick: signOut }, 'sign out'));
}

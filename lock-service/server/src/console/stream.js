// Follows the events of a lock or a prefix.

import { Problem, request } from './api.js';
import { redraw, soon } from './schedule.js';
import { state } from './state.js';
import { encode } from './words.js';

/** A stream of events has a heartbeat every 10 s. */
const STREAM_TIMEOUT_MS = 17000;
const MAX_EVENTS = 200;

/** More events a second than this are not followed one by one: the page then reads the state every 2 s. */
const MAX_EVENT_RATE = 100;
const BUSY_MS = 30000;

let stream = null;

export function remember({ lease_id, owner: named }) {
  if (state.owners.size > 10000) state.owners.clear();
  if (named) state.owners.set(lease_id, named);
}

/** Whether there are too many events to follow those of all locks. */
export const isBusy = () => performance.now() < state.busyUntil;

/** Follows the events of a lock or a prefix, and of nothing else. */
export function follow(query) {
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
        redraw();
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

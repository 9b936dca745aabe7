// Follows the events of a lock or a prefix.

import { Problem, Unreachable, get, isFailedRequest, request } from './api.js';
import { redraw, soon } from './schedule.js';
import { state } from './state.js';
import { encode } from './words.js';

/** A stream of events has a heartbeat every 10 s. */
const STREAM_TIMEOUT_MS = 17000;
export const MAX_EVENTS = 200;
/** More events a second than this are not followed one by one: the page then reads the state every 2 s. */
const MAX_EVENT_RATE = 100;
const BUSY_MS = 30000;
const RETRY_MS = 1000;
/** A very busy cluster can drop its past events faster than the page asks for them. It then follows only new ones. */
const MAX_REPLAYS = 3;

/**
 * @typedef {object} Feed
 * @property {string} query
 * @property {object[]} events Newest first.
 * @property {boolean} isLoaded Whether an empty list means that there are no events.
 * @property {?string} problem Why new events do not arrive.
 * @property {number} busyUntil
 * @property {?AbortController} reading Ends the reading. `null` if it has ended.
 * @property {?{node: string, abort: AbortController}} connection
 */

export function remember({ lease_id, owner: named }) {
  if (state.owners.size > 10000) state.owners.clear();
  if (named) state.owners.set(lease_id, named);
}

/** Whether there are too many events to follow them. */
export const isBusy = () => performance.now() < (state.feed?.busyUntil ?? 0);

/** @param {?string} query Of a lock or a prefix. `null` follows nothing. */
export function follow(query) {
  if (state.feed?.query !== query) {
    state.feed?.reading?.abort();
    state.feed = query === null ? null : { query, events: [], isLoaded: false, problem: null, busyUntil: 0, reading: null, connection: null };
  }
  const { feed } = state;
  if (!feed || document.hidden || isBusy()) return;
  // A node that is cut off still sends heartbeats, but no events.
  if (feed.connection && feed.connection.node !== state.base) feed.connection.abort.abort();
  if (feed.reading) return;
  feed.reading = new AbortController();
  keepReading(feed, AbortSignal.any([feed.reading.signal, state.session.signal])).finally(() => {
    feed.reading = null;
  });
}

/** Reconnects until the feed ends, is too busy, or is rejected. A later refresh starts it again. */
async function keepReading(feed, signal) {
  let cursor = null;
  let replays = 0;
  while (!signal.aborted) {
    try {
      cursor ??= await rewind(feed, replays++ < MAX_REPLAYS);
      await readEvents(feed, cursor, signal);
      if (feed.busyUntil > performance.now()) return;
      throw new Unreachable();
    } catch (error) {
      if (!isFailedRequest(error)) throw error;
      if (signal.aborted) return;
      if (error.body?.oldest_position) {
        cursor = null;
        continue;
      }
      const isRejected = error.status < 500;
      feed.problem = isRejected ? `The events cannot be read: ${error.message}` : 'New events do not arrive. Reconnecting…';
      redraw();
      if (isRejected) return;
    }
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

/** Empties the feed, and returns where its stream begins. */
async function rewind(feed, withPast) {
  const start = withPast ? await get(`/console/events?${feed.query}`) : { after: null, count: 0 };
  Object.assign(feed, { events: [], isLoaded: start.count === 0 });
  const { members, answered_by: self } = state.cluster ?? {};
  return { after: start.after, pastIndex: members?.find((member) => member.node_id === self)?.applied_index ?? 0 };
}

/** Reads one connection until it ends, or until events arrive too quickly. */
async function readEvents(feed, cursor, signal) {
  const abort = new AbortController();
  const watchSilence = () => setTimeout(() => abort.abort(), STREAM_TIMEOUT_MS);
  let silence = watchSilence();
  try {
    const path = `/v1/events?${feed.query}${cursor.after ? `&after=${encode(cursor.after)}` : ''}`;
    const { response, node } = await request(path, { signal: AbortSignal.any([signal, abort.signal]) });
    Object.assign(feed, { connection: { node, abort }, problem: null });
    let [second, arrived] = [performance.now(), 0];
    for await (const blocks of readBlocks(response)) {
      clearTimeout(silence);
      silence = watchSilence();
      if (performance.now() - second > 1000) [second, arrived] = [performance.now(), 0];
      const news = blocks.filter((block) => addEvent(feed, cursor, block)).length;
      arrived += news;
      if (arrived > MAX_EVENT_RATE) feed.busyUntil = performance.now() + BUSY_MS;
      if (news > 0) soon();
      redraw();
      if (arrived > MAX_EVENT_RATE) return;
    }
  } finally {
    clearTimeout(silence);
    abort.abort();
    feed.connection = null;
  }
}

/** Yields the complete server-sent events of each chunk. */
async function* readBlocks(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  let rest = '';
  for (;;) {
    const { done, value } = await reader.read().catch(() => Promise.reject(new Unreachable()));
    if (done) return;
    const blocks = (rest + value).split('\n\n');
    rest = blocks.pop();
    yield blocks;
  }
}

/** @returns {boolean} Whether this is an event that has happened since the feed began. */
function addEvent(feed, cursor, block) {
  const field = (name) => block.split('\n').find((line) => line.startsWith(`${name}: `))?.slice(name.length + 2);
  const kind = field('event');
  cursor.after = field('id') ?? cursor.after;
  if (kind === 'heartbeat') return false;
  const data = JSON.parse(field('data'));
  if (kind === 'problem') throw new Problem(400, data);
  remember(data);
  const isNew = Number(data.position.split('.')[0]) > cursor.pastIndex;
  // A node has no date for an event that it got while it started, or in a snapshot.
  if (isNew) data.unix_ms ??= Date.now();
  feed.isLoaded = true;
  if (feed.events.unshift(data) > MAX_EVENTS) feed.events.pop();
  return isNew;
}

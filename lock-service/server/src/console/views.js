// What each view reads, and what it shows.

import { get } from './api.js';
import { drawCluster, getHistory } from './cluster.js';
import { drawEvents, earlierQuery } from './events.js';
import { drawHottest, hottestQuery } from './hottest.js';
import { drawJobs } from './jobs.js';
import { drawLease, drawLeases } from './leases.js';
import { drawLock, getLock } from './lock.js';
import { drawLocks } from './locks.js';
import { searched } from './route.js';
import { state } from './state.js';
import { drawOwner, timelineQuery } from './timeline.js';
import { encode } from './words.js';

/**
 * @typedef {object} View
 * @property {number} everyMs How often it is refreshed without events.
 * @property {(subject: string) => Promise<object>} [load] A view without it shows only events or the record.
 * @property {(subject: string) => string} [events] The query of the events that it follows.
 * @property {(subject: string) => ?import('./record.js').RecordQuery} [record]
 * @property {boolean} [isLocal] Whether its data is current without a quorum.
 * @property {(answer: object, subject: string) => any[]} draw
 */

const firstPrefix = () => state.status.caller?.read[0] ?? '';

const LOCK = {
  everyMs: 2000,
  events: (name) => `lock=${encode(name)}`,
  record: (name) => timelineQuery('lock', name),
  load: getLock,
  draw: drawLock,
};

/** @type {Object<string, View>} */
export const VIEWS = {
  '': {
    everyMs: 10000,
    events: () => `prefix=${encode(firstPrefix())}`,
    load: () => get(`/console/locks?text=${encode(searched())}&show=${state.show}`),
    draw: drawLocks,
  },
  lock: LOCK,
  hottest: { everyMs: 5000, record: hottestQuery, draw: drawHottest },
  owner: { everyMs: 5000, record: (name) => timelineQuery('owner', name), draw: drawOwner },
  jobs: { everyMs: 5000, load: () => get(`/console/jobs?text=${encode(searched())}`), draw: drawJobs },
  job: LOCK,
  leases: { everyMs: 3000, load: () => get(`/console/leases?text=${encode(searched())}`), draw: drawLeases },
  lease: { everyMs: 2000, load: (id) => get(`/v1/leases/${encode(id)}?consistency=stale`), draw: drawLease },
  events: { everyMs: 5000, events: () => `prefix=${encode(searched() || firstPrefix())}`, record: earlierQuery, draw: drawEvents },
  cluster: { everyMs: 5000, isLocal: true, load: getHistory, draw: drawCluster },
};

// What each view reads, and what it shows.

import { get } from './api.js';
import { drawCluster, getHistory } from './cluster.js';
import { drawEvents } from './events.js';
import { drawJobs } from './jobs.js';
import { drawLease, drawLeases } from './leases.js';
import { MAX_HOLDERS, drawLock } from './lock.js';
import { drawLocks } from './locks.js';
import { searched } from './route.js';
import { state } from './state.js';
import { remember } from './stream.js';
import { encode } from './words.js';

export const VIEWS = {
  '': {
    every: 10000,
    events: () => `prefix=${encode(state.status.caller?.read[0] ?? '')}`,
    load: () => get(`/console/locks?text=${encode(searched())}&show=${state.show}`),
    draw: drawLocks,
  },
  lock: {
    every: 2000,
    events: (name) => `lock=${encode(name)}`,
    async load(name) {
      const answer = await get(`/v1/locks?name=${encode(name)}&consistency=stale`);
      [...answer.holders, ...answer.queue].forEach(remember);
      const inspect = (holder) => get(`/v1/leases/${holder.lease_id}?consistency=stale`).catch(() => null);
      answer.leases = await Promise.all(answer.holders.slice(0, MAX_HOLDERS).map(inspect));
      answer.history = await get(`/console/job?lock=${encode(name)}`);
      return answer;
    },
    draw: drawLock,
  },
  jobs: {
    every: 5000,
    load: () => get(`/console/jobs?text=${encode(searched())}`),
    draw: drawJobs,
  },
  leases: {
    every: 3000,
    load: () => get(`/console/leases?text=${encode(searched())}`),
    draw: drawLeases,
  },
  lease: {
    every: 2000,
    load: (id) => get(`/v1/leases/${encode(id)}?consistency=stale`),
    draw: drawLease,
  },
  events: {
    every: 10000,
    events: () => `prefix=${encode(searched() || (state.status.caller?.read[0] ?? ''))}`,
    load: () => ({}),
    draw: drawEvents,
  },
  cluster: { every: 5000, load: getHistory, draw: drawCluster },
};
VIEWS.job = VIEWS.lock;

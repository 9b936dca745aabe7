// The sentence at the top of the page.

import { h } from './dom.js';
import { staleness } from './freshness.js';
import { state } from './state.js';
import { count, duration } from './words.js';

function health() {
  const { cluster } = state;
  if (state.lostAt !== null) {
    return ['bad', `No node has responded for ${duration(performance.now() - state.lostAt)}. Retrying automatically.`];
  }
  if (!cluster) return ['quiet', 'Connecting…'];
  const { verdict, leader } = cluster;
  const silent = cluster.members.filter((member) => !member.reachable && !member.diverged);
  const sentences = silent.map((member) => `${member.name} is unreachable. `);
  const findings = verdict.findings.map(({ topic, text }) => h('div', null, h('b', null, topic === 'sick' ? 'unhealthy' : topic), ` ${text}`));
  if (!verdict.can_grant) return ['bad', [...sentences, 'No new lock is granted.', ...findings]];
  if (silent.length + findings.length > 0) {
    const last = silent.length > 0
      ? 'If one more fails, nobody can acquire, renew or release a lock.'
      : 'The cluster may not survive the failure of a node.';
    const spare = verdict.may_fail === 0 ? last : `${count(verdict.may_fail, 'more node', 'more nodes')} may fail.`;
    return ['warn', [...sentences, spare, ...findings]];
  }
  if (!leader) return ['quiet', 'This node is looking for the leader.'];
  if (verdict.voters === 1) return ['good', `${leader.name} is healthy. It is the only voter: if it fails, the cluster is unavailable.`];
  return ['good', `All ${cluster.members.length} nodes are healthy. ${leader.name} is the leader.`];
}

function movedFrom() {
  if (state.base === location.origin || state.lostAt !== null) return null;
  return `${location.host}, which served this page, is not available. The data now comes from ${new URL(state.base).host}.`;
}

export function drawHealth() {
  const [colour, sentence] = health();
  const [stale, moved] = [staleness(), movedFrom()];
  // What was healthy when the stale data was read need not be so now.
  const isDoubtful = stale && (colour === 'good' || colour === 'quiet');
  return h('div', { class: `health ${isDoubtful ? 'warn' : colour}` },
    h('div', null, !isDoubtful && sentence, stale && h('div', null, h('b', null, stale)), moved && h('div', { class: 'quiet' }, moved)));
}

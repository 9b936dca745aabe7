// The nodes, and the charts of the last hour.

import { CALL_TIMEOUT_MS, authorization, get } from './api.js';
import { h } from './dom.js';
import { state } from './state.js';
import { ago, count, duration } from './words.js';

/** The last hour of all nodes, because each knows only the requests that it got. */
export async function getHistory() {
  const own = await get('/console/history');
  const { members, answered_by: self } = state.cluster;
  const ask = async (member) => {
    if (member.node_id === self) return own;
    const options = { headers: authorization(state.token), signal: AbortSignal.timeout(CALL_TIMEOUT_MS) };
    const answer = member.reachable && await fetch(`${location.protocol}//${member.http_address}/console/history`, options).catch(() => null);
    return answer?.ok ? answer.json().catch(() => null) : null;
  };
  const histories = await Promise.all(members.map(ask));
  const known = histories.filter(Boolean);
  const length = Math.max(...known.map((history) => history.requests.length));
  // Nodes that started later have fewer samples.
  const combine = (field, how) => Array.from({ length }, (_, place) => {
    const values = known.map((history) => history[field].at(place - length) ?? null).filter((value) => value !== null);
    return values.length > 0 ? how(values) : null;
  });
  return {
    ...own,
    requests: combine('requests', (values) => values.reduce((sum, value) => sum + value)),
    write_p99_seconds: combine('write_p99_seconds', (values) => Math.max(...values)),
    missing: members.filter((_, place) => !histories[place]).map((member) => member.name),
  };
}

/** How many samples wide the charts are: all that there are, but at least 5 min. */
const width = (samples) => Math.max(samples.length, 30);

/** The top of a y axis: the first of 1, 2, 4, 10, 20, 40 and so on that is high enough, so that its half is round, too. */
function axisTop(most) {
  const power = 10 ** Math.floor(Math.log10(most));
  return [1, 2, 4, 10].map((step) => step * power).find((top) => top >= most);
}

function chart(title, values, data, format) {
  const known = values.filter((value) => value !== null);
  const most = Math.max(...known, 0);
  const top = axisTop(most || 1);
  const slots = width(values);
  const point = (value, place) => [((slots - values.length + place) / (slots - 1)) * 1000, 60 - (60 * value) / top];
  const line = values.map((value, place) => {
    if (value === null) return '';
    const [x, y] = point(value, place);
    return `${place === 0 || values[place - 1] === null ? 'M' : 'L'}${x.toFixed(1)} ${y.toFixed(1)}`;
  }).join('');
  return h('div', { class: 'card chart' },
    h('div', { class: 'top' }, h('span', { class: 'quiet' }, title), h('b', null, known.length > 0 ? format(values.at(-1) ?? known.at(-1)) : '–')),
    h('div', { class: 'plot' },
      h('div', { class: 'scale' }, [top, top / 2, 0].map((value) => h('span', null, format(value)))),
      h('svg', { viewBox: '0 0 1000 60', preserveAspectRatio: 'none', 'aria-hidden': 'true' }, h('path', { class: 'base', d: 'M0 0H1000M0 30H1000M0 60H1000' }), h('path', { d: line })),
      h('div', { class: 'axis' }, h('span', null, ago(slots * data.interval_ms)), h('span', null, known.length > 0 ? `at most ${format(most)}` : 'no data yet'), h('span', null, 'now'))));
}

function leadership({ leaders, interval_ms: interval }) {
  const slots = width(leaders);
  const runs = [];
  for (const leader of leaders) {
    const last = runs.at(-1);
    if (last && last.leader === leader) last.length += 1;
    else runs.push({ leader, length: 1 });
  }
  // A name is shown where it fits.
  const band = ({ leader, length }) => h('span', { class: leader ? '' : 'none', grow: length, title: `${leader ?? 'no leader'} for ${duration(length * interval)}` }, length * 15 > slots && (leader ?? 'none'));
  return h('div', { class: 'card chart wide' },
    h('div', { class: 'top' }, h('span', { class: 'quiet' }, 'Leader'), h('b', null, leaders.at(-1) ?? (leaders.length > 0 ? 'none' : '–'))),
    h('div', { class: 'band' }, leaders.length < slots && h('span', { class: 'unknown', grow: slots - leaders.length }), runs.map(band)),
    h('div', { class: 'axis' }, h('span', null, ago(slots * interval)), h('span', null, 'now')));
}

const SICKNESSES = new Map([
  ['disk_hangs', 'has a stalled disk'],
  ['drops_large_packets', 'has a network link that drops large packets'],
  ['commits_nothing', 'is the leader, but commits nothing'],
  ['behind', "lags behind the leader's log"],
  ['stuck', 'does not apply committed entries'],
  ['data_lost', 'has lost its data directory'],
  ['certificate_invalid', 'has an HTTPS certificate that clients reject'],
  ['cannot_restart', 'cannot restart with the files on its disk'],
  ['keeps_crashing', 'keeps crashing'],
]);

// Why the cluster cannot rely on this member, if the reason is known. The text continues the member's name.
function sickness(member) {
  if (member.diverged) return "has stopped, because its data has diverged from the cluster's";
  return member.sickness && (SICKNESSES.get(member.sickness) ?? `is unhealthy (${member.sickness})`);
}

export function drawCluster(data) {
  const { cluster } = state;
  const rate = data.requests.map((requests) => (requests * 1000) / data.interval_ms);
  const member = (node) => {
    const leads = node.node_id === cluster.leader?.node_id;
    const trouble = sickness(node) || (!node.reachable && 'Unreachable');
    const role = trouble ? h('span', { class: 'bad' }, trouble) : leads ? h('b', null, 'Leader') : node.voter ? 'Follower' : 'Learner (non-voting)';
    const behind = cluster.members.reduce((most, other) => Math.max(most, other.committed_index ?? 0), 0) - (node.applied_index ?? 0);
    return h('tr', null,
      h('td', null, node.name), h('td', null, role),
      h('td', null, node.reachable && (behind > 100 ? count(behind, 'entry behind', 'entries behind') : 'up to date')),
      h('td', null, h('a', { href: `${location.protocol}//${node.http_address}/#/cluster`, class: 'name' }, node.http_address)));
  };
  const byName = (one, other) => one.name.localeCompare(other.name, 'en', { numeric: true });
  return [
    cluster && h('table', { class: 'fold' },
      h('thead', null, h('tr', null, h('th', null, 'Node'), h('th', null, 'State'), h('th', null, 'Log'), h('th', null, 'Address'))),
      h('tbody', null, [...cluster.members].sort(byName).map(member))),
    h('h2', null, data.missing.length > 0 ? `Recently, without the requests to ${data.missing.join(', ')}` : 'Recently'),
    h('div', { class: 'charts' },
      chart('Lock requests per second', rate, data, (value) => value.toLocaleString('en', { maximumFractionDigits: value < 10 ? 2 : 0 })),
      chart('p99 latency of writes', data.write_p99_seconds, data, (value) => (value < 1 ? `${value * 1000} ms` : `${value} s`)),
      leadership(data)),
    cluster && h('p', { class: 'quiet foot' }, 'Cluster ', h('code', null, cluster.cluster_id), `, term ${cluster.term}`),
  ];
}

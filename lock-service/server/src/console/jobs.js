// The list of jobs, and the history of one job.

import { h } from './dom.js';
import { since } from './freshness.js';
import { searched } from './route.js';
import { oneLine, restCount, searchField } from './widgets.js';
import { ago, count, date, duration, encode, fineDuration } from './words.js';

/** Shows how a hold has ended, and why. */
function holdResult(hold) {
  const colour = { succeeded: 'good', failed: 'bad', 'not started': 'bad', unfinished: 'warn' }[hold.state];
  return [h('span', { class: colour }, hold.state), [hold.cause, hold.message, hold.note].filter(Boolean).join('; ')];
}

/** The age of a date by the clock of the node that sent the answer, so that the browser's clock does not matter. */
const age = (unixMs, answer) => since(answer.unix_ms - unixMs, answer.at);

/** Whether a job is on time, or nothing if it has no schedule. */
function timeliness(job, answer) {
  if (job.hanging) return h('b', { class: 'bad' }, 'hanging');
  if (job.overdue) return h('b', { class: 'bad' }, `overdue for ${duration(age(job.due_unix_ms, answer))}`);
  if (job.retired) return 'retired';
  return job.due_unix_ms && `on time if it succeeds within ${duration(-age(job.due_unix_ms, answer))}`;
}

export function drawHistory(history) {
  if (!history.holds.length) return [];
  const success = history.last_success_unix_ms;
  const timely = timeliness(history, history);
  const wholeDate = (unixMs) => h('span', { class: 'whole' }, date(unixMs));
  const titles = ['Began', 'Result', 'Run', 'Attempt', 'Owner', 'Fencing token', 'Duration'];
  const wideRow = (kind, text) => h('tr', { class: kind }, h('td', null), h('td', { colspan: titles.length - 1 }, text));
  const rows = (hold) => {
    const [word, why] = holdResult(hold);
    return [
      h('tr', null,
        h('td', { class: 'whole' }, date(hold.began_unix_ms)),
        h('td', { class: 'whole' }, word),
        h('td', { 'data-label': hold.run && 'run' }, oneLine('name', hold.run)),
        h('td', { 'data-label': hold.attempt && 'attempt' }, hold.attempt?.toString()),
        h('td', { class: 'owner' }, oneLine('', hold.owner || '(no name)')),
        h('td', { class: 'name whole', 'data-label': 'fencing token' }, String(hold.token)),
        h('td', { class: 'number' }, fineDuration(hold.duration_ms))),
      why && wideRow('reason', why),
      hold.follows_missed_run && wideRow('gap', h('b', { class: 'bad' }, 'One or more runs were missed here.')),
    ].filter(Boolean);
  };
  return [
    h('h2', null, 'History'),
    h('p', null, success ? [`It last succeeded ${ago(age(success, history))}, on `, wholeDate(success), '.'] : 'It has no recorded success.',
      timely && [' It is ', timely, history.due_unix_ms && [' (deadline: ', wholeDate(history.due_unix_ms), ')'], '.']),
    h('div', { class: 'history' }, h('table', { class: 'fold' },
      h('thead', null, h('tr', null, titles.map((title) => h('th', { class: title === 'Duration' && 'number' }, title)))),
      h('tbody', null, history.holds.map(rows)))),
  ];
}

/** What the marks of runs mean. Each has its own shape. */
const MARKS = { succeeded: 'succeeded', failed: 'failed', unfinished: 'unfinished', running: 'running', released: 'released without a result', missed: 'missed, once or more' };

function mark({ state: kind, run, began_unix_ms: began }) {
  return h('span', { class: `mark ${kind}`, role: 'img', title: [MARKS[kind] ?? kind, run && `run ${run}`, began && `began ${date(began)}`].filter(Boolean).join(', ') });
}

export function drawJobs(data) {
  const lastHold = (hold) => {
    const [word, why] = holdResult(hold);
    const when = hold.end ? ago(age(hold.ended_unix_ms, data)) : `for ${duration(since(hold.duration_ms, data.at))}`;
    return h('div', { class: 'line', title: why }, word, ` ${when}`, why && `: ${why}`);
  };
  // Marks and cut lines lie above the row's link, or their titles would not show.
  const onclick = (event) => event.target.closest('a') || event.currentTarget.querySelector('a').click();
  const row = ({ job, job: { last_hold: hold, last_success_unix_ms: success }, runs }) => h('tr', { class: 'link', onclick },
    h('td', null, h('a', { href: `#/job/${encode(job.lock)}`, class: 'name' }, job.lock), oneLine('quiet', hold?.owner)),
    h('td', { class: 'whole' }, runs.map(mark), h('div', { class: 'quiet' }, success ? `last success ${ago(age(success, data))}` : 'no success')),
    h('td', null, h('div', { class: 'quiet' }, timeliness(job, data)), hold && hold.result !== 'succeeded' && lastHold(hold)));
  const troubles = ['hanging', 'overdue', 'failed'].filter((kind) => data[kind] > 0);
  return [
    h('div', { class: 'search' }, searchField('lock or last owner'),
      data.all > 0 && h('div', { class: 'counts' }, count(data.all, 'job', 'jobs'), troubles.map((kind) => h('b', { class: 'bad' }, `${data[kind].toLocaleString('en')} ${kind}`)))),
    data.rows.length > 0
      ? [
        h('p', { class: 'legend quiet' }, Object.entries(MARKS).map(([kind, meaning]) => h('span', null, h('span', { class: `mark ${kind}` }), ` ${meaning}`))),
        h('table', { class: 'fold jobs' },
          h('thead', null, h('tr', null, ['Lock and last owner', 'Last runs, oldest first', 'State'].map((title) => h('th', null, title)))),
          h('tbody', null, data.rows.map(row))),
      ]
      : h('div', { class: 'empty' }, emptyJobs()),
    restCount(data.all, data.rows.length),
  ];
}

function emptyJobs() {
  if (searched()) return `No job’s lock or last owner contains “${searched()}”.`;
  return [h('p', null, 'No lock has a history.'), h('p', null, 'To see one here: ', h('code', null, 'palisade lock demo --record -- true'))];
}

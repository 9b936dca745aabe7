//! Plays the processes of a plan against the lock model, and notes what people get to see.

use std::collections::BTreeMap;
use std::ops::Range;

use lock_api::{DEFAULT_MAX_ATTEMPTS, FencingToken, JobResult, LeaseId, Once};

use super::cluster::{Answer, Cluster};
use super::plan::{Plan, Process, Way, timestamp};
use crate::jobs::start::{ALERT_DELAY_MS, estimate_dates};

pub(super) struct Success<'a> {
    pub(super) process: &'a Process,
    pub(super) held: Range<u64>,
}

#[derive(Debug, PartialEq)]
pub(super) struct Message {
    pub(super) at: u64,
    /// The scheduled time of the run that it is about.
    pub(super) run: u64,
    text: String,
}

#[derive(Default)]
pub(super) struct Seen<'a> {
    pub(super) successes: Vec<Success<'a>>,
    /// When the last failed attempt ended, by the scheduled time of its run.
    pub(super) last_failures: BTreeMap<u64, u64>,
    /// What `palisade lock --quiet` has printed. A command that fails prints nothing.
    pub(super) messages: Vec<Message>,
    pub(super) alerts: Vec<Range<u64>>,
    /// The missed runs whose repair had to assume the next time.
    pub(super) assumed: Vec<u64>,
}

enum Step {
    Ask,
    Finish {
        began: u64,
        lease: LeaseId,
        token: FencingToken,
    },
}

struct Player<'a> {
    plan: &'a Plan,
    cluster: Cluster,
    held_until: u64,
    overdue_since: Option<u64>,
    seen: Seen<'a>,
}

pub(super) fn play(plan: &Plan) -> Seen<'_> {
    let mut player = Player {
        plan,
        cluster: Cluster::new(),
        held_until: 0,
        overdue_since: None,
        seen: Seen::default(),
    };
    let numbered = plan.processes.iter().enumerate();
    let mut steps = BTreeMap::from_iter(numbered.map(|(number, it)| ((it.at, number), Step::Ask)));
    let mut before = 0;
    while let Some(((now, number), step)) = steps.pop_first() {
        player.watch(before..now);
        before = now;
        let process = &plan.processes[number];
        match step {
            Step::Ask => steps.extend(
                player
                    .ask(process, now)
                    .map(|(at, step)| ((at, number), step)),
            ),
            Step::Finish {
                began,
                lease,
                token,
            } => {
                player.cluster.finish(now, lease, token, process.result);
                if process.result == JobResult::Succeeded {
                    player.seen.successes.push(Success {
                        process,
                        held: began..now,
                    });
                } else {
                    player
                        .seen
                        .last_failures
                        .insert(process.start.dates.scheduled, now);
                }
            }
        }
    }
    player.watch(before..*plan.times.last().unwrap());
    player.seen
}

impl Player<'_> {
    /// Does what Prometheus does, during a time in which the due date stays the same.
    fn watch(&mut self, time: Range<u64>) {
        self.overdue_since = match self.cluster.due() {
            Some(due) if due <= time.start => self.overdue_since.or(Some(time.start)),
            due => due.filter(|due| *due < time.end),
        };
        let firing = self
            .overdue_since
            .map(|since| (since + ALERT_DELAY_MS).max(time.start)..time.end);
        // The alert ignores nodes without a quorum.
        self.seen
            .alerts
            .extend(firing.filter(|it| !it.is_empty() && self.plan.next_uptime(it.start) < it.end));
    }

    /// Returns the next step of the process, and its time.
    fn ask(&mut self, process: &Process, now: u64) -> Option<(u64, Step)> {
        let uptime = self.plan.next_uptime(now);
        if uptime > now {
            return self.wait(process, uptime);
        }
        let start = &process.start;
        let dates = match process.way {
            Way::RepairByName => estimate_dates(&start.run, &self.cluster.history(now))
                .inspect(|it| self.seen.assumed.push(it.scheduled)),
            Way::Scheduler | Way::RepairByLine => Some(start.dates),
        };
        let once = Once {
            run: start.run.clone(),
            max_attempts: DEFAULT_MAX_ATTEMPTS,
            retry_failed: process.way != Way::Scheduler,
        };
        let own_date = timestamp(now.saturating_add_signed(process.clock_ahead_ms));
        let (message, next) = match self.cluster.start(now, once, dates) {
            Answer::Held => return self.wait(process, self.held_until + 1),
            Answer::Failed => (Some("the run has failed".to_owned()), None),
            Answer::Done => (
                start.why_no_twin(&self.cluster.history(now), own_date),
                None,
            ),
            Answer::Granted(lease, token) => {
                self.held_until = now + process.work_ms;
                let finish = Step::Finish {
                    began: now,
                    lease,
                    token,
                };
                (
                    start.find_warning(&self.cluster.history(now), own_date),
                    Some((self.held_until, finish)),
                )
            }
        };
        if process.way != Way::RepairByName {
            self.seen.messages.extend(message.map(|text| Message {
                at: now,
                run: start.dates.scheduled,
                text,
            }));
        }
        next
    }

    fn wait(&mut self, process: &Process, until: u64) -> Option<(u64, Step)> {
        let end = process.at + process.start.time_until_next_run().as_millis() as u64;
        if until > end && process.way != Way::RepairByName {
            self.seen.messages.push(Message {
                at: end,
                run: process.start.dates.scheduled,
                text: "the wait is over".to_owned(),
            });
            return None;
        }
        Some((until, Step::Ask))
    }
}

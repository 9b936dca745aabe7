//! The time limits of a run. Each [`Phase`] has a limit of its own, which a busy machine does not extend. With
//! `--within`, each phase must also leave time for the later phases.

use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::time::Duration;

use anyhow::{Result, bail};
use tokio::time::Instant;

use crate::analysis::RECOVERY_WITHIN;
use crate::arguments::RunArguments;
use crate::command::{self, message};

/// How long clients continue after everything is healed. Operations after [`RECOVERY_WITHIN`] must work again.
pub(super) const RECOVERY: Duration = RECOVERY_WITHIN.saturating_add(Duration::from_secs(4));
/// More than the limits of all phases together, without the faults.
const ALL_PHASES: Duration = Duration::from_secs(360);
const SHORTEST_WITHIN: Duration = Duration::from_secs(25);
/// The part of `--within` that is planned for the start. A slower start shortens the faults.
const USUAL_START: Duration = Duration::from_secs(2);
const LONGEST_START: Duration = Duration::from_secs(120);
const DEFAULT_SEARCH: Duration = Duration::from_secs(75);
/// How long the process needs to exit.
const EXIT: Duration = Duration::from_millis(250);
/// A longer run would overflow the clock.
const LONGEST: Duration = Duration::from_secs(365 * 86_400);

#[derive(Clone, Copy, Debug)]
pub(super) enum Phase {
    /// From the start of the program until the first fault can begin.
    Start,
    /// The part of the start until the last trial is over, including repetitions.
    Trials,
    Faults,
    /// The last fault waits for nodes, after the time of the faults is over.
    LastFault,
    /// From the end of the time of the faults until all nodes serve again.
    Healing,
    StopClients,
    /// The harness stops its nodes, or revokes its leases in a cluster that already runs.
    CleanUp,
    Search,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Limits {
    /// The planned time of the faults.
    pub(super) time: Duration,
    /// How long trials may start. Zero for a run without them.
    pub(super) search: Duration,
    pub(super) began: Instant,
    pub(super) within: Option<Duration>,
    /// With `--within`, the phases after the faults get [`RECOVERY`] and nine such shares.
    share: Duration,
    /// How long the user's command may take to heal the last fault. Nothing shortens this time.
    heal_command: Duration,
}

impl Limits {
    pub(super) fn new(arguments: &RunArguments) -> Result<Self> {
        let remote = &arguments.remote;
        let heal_command = match remote.faults[..] {
            [] => Duration::ZERO,
            _ => remote.command_timeout,
        };
        let durations = [
            ("--time", arguments.time),
            ("--within", arguments.within.unwrap_or_default()),
            ("--search", arguments.search.unwrap_or_default()),
            ("--fault-time", remote.fault_time),
            ("--command-timeout", remote.command_timeout),
        ];
        if let Some((option, _)) = durations.iter().find(|(_, duration)| *duration > LONGEST) {
            bail!("{option} must be at most a year");
        }
        let mut limits = Limits {
            time: arguments.time,
            search: Duration::ZERO,
            began: Instant::now(),
            within: arguments.within,
            share: Duration::ZERO,
            heal_command,
        };
        if let Some(within) = arguments.within {
            if within < SHORTEST_WITHIN + heal_command {
                let why = if heal_command.is_zero() {
                    ""
                } else {
                    ": 25s and the --command-timeout"
                };
                let least = (SHORTEST_WITHIN + heal_command).as_secs_f64();
                bail!("--within must be {least}s or more{why}");
            }
            let usable = within - heal_command;
            let reserve = Duration::from_secs((usable.as_secs() / 4).clamp(18, 180));
            limits.share = (reserve - RECOVERY) / 9;
            limits.time = usable - reserve - USUAL_START;
        }
        Ok(limits)
    }

    pub(super) fn add_search(&mut self, wanted: Option<Duration>) {
        let longest = self.within.map_or(LONGEST, |_| self.time / 2);
        self.search = wanted.unwrap_or(DEFAULT_SEARCH).min(longest);
    }

    /// When a phase that begins at `from` must be over.
    pub(super) fn deadline(&self, phase: Phase, from: Instant) -> Instant {
        let (seconds, share) = (Duration::from_secs, self.share);
        let after_faults = self.heal_command + RECOVERY + 9 * share;
        let (limit, left_for_later) = match phase {
            Phase::Start => (LONGEST_START + self.search, after_faults + seconds(1)),
            Phase::Trials => (seconds(100) + self.search, after_faults + self.time / 4),
            Phase::Faults => (self.time, after_faults),
            Phase::LastFault => (seconds(5), after_faults - share),
            Phase::Healing => (seconds(60) + self.heal_command, RECOVERY + 5 * share),
            Phase::StopClients => (seconds(15), 2 * share),
            Phase::CleanUp => (seconds(25), share + share / 2),
            Phase::Search => (seconds(120) + self.time / 20, share),
        };
        match self.within {
            Some(within) => (from + limit).min(self.began + within - left_for_later),
            None => from + limit,
        }
    }

    /// How long faults that a valid run still needs may go on after `end`. They get what the start has left of its time.
    pub(super) fn overtime_deadline(&self, end: Instant) -> Instant {
        let latest_start = self.deadline(Phase::Start, self.began);
        self.deadline(Phase::Faults, latest_start)
            .clamp(end, end + LONGEST_START)
    }

    /// The longest time that the whole run can take.
    fn total(&self) -> Duration {
        let all = self.time + self.time / 10 + self.search + ALL_PHASES + self.heal_command;
        self.within.unwrap_or(all)
    }

    /// Ends the program when the time of the whole run is over, unless the result is dropped before. This covers work
    /// that cannot be cancelled, such as checking. The kernel then kills all nodes and clients.
    pub(super) fn start_watchdog(&self) -> SyncSender<()> {
        let (alive, dropped) = sync_channel(0);
        let total = self.total();
        let left = (self.began + total - EXIT).saturating_duration_since(Instant::now());
        std::thread::spawn(move || {
            if dropped.recv_timeout(left) == Err(RecvTimeoutError::Timeout) {
                message(&format!(
                    "the run has no verdict after {} s, which is its limit; give it more time, or a lower --rate",
                    total.as_secs()
                ));
                std::process::exit(command::FAILED.into());
            }
        });
        alive
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::arguments::{Arguments, Command};

    #[test]
    fn deadline_keeps_all_phases_within_the_total() {
        let commands = "--endpoints a --fault x --heal y";
        for options in ["--time 1s", "--time 9h", "--within 25s", "--within 1h"] {
            for options in [
                options.to_owned(),
                format!("{} {commands}", options.replace("25", "55")),
            ] {
                let words = ["palisade-jepsen", "run"]
                    .into_iter()
                    .chain(options.split(' '));
                let Command::Run(arguments) = Arguments::parse_from(words).command else {
                    panic!("{options}");
                };
                let limits = Limits::new(&arguments).unwrap();
                let mut now = limits.began;
                for phase in [
                    Phase::Start,
                    Phase::Faults,
                    Phase::Healing,
                    Phase::StopClients,
                    Phase::CleanUp,
                    Phase::Search,
                ] {
                    let deadline = limits.deadline(phase, now);
                    assert!(deadline > now, "{options}: no time for {phase:?}");
                    now = deadline;
                    if matches!(phase, Phase::Healing) {
                        now += RECOVERY;
                    }
                }
                assert!(now + EXIT < limits.began + limits.total(), "{options}");
            }
        }
    }
}

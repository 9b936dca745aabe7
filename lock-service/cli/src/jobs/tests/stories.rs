//! Single sequences of starts that the months do not draw.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::JobResult::{self, Failed, Succeeded};
use lock_api::{DEFAULT_MAX_ATTEMPTS, Once, RunName};

use super::cluster::{Answer, Cluster};
use super::plan::timestamp;
use crate::jobs::schedule::Schedule;
use crate::jobs::start::{ScheduledStart, estimate_dates};

/// A day and time in January 2027, such as `04T03:00`.
fn january(time: &str) -> u64 {
    let time: Timestamp = format!("2027-01-{time}Z").parse().unwrap();
    time.as_millisecond().unsigned_abs()
}

#[derive(Clone, Copy)]
struct Machine {
    schedule: &'static str,
    minutes_ahead: u64,
    overdue_after: Option<Duration>,
}

fn machine(schedule: &'static str) -> Machine {
    Machine {
        schedule,
        minutes_ahead: 0,
        overdue_after: None,
    }
}

impl Machine {
    /// Starts the job at this true time. Returns what `--quiet` prints.
    fn start(self, cluster: &mut Cluster, time: &str, result: JobResult) -> Option<String> {
        self.run(cluster, time, 0, result).0
    }

    /// Like [`Self::start`], for a command that takes `minutes`. Also returns the due date while the command runs.
    fn run(
        self,
        cluster: &mut Cluster,
        time: &str,
        minutes: u64,
        result: JobResult,
    ) -> (Option<String>, Option<u64>) {
        let (now, schedule) = (january(time), Schedule::parse(self.schedule).unwrap());
        let own_date = timestamp(now + self.minutes_ahead * 60_000);
        let start = ScheduledStart::new(
            &schedule,
            &TimeZone::UTC,
            own_date,
            self.overdue_after,
            None,
        )
        .unwrap();
        let answer = cluster.start(now, once(start.run.clone()), Some(start.dates));
        let (history, due) = (cluster.history(now), cluster.due());
        let Answer::Granted(lease, token) = answer else {
            return (start.why_no_twin(&history, own_date), due);
        };
        cluster.finish(now + minutes * 60_000, lease, token, result);
        (start.find_warning(&history, own_date), due)
    }
}

fn once(run: RunName) -> Once {
    Once {
        run,
        max_attempts: DEFAULT_MAX_ATTEMPTS,
        retry_failed: false,
    }
}

/// Runs `--once` at `time`, with the name of the run that is scheduled for `run`.
fn succeed_by_name(cluster: &mut Cluster, time: &str, run: &str) {
    let (now, run) = (
        january(time),
        RunName::new(format!("2027-01-{run}Z")).unwrap(),
    );
    let dates = estimate_dates(&run, &cluster.history(now));
    let Answer::Granted(lease, token) = cluster.start(now, once(run), dates) else {
        panic!("the run was not granted");
    };
    cluster.finish(now, lease, token, Succeeded);
}

#[test]
fn run_that_begins_before_the_alert_tells_of_the_last_failure() {
    let mut cluster = Cluster::new();
    let early = Machine {
        minutes_ahead: 5,
        ..machine("@hourly")
    };
    assert_eq!(early.start(&mut cluster, "04T00:55", Succeeded), None);
    assert_eq!(early.start(&mut cluster, "04T01:55", Failed), None);
    let warning = early.start(&mut cluster, "04T02:55", Succeeded).unwrap();
    assert_eq!(
        warning,
        "The previous run, 2027-01-04T02:00Z, has not succeeded"
    );
}

#[test]
fn new_schedule_counts_although_its_run_is_before_the_last_success() {
    let mut cluster = Cluster::new();
    machine("0 3 15 * *").start(&mut cluster, "15T03:00", Succeeded);
    machine("0 3 * * mon").start(&mut cluster, "16T12:00", Succeeded);
    assert_eq!(cluster.due(), Some(january("18T04:00")));
}

#[test]
fn run_keeps_its_hour_although_the_next_one_has_minutes() {
    let (mut cluster, job) = (Cluster::new(), machine("0,10 4,12 * * *"));
    job.start(&mut cluster, "04T04:00", Succeeded);
    job.start(&mut cluster, "04T04:10", Failed);
    assert_eq!(cluster.due(), Some(january("04T05:10")));
}

#[test]
fn wrong_clock_that_finds_its_run_done_ends_no_alert() {
    let (mut cluster, right) = (Cluster::new(), machine("0 3 * * *"));
    let wrong = Machine {
        minutes_ahead: 10 * 24 * 60,
        ..right
    };
    wrong.start(&mut cluster, "04T03:00", Succeeded);
    right.start(&mut cluster, "04T03:01", Failed);
    assert!(wrong.start(&mut cluster, "04T05:00", Succeeded).is_some());
    assert_eq!(cluster.due(), Some(january("04T04:00")));
}

#[test]
fn overdue_after_allows_a_long_random_delay() {
    let (mut cluster, usual) = (Cluster::new(), machine("@hourly"));
    let delayed = Machine {
        overdue_after: Some(Duration::from_mins(55)),
        ..usual
    };
    usual.start(&mut cluster, "04T01:05", Succeeded);
    assert!(usual.start(&mut cluster, "04T01:35", Succeeded).is_some());
    assert_eq!(delayed.start(&mut cluster, "04T01:36", Succeeded), None);
}

#[test]
fn only_a_running_attempt_that_began_in_time_postpones_the_due_date() {
    // The schedule, the start, and the due dates during the attempt and after its failure.
    for (schedule, start, during, after) in [
        ("*/10 * * * *", "04T03:10", "04T03:20", "04T03:15"),
        ("*/10 * * * *", "04T03:16", "04T03:15", "04T03:15"),
        ("*/10 * * * *", "04T03:20", "04T03:15", "04T03:15"),
        ("0 3 * * *", "05T03:00", "05T04:00", "05T04:00"),
        ("0 3 * * *", "05T03:30", "05T04:30", "05T04:00"),
    ] {
        let (mut cluster, job) = (Cluster::new(), machine(schedule));
        job.start(&mut cluster, "04T03:00", Succeeded);
        let (_, due) = job.run(&mut cluster, start, 1, Failed);
        assert_eq!(
            [due, cluster.due()],
            [during, after].map(january).map(Some),
            "{schedule} at {start}"
        );
    }
}

#[test]
fn next_run_reports_a_failure_that_was_too_late_for_the_alert() {
    for (minutes, is_reported) in [(7, false), (9, true)] {
        let (mut cluster, job) = (Cluster::new(), machine("*/10 * * * *"));
        job.run(&mut cluster, "04T03:00", minutes, Failed);
        let warning = job.start(&mut cluster, "04T03:10", Succeeded);
        assert_eq!(warning.is_some(), is_reported, "{warning:?}");
    }
}

#[test]
fn older_run_keeps_the_due_date_of_a_run_that_was_done_in_advance() {
    let (mut cluster, right) = (Cluster::new(), machine("0 3 * * *"));
    let early = Machine {
        minutes_ahead: 5,
        ..right
    };
    right.start(&mut cluster, "04T03:00", Succeeded);
    succeed_by_name(&mut cluster, "05T02:00", "05T03:00");
    early.start(&mut cluster, "05T02:55", Succeeded);
    right.start(&mut cluster, "05T02:56", Succeeded);
    assert_eq!(cluster.due(), Some(january("06T04:00")));
}

#[test]
fn repaired_run_gets_the_interval_of_its_weekday() {
    for (missed, due) in [(14, "15T04:00"), (15, "18T04:00")] {
        let mut cluster = Cluster::new();
        for day in (4..9).chain(11..missed) {
            machine("0 3 * * 1-5").start(&mut cluster, &format!("{day:02}T03:00"), Succeeded);
        }
        succeed_by_name(
            &mut cluster,
            &format!("{missed}T09:00"),
            &format!("{missed}T03:00"),
        );
        assert_eq!(cluster.due(), Some(january(due)));
    }
}

#[test]
fn repaired_last_run_of_the_week_gets_the_weekend() {
    let mut cluster = Cluster::new();
    for time in ["08T16:00", "08T17:00", "15T16:00"] {
        machine("0 16,17 * * fri").start(&mut cluster, time, Succeeded);
    }
    succeed_by_name(&mut cluster, "15T19:00", "15T17:00");
    assert_eq!(cluster.due(), Some(january("22T16:55")));
}

#[test]
fn first_run_with_a_longer_time_gets_it() {
    let (mut cluster, old) = (Cluster::new(), machine("0 3 * * *"));
    let new = Machine {
        overdue_after: Some(Duration::from_hours(4)),
        ..old
    };
    old.start(&mut cluster, "04T03:00", Succeeded);
    let (_, due) = new.run(&mut cluster, "05T03:00", 180, Succeeded);
    assert_eq!(due, Some(january("05T07:00")));
}

#[test]
fn changed_schedule_leaves_a_gap_only_if_its_own_run_is_missed() {
    for (start, has_gap) in [("11T03:00", false), ("18T03:00", true)] {
        let (mut cluster, weekly) = (Cluster::new(), machine("0 3 * * mon"));
        for time in ["04T03:00", "05T03:00"] {
            machine("0 3 * * *").start(&mut cluster, time, Succeeded);
        }
        weekly.start(&mut cluster, "05T12:00", Succeeded);
        let warning = weekly.start(&mut cluster, start, Succeeded);
        assert_eq!(warning.is_some(), has_gap, "{warning:?}");
        let holds = cluster.history(january(start)).holds;
        assert_eq!(
            holds[1].next_scheduled_unix_ms < holds[0].scheduled_unix_ms,
            has_gap
        );
    }
}

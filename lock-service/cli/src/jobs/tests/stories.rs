//! Single sequences of starts that the months do not draw.

use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::JobResult::{self, Failed, Succeeded};
use lock_api::{DEFAULT_MAX_ATTEMPTS, Once};

use super::cluster::{Answer, Cluster};
use super::plan::timestamp;
use crate::jobs::schedule::Schedule;
use crate::jobs::start::ScheduledStart;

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
        let once = Once {
            run: start.run.clone(),
            max_attempts: DEFAULT_MAX_ATTEMPTS,
            retry_failed: false,
        };
        let answer = cluster.start(now, once, Some(start.dates));
        let history = cluster.history(now);
        let Answer::Granted(lease, token) = answer else {
            return start.why_no_twin(&history, own_date);
        };
        cluster.finish(now, lease, token, result);
        start.find_warning(&history, own_date)
    }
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

//! Plays whole months of a job without real time: the decisions of `start.rs` against the lock model.

mod cluster;
mod plan;
mod play;
mod stories;

use std::ops::Range;

use itertools::Itertools;
use test_support::properties::seeds;

use self::plan::{Mistake, Plan, Way};
use self::play::play;
use super::start::ALERT_DELAY_MS;
use crate::text::date;

fn overlaps(spans: &[Range<u64>], time: &Range<u64>) -> bool {
    spans
        .iter()
        .any(|it| it.start.max(time.start) < it.end.min(time.end))
}

#[test]
fn healthy_fleet_gets_no_message_and_no_alert() {
    for (seed, has_long_runs) in seeds(8).cartesian_product([false, true]) {
        let mut plan = Plan::draw(seed, None);
        if has_long_runs {
            plan.lengthen_runs();
        }
        let seen = play(&plan);
        assert_eq!(seen.messages.first(), None);
        assert_eq!(seen.alerts.first(), None);
        itertools::assert_equal(
            seen.successes
                .iter()
                .map(|it| &it.process.start.dates.scheduled),
            &plan.times,
        );
    }
}

#[test]
fn each_time_has_one_success_or_somebody_is_told() {
    for (seed, mistake) in
        seeds(8).cartesian_product([Mistake::Clock, Mistake::Zone, Mistake::OldSchedule])
    {
        let mut plan = Plan::draw(seed, Some(mistake));
        plan.add_incidents();
        let seen = play(&plan);
        // A repair by name belongs to the time that it names. Other work belongs to the time at which it was started.
        let done = seen.successes.iter().map(|it| match it.process.way {
            Way::RepairByName => it.process.start.dates.scheduled,
            _ => it.process.at + plan.skew_ms,
        });
        let counts = done.counts_by(|at| plan.times.partition_point(|time| *time <= at));
        for (number, (&time, &next)) in plan.times.iter().tuple_windows().enumerate() {
            let count = counts.get(&(number + 1)).copied().unwrap_or(0);
            if count == 1 {
                continue;
            }
            // A machine in another zone can put the due date off. Then the next run must tell of the lost one.
            let next_success = seen
                .successes
                .iter()
                .find(|it| count == 0 && it.process.at + plan.skew_ms >= next);
            let end = next_success.map_or(next, |it| it.held.end.max(next));
            let interval = time - plan.skew_ms..end + plan.skew_ms;
            let is_told = seen.messages.iter().any(|it| it.run == time || interval.contains(&it.at))
                || overlaps(&seen.alerts, &interval)
                // An outage has an alert of its own.
                || (count == 0 && overlaps(&plan.outages, &interval));
            // Palisade cannot know of a time that is only in the crontab, unless a machine starts then.
            let is_unknown = || {
                mistake == Mistake::OldSchedule
                    && !plan.processes.iter().any(|it| {
                        it.way == Way::Scheduler && (time..next).contains(&(it.at + plan.skew_ms))
                    })
            };
            assert!(
                is_told || is_unknown(),
                "{} has {count} successes, and nobody was told",
                date(time)
            );
        }
    }
}

#[test]
fn alert_fires_for_each_lost_run_and_ends_with_its_success() {
    for seed in seeds(8) {
        let mut plan = Plan::draw(seed, None);
        plan.add_incidents();
        let seen = play(&plan);
        let successes = seen
            .successes
            .iter()
            .into_group_map_by(|it| it.process.start.dates.scheduled);
        for (&time, &next) in plan.times.iter().tuple_windows() {
            let run = date(time);
            let Some(found) = successes.get(&time) else {
                // If an attempt fails at the end of its interval, the alert is late, or the next run warns instead.
                let failure = seen.last_failures.get(&time);
                let until = failure.map_or(next, |at| next.max(at + ALERT_DELAY_MS + 1));
                let is_seen = overlaps(&seen.alerts, &(time..until))
                    || overlaps(&plan.outages, &(time..until))
                    || (until > next && seen.messages.iter().any(|it| it.run == next));
                assert!(is_seen, "no alert for {run}");
                continue;
            };
            let [success] = found[..] else {
                panic!("{run} has succeeded twice")
            };
            let is_in_turn = success.held.start <= next + plan.skew_ms;
            assert!(
                is_in_turn || success.process.way == Way::RepairByName,
                "{run} began after the next time"
            );
            // The run after a missed one is only assumed, so its alert can come early.
            let quiet_until = if seen.assumed.contains(&time) {
                time + plan.shortest_interval_ms
            } else {
                next
            };
            assert!(
                !overlaps(&seen.alerts, &(success.held.end..quiet_until)),
                "an alert after the success of {run}"
            );
        }
    }
}

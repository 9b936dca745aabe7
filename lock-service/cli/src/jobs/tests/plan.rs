//! Draws a job, its machines, and what happens to them. Times are true dates, in milliseconds since 1970.

use std::iter::successors;
use std::ops::Range;
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use lock_api::JobResult;
use rand::prelude::*;

use crate::jobs::schedule::{Schedule, parse_zone};
use crate::jobs::start::ScheduledStart;

const MINUTE: u64 = 60_000;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const NEW_YEAR_2027: u64 = 1_798_761_600_000;
const ZONES: [&str; 4] = ["UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Mistake {
    /// One machine's clock is off by hours or days.
    Clock,
    /// One machine counts in another zone.
    Zone,
    /// `--schedule` has only some of the crontab's times.
    OldSchedule,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    Scheduler,
    /// The crontab's line with `--retry-failed`.
    RepairByLine,
    /// `--once RUN --retry-failed`
    RepairByName,
}

/// One `palisade lock`.
#[derive(Debug)]
pub(super) struct Process {
    pub(super) at: u64,
    pub(super) clock_ahead_ms: i64,
    pub(super) start: ScheduledStart,
    pub(super) way: Way,
    pub(super) work_ms: u64,
    pub(super) result: JobResult,
}

pub(super) struct Plan {
    /// When the owner expects runs. The last of these times ends the play.
    pub(super) times: Vec<u64>,
    /// How much a good clock can be off.
    pub(super) skew_ms: u64,
    pub(super) processes: Vec<Process>,
    pub(super) outages: Vec<Range<u64>>,
    pub(super) shortest_interval_ms: u64,
    schedule: Schedule,
    zone: TimeZone,
    random: StdRng,
}

pub(super) fn timestamp(unix_ms: u64) -> Timestamp {
    Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap()
}

/// A crontab's times, an older schedule with half of them or fewer, and how many days to play.
fn draw_schedule(seed: u64, random: &mut StdRng) -> (String, String, u64) {
    let (m, h) = (random.random_range(0..50), random.random_range(0..6));
    let daily = format!("{m} {h} * * *");
    // Each kind has its turn, so that a few seeds cover them all.
    match seed % 8 {
        0 => ("*/5 * * * *".into(), "*/10 * * * *".into(), 31),
        1 => ("*/30 9-17 * * 1-5".into(), "0 9-17 * * 1-5".into(), 92),
        2 => (format!("{m} * * * *"), daily, 62),
        3 => (format!("{m} {h}-23/6 * * *"), daily, 184),
        4 => (
            format!("{m},{} 4,12 * * *", m + 5),
            format!("{m},{} 4 * * *", m + 5),
            184,
        ),
        5 => (daily, format!("{m} {h} * * 0"), 366),
        6 => (format!("{m} {h} * * 1-5"), format!("{m} {h} * * 1"), 366),
        _ => (format!("{m} {h} 1 * *"), format!("{m} {h} 1 1,7 *"), 1_500),
    }
}

fn times_of(crontab: &Schedule, zone: &TimeZone, within: &Range<u64>) -> Vec<u64> {
    let next = |time: &u64| {
        let run = crontab.run_at(timestamp(*time), zone).unwrap();
        Some(run.next_start.as_millisecond().unsigned_abs()).filter(|time| *time < within.end)
    };
    successors(next(&within.start), next).collect()
}

impl Plan {
    pub(super) fn draw(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let (crontab, old, days) = draw_schedule(seed, &mut random);
        let mut zones = ZONES;
        zones.shuffle(&mut random);
        eprintln!(
            "PALISADE_SEED={seed} PALISADE_CASES=1: '{crontab}' in {}, mistake: {mistake:?}",
            zones[0]
        );
        let [zone, other_zone, ..] = zones.map(|name| parse_zone(name).unwrap());
        let [crontab, old] = [crontab, old].map(|text| Schedule::parse(&text).unwrap());
        let begin = NEW_YEAR_2027 + random.random_range(0..365) * DAY;
        let months = begin..begin + days * DAY;
        let times = times_of(&crontab, &zone, &months);
        let shortest_interval_ms = times.windows(2).map(|it| it[1] - it[0]).min().unwrap();
        let mut plan = Self {
            times,
            skew_ms: (shortest_interval_ms / 20).min(10 * MINUTE),
            processes: Vec::new(),
            outages: Vec::new(),
            shortest_interval_ms,
            schedule: if mistake == Some(Mistake::OldSchedule) {
                old
            } else {
                crontab.clone()
            },
            zone: zone.clone(),
            random,
        };
        for machine in 0..plan.random.random_range(1..=3) + u8::from(mistake.is_some()) {
            let (zone, clock_error) = match mistake.filter(|_| machine == 0) {
                Some(Mistake::Clock) => (&zone, HOUR..2 * DAY),
                Some(Mistake::Zone) => (&other_zone, 0..plan.skew_ms),
                _ => (&zone, 0..plan.skew_ms),
            };
            plan.add_machine(&times_of(&crontab, zone, &months), zone, clock_error);
        }
        plan
    }

    fn add_machine(&mut self, times: &[u64], zone: &TimeZone, clock_error: Range<u64>) {
        let sign = if self.random.random() { 1 } else { -1 };
        let clock_ahead_ms = sign * self.random.random_range(clock_error).cast_signed();
        let longest_delay = (self.shortest_interval_ms / 5).min(30 * MINUTE);
        for time in times {
            let own_date = time + self.random.random_range(0..longest_delay);
            let process = self.draw_process(own_date, zone, Way::Scheduler);
            self.processes.push(Process {
                at: own_date.saturating_add_signed(-clock_ahead_ms),
                clock_ahead_ms,
                ..process
            });
        }
    }

    fn draw_process(&mut self, at: u64, zone: &TimeZone, way: Way) -> Process {
        Process {
            at,
            clock_ahead_ms: 0,
            start: ScheduledStart::new(&self.schedule, zone, timestamp(at), None, None).unwrap(),
            way,
            work_ms: self
                .random
                .random_range(1..(self.shortest_interval_ms / 5).min(15 * MINUTE)),
            result: JobResult::Succeeded,
        }
    }

    /// Gives the job a `--maximum-hold` of most of its interval, and lets each run use nearly all of it.
    pub(super) fn lengthen_runs(&mut self) {
        let hold_ms = (self.shortest_interval_ms * 2 / 3).min(3 * HOUR);
        let hold = Some(Duration::from_millis(hold_ms));
        for process in &mut self.processes {
            let own_date = timestamp(process.at.saturating_add_signed(process.clock_ahead_ms));
            process.start =
                ScheduledStart::new(&self.schedule, &self.zone, own_date, None, hold).unwrap();
            process.work_ms = self.random.random_range(hold_ms * 9 / 10..hold_ms);
        }
    }

    /// Lets some runs fail, be missed or meet an outage. A late start or a repair may follow. The first runs are
    /// spared, because a job that has never started is not known.
    pub(super) fn add_incidents(&mut self) {
        let zone = self.zone.clone();
        for _ in 0..(self.times.len() / 4).min(100) {
            let number = self.random.random_range(2..self.times.len() - 3);
            let [time, next, _, much_later] = [0, 1, 2, 3].map(|after| self.times[number + after]);
            let starts = time - self.skew_ms..next - self.skew_ms;
            let sometime = self.random.random_range(time..much_later);
            match self.random.random_range(0..3) {
                0 => self.processes.retain(|it| !starts.contains(&it.at)),
                1 => self.outages.push(starts.start..sometime),
                _ => {
                    for process in self
                        .processes
                        .iter_mut()
                        .filter(|it| starts.contains(&it.at))
                    {
                        process.result = JobResult::Failed;
                    }
                }
            }
            if self.random.random() {
                let way = *[Way::Scheduler, Way::RepairByLine, Way::RepairByName]
                    .choose(&mut self.random)
                    .unwrap();
                let late = self.random.random_range(time..next - MINUTE);
                let process = self.draw_process(late, &zone, way);
                let at = if way == Way::RepairByName {
                    sometime
                } else {
                    late
                };
                self.processes.push(Process { at, ..process });
            }
        }
    }

    /// The first moment from `time` on at which the cluster takes new requests.
    pub(super) fn next_uptime(&self, time: u64) -> u64 {
        let outage = self.outages.iter().find(|it| it.contains(&time));
        outage.map_or(time, |it| self.next_uptime(it.end))
    }
}

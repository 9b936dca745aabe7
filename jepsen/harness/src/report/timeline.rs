//! Lays out the report's timeline: faults, leader, nodes, latency and lock holders, each in its own lane.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use itertools::Itertools;
use jepsen_checker::{History, OperationOutcome, Value};

use super::holds::Hold;
use super::{Sources, duration_text, seconds_text};
use crate::run_directory::{ClusterSample, FaultRecord, NodeSample};

const WIDTH: f64 = 1_000.0;
const LANE_HEIGHT: f64 = 20.0;
const LATENCY_HEIGHT: f64 = 120.0;
const AXIS_HEIGHT: f64 = 22.0;
/// The space above a group of lanes.
const GROUP_GAP: f64 = 6.0;
/// A row that is lower than this shows no labels.
const LABEL_HEIGHT: f64 = 14.0;
/// Holds and lock lanes beyond these limits are left out, so that the page of a long run stays small.
const MAX_HOLDS: usize = 12_000;
const MAX_LOCK_LANES: usize = 60;
/// If one colour has more points than this, only some of them are drawn.
const MAX_POINTS: usize = 6_000;
/// The maximum number of rows into which a lane is split when its spans overlap.
const MAX_ROWS: usize = 4;

/// The CSS classes that have a colour. Columns: kind of lane, class, meaning.
const LEGEND: [(&str, &str, &str); 15] = [
    ("faults", "installed", "active"),
    ("faults", "indeterminate", "possibly active"),
    ("faults", "skipped", "skipped"),
    ("leader", "leader", "the colour changes with the term"),
    ("nodes", "leads", "leader"),
    ("nodes", "follows", "reachable"),
    ("nodes", "silent", "unreachable"),
    ("nodes", "paused", "paused"),
    ("nodes", "down", "down"),
    ("requests", "ok", "succeeded"),
    ("requests", "fail", "failed"),
    ("requests", "info", "outcome unknown"),
    ("locks", "hold", "held, in the colour of a client"),
    ("locks", "expired", "held until the lease expired"),
    ("locks", "evidence", "named in a finding"),
];

#[derive(Default)]
pub(super) struct Timeline {
    pub(super) height: f64,
    /// The x coordinates and the labels of the marks on the time axis.
    pub(super) ticks: Vec<(f64, String)>,
    pub(super) lanes: Vec<Lane>,
    /// Notes that tell the reader what the timeline leaves out.
    pub(super) notes: Vec<String>,
    pub(super) has_holds: bool,
    end_ns: u64,
}

#[derive(Default)]
pub(super) struct Lane {
    pub(super) label: String,
    pub(super) y: f64,
    pub(super) begins_group: bool,
    pub(super) spans: Vec<Span>,
    /// Pairs of a CSS class and an SVG path that draws points.
    pub(super) points: Vec<(&'static str, String)>,
    pub(super) y_ticks: Vec<(f64, String)>,
}

/// A bar on the timeline, such as a fault or a hold.
pub(super) struct Span {
    pub(super) from_ns: u64,
    pub(super) until_ns: u64,
    pub(super) y: f64,
    pub(super) height: f64,
    pub(super) class: String,
    /// Shown if there is room for it.
    pub(super) label: String,
    /// The tooltip.
    pub(super) title: String,
}

impl Span {
    /// Creates a span. [`Timeline::add_spans`] sets its `y` and `height` later.
    fn new(from_ns: u64, until_ns: u64, class: String, label: String, title: &str) -> Self {
        let title = format!(
            "{title}\n{} to {} ({})",
            seconds_text(from_ns),
            seconds_text(until_ns),
            duration_text(until_ns - from_ns)
        );
        Span {
            from_ns,
            until_ns,
            y: 0.0,
            height: 0.0,
            class,
            label,
            title,
        }
    }
}

impl Timeline {
    /// Lays out a run. `evidence` holds the numbers of the history lines that findings refer to.
    pub(super) fn new(sources: &Sources, holds: &[Hold], evidence: &BTreeSet<u64>) -> Self {
        let mut timeline = Timeline {
            height: AXIS_HEIGHT,
            has_holds: !holds.is_empty(),
            end_ns: sources.end_ns(),
            ..Timeline::default()
        };
        timeline.ticks = timeline.time_ticks();
        let of_trials = sources.trial_faults.iter().map(|it| &it.record);
        timeline.add_faults(sources.faults.iter().chain(of_trials));
        timeline.add_cluster(&sources.samples);
        if let Some(history) = &sources.history {
            timeline.add_latency(history);
            timeline.add_locks(sources, history, holds, evidence);
        }
        timeline
    }

    /// Returns the rows of the legend: a heading, and the CSS class and meaning of each colour that the picture has.
    pub(super) fn legend(&self) -> Vec<(&'static str, Vec<(&'static str, &'static str)>)> {
        let spans = self.lanes.iter().flat_map(|lane| &lane.spans);
        let points = self.lanes.iter().flat_map(|lane| &lane.points);
        let drawn: HashSet<&str> = spans
            .flat_map(|span| span.class.split(' '))
            .chain(
                points
                    .filter(|(_, path)| !path.is_empty())
                    .map(|(class, _)| *class),
            )
            .collect();
        let used = LEGEND.iter().filter(|(_, class, _)| drawn.contains(class));
        used.chunk_by(|(heading, ..)| *heading)
            .into_iter()
            .map(|(heading, colours)| (heading, colours.map(|it| (it.1, it.2)).collect()))
            .collect()
    }

    /// Returns the width of a span. Very short spans get a minimum width, so that they are visible.
    pub(super) fn width(&self, span: &Span) -> f64 {
        (self.x(span.until_ns) - self.x(span.from_ns)).max(0.05)
    }

    /// Returns the x coordinate of a moment.
    pub(super) fn x(&self, time_ns: u64) -> f64 {
        WIDTH * time_ns.min(self.end_ns) as f64 / self.end_ns as f64
    }

    fn time_ticks(&self) -> Vec<(f64, String)> {
        let steps_s = [1, 2, 5, 10, 20, 30, 60, 120, 300, 600, 1_800, 3_600, 7_200];
        let end_s = self.end_ns / 1_000_000_000;
        let step_s = steps_s
            .into_iter()
            .find(|step| end_s / step <= 15)
            .unwrap_or(end_s / 15);
        let tick = |number| {
            let at_s = number * step_s;
            (self.x(at_s * 1_000_000_000), format!("{at_s} s"))
        };
        (0..=end_s / step_s).map(tick).collect()
    }

    fn add_lane(&mut self, label: &str, begins_group: bool, height: f64) -> &mut Lane {
        if begins_group {
            self.height += GROUP_GAP;
        }
        let lane = Lane {
            label: label.to_owned(),
            y: self.height,
            begins_group,
            ..Lane::default()
        };
        self.height += height + 3.0;
        self.lanes.push_mut(lane)
    }

    /// Adds a lane of spans. Spans that overlap are in different rows.
    fn add_spans(&mut self, label: &str, begins_group: bool, mut spans: Vec<Span>) {
        spans.sort_by_key(|span| span.from_ns);
        let mut row_ends: Vec<u64> = Vec::new();
        let mut rows = Vec::new();
        for span in &spans {
            let free = row_ends.iter().position(|end| *end <= span.from_ns);
            let row = free.unwrap_or(row_ends.len()).min(MAX_ROWS - 1);
            row_ends.resize(row_ends.len().max(row + 1), 0);
            row_ends[row] = row_ends[row].max(span.until_ns);
            rows.push(row);
        }
        let height = LANE_HEIGHT / row_ends.len().max(1) as f64;
        let lane = self.add_lane(label, begins_group, LANE_HEIGHT);
        for (span, row) in spans.iter_mut().zip(rows) {
            span.y = lane.y + height * row as f64;
            span.height = (height - 1.0).max(2.0);
            if height < LABEL_HEIGHT {
                span.label.clear();
            }
        }
        lane.spans = spans;
    }

    fn add_faults<'f>(&mut self, faults: impl Iterator<Item = &'f FaultRecord>) {
        let mut groups: BTreeMap<&str, Vec<Span>> = BTreeMap::new();
        for fault in faults {
            let outcome = fault.outcome;
            let reason = fault.reason.as_deref().unwrap_or_default();
            let title = format!("{}, {outcome}\n{}\n{reason}", fault.fault, fault.target);
            groups.entry(&fault.group).or_default().push(Span::new(
                fault.begin_ns,
                fault.end_ns,
                format!("fault {outcome}"),
                format!("{}: {}", fault.fault, fault.target),
                title.trim_end(),
            ));
        }
        for (number, (group, pieces)) in groups.into_iter().enumerate() {
            self.add_spans(group, number == 0, pieces);
        }
    }

    fn add_cluster(&mut self, samples: &[ClusterSample]) {
        let leader = |sample: &ClusterSample| {
            let leader = sample
                .nodes
                .iter()
                .filter(|node| node.leads)
                .max_by_key(|node| node.term)?;
            Some((leader.node.clone(), leader.term))
        };
        let leaders: Vec<Span> = find_periods(samples, leader)
            .into_iter()
            .map(|((name, term), from, until)| {
                let class = format!("leader t{}", term.unwrap_or(0) % 2);
                let label = with_term(name, term);
                Span::new(from, until, class, label.clone(), &label)
            })
            .collect();
        let has_leaders = !leaders.is_empty();
        if has_leaders {
            self.add_spans("leader", true, leaders);
        }
        let nodes = samples.iter().flat_map(|sample| &sample.nodes);
        // A spare node that was never started is not shown.
        let started = nodes.filter(|node| node.process != "down");
        let names: BTreeSet<&str> = started.map(|node| &*node.node).collect();
        for (number, name) in names.into_iter().enumerate() {
            let node = |sample: &ClusterSample| {
                let node = sample.nodes.iter().find(|node| node.node == name);
                node.map(node_state)
            };
            let pieces =
                find_periods(samples, node)
                    .into_iter()
                    .map(|((class, label), from, until)| {
                        let title = format!("{name}: {label}");
                        Span::new(from, until, format!("node {class}"), label, &title)
                    });
            self.add_spans(name, number == 0 && !has_leaders, pieces.collect());
        }
    }

    /// Adds the latency of every operation, on a logarithmic scale from 0.1 ms to 10 s.
    fn add_latency(&mut self, history: &History) {
        let y = self.height + GROUP_GAP;
        let y_of = |ms: f64| {
            let part = (ms.clamp(0.1, 10_000.0).log10() + 1.0) / 5.0;
            y + LATENCY_HEIGHT * (1.0 - part)
        };
        let mut points: [Vec<(f64, f64)>; 3] = Default::default();
        for operation in history.operations() {
            let mut times = operation.events().map(|event| history.time_ns(event));
            let (Some(Some(begin)), Some(Some(end))) = (times.next(), times.next()) else {
                continue;
            };
            if operation.function.contains("guarded") {
                continue;
            }
            let outcome = match operation.outcome {
                OperationOutcome::Ok(_) => 0,
                OperationOutcome::Fail(_) => 1,
                OperationOutcome::Info => 2,
            };
            let ms = (end - begin) as f64 / 1e6;
            points[outcome].push((self.x(end), y_of(ms)));
        }
        let [ok, fail, info] = points.map(|points| points_path(&points));
        let ticks =
            [1_u64, 10, 100, 1_000].map(|ms| (y_of(ms as f64), duration_text(ms * 1_000_000)));
        let lane = self.add_lane("latency", true, LATENCY_HEIGHT);
        lane.points = vec![("ok", ok), ("fail", fail), ("info", info)];
        lane.y_ticks = ticks.into();
    }

    /// Adds the holders of all locks. Locks of a workload share a lane if they are not held at the same time.
    fn add_locks(
        &mut self,
        sources: &Sources,
        history: &History,
        holds: &[Hold],
        evidence: &BTreeSet<u64>,
    ) {
        let is_evidence = |hold: &Hold| evidence.contains(&hold.line);
        let shown = holds.len().min(MAX_HOLDS);
        if shown < holds.len() {
            self.notes.push(format!(
                "The first {shown} of {} holds are shown, plus those in findings.",
                holds.len()
            ));
        }
        let rest = holds[shown..].iter().filter(|hold| is_evidence(hold));
        let mut locks: BTreeMap<&Value, Vec<&Hold>> = BTreeMap::new();
        for hold in holds[..shown].iter().chain(rest) {
            locks.entry(&hold.lock).or_default().push(hold);
        }
        let mut locks: Vec<Vec<&Hold>> = locks.into_values().collect();
        locks.sort_by_key(|holds| holds[0].from_ns);
        // Each lane has its workload, and the time until which it is occupied.
        let mut lanes: Vec<(String, u64, Vec<&Hold>)> = Vec::new();
        for holds in locks {
            let lock = holds[0].lock.to_plain_text();
            let workload = lock.split('/').next().unwrap_or_default().to_owned();
            let end = holds.iter().map(|hold| hold.until_ns).max().unwrap_or(0);
            let free = lanes
                .iter_mut()
                .find(|(name, until, _)| *name == workload && *until <= holds[0].from_ns);
            match free {
                Some((_, until, earlier)) => {
                    *until = end;
                    earlier.extend(holds);
                }
                None => lanes.push((workload, end, holds)),
            }
        }
        lanes.sort_by(|one, other| one.0.cmp(&other.0));
        if lanes.len() > MAX_LOCK_LANES {
            let count = lanes.len();
            self.notes
                .push(format!("{MAX_LOCK_LANES} of {count} lock rows are shown."));
        }
        for (number, (workload, _, holds)) in lanes.iter().enumerate().take(MAX_LOCK_LANES) {
            let begins_group = number == 0 || lanes[number - 1].0 != *workload;
            let piece = |hold: &&Hold| {
                let client = sources.client_of(history.operation(hold.operation).client);
                let mut class = format!("hold h{} {}", client % 6, hold.end);
                if is_evidence(hold) {
                    class += " evidence";
                }
                let lock = hold.lock.to_plain_text();
                Span::new(hold.from_ns, hold.until_ns, class, lock, &hold.title)
            };
            let label = if begins_group { workload } else { "" };
            self.add_spans(label, begins_group, holds.iter().map(piece).collect());
        }
    }
}

fn with_term(text: String, term: Option<u64>) -> String {
    match term {
        Some(term) => format!("{text}, term {term}"),
        None => text,
    }
}

/// Returns the CSS class and the description of a node's state.
fn node_state(node: &NodeSample) -> (&'static str, String) {
    match (&*node.process, node.reachable, node.leads) {
        ("down", ..) => ("down", "down".to_owned()),
        ("paused", ..) => ("paused", "paused".to_owned()),
        (_, false, _) => ("silent", "unreachable".to_owned()),
        (_, true, true) => ("leads", with_term("leader".to_owned(), node.term)),
        // Adapters report no term, and many do not know the leader. So the label is not "follower".
        (_, true, false) if node.term.is_none() => ("follows", "reachable".to_owned()),
        (_, true, false) => ("follows", with_term("follower".to_owned(), node.term)),
    }
}

/// The periods during which samples show the same state.
fn find_periods<T: PartialEq>(
    samples: &[ClusterSample],
    state: impl Fn(&ClusterSample) -> Option<T>,
) -> Vec<(T, u64, u64)> {
    let mut periods: Vec<(Option<T>, u64, u64)> = Vec::new();
    for sample in samples {
        let now = state(sample);
        if let Some((last, _, until_ns)) = periods.last_mut() {
            *until_ns = sample.time_ns;
            if *last == now {
                continue;
            }
        }
        periods.push((now, sample.time_ns, sample.time_ns));
    }
    let known = |(state, from, until)| Some((state?, from, until));
    periods.into_iter().filter_map(known).collect()
}

/// Builds an SVG path that draws each point as a line of length 0 with round ends. Overlapping points are drawn once.
fn points_path(points: &[(f64, f64)]) -> String {
    let mut cell = 0.5;
    loop {
        let mut seen = HashSet::new();
        let is_new = |(x, y): &&(f64, f64)| seen.insert(((x / cell) as u32, (y / cell) as u32));
        let kept: Vec<&(f64, f64)> = points.iter().filter(is_new).collect();
        if kept.len() <= MAX_POINTS {
            return kept
                .iter()
                .map(|(x, y)| format!("M{x:.1} {y:.1}h0"))
                .join("");
        }
        cell *= 1.5;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_lasts_until_another_sample() {
        let sample = |time_ns, leads, term| ClusterSample {
            time_ns,
            nodes: vec![NodeSample {
                node: "n1".into(),
                process: "running".into(),
                reachable: true,
                leads,
                term: Some(term),
            }],
        };
        let samples = [(0, true, 1), (10, true, 1), (20, false, 1), (30, true, 3)]
            .map(|(time_ns, leads, term)| sample(time_ns, leads, term));
        let found = find_periods(&samples, |sample| Some(node_state(&sample.nodes[0]).1));
        let periods = found.iter();
        let words = periods.map(|(state, from, until)| format!("{state}: {from} to {until}"));
        let expected = [
            "leader, term 1: 0 to 20",
            "follower, term 1: 20 to 30",
            "leader, term 3: 30 to 30",
        ];
        assert_eq!(words.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn latency_keeps_lone_points() {
        let crowd = (0..200_000).map(|n| (f64::from(n % 997) / 2.0, f64::from(n / 997)));
        let points: Vec<(f64, f64)> = crowd.chain([(900.0, 20.0)]).collect();
        let path = points_path(&points);
        assert!((1_000..=MAX_POINTS).contains(&path.matches('M').count()));
        assert!(path.contains("M900.0 20.0h0"));
    }
}

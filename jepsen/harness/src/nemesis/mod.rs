//! The nemesis: injects faults while clients use the cluster. The seed determines which faults run, where, when and
//! for how long. After a fault has ended, the next one waits until the first counts. Every fault is recorded with its
//! outcome, and everything is healed in the end.

mod access_tokens;
mod bit_flip;
mod clocks;
mod disks;
mod fault;
mod injector;
mod late;
mod members;
mod network;
mod old_data;
mod processes;
mod schedule;
mod shell;
mod user_faults;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, bail};
use itertools::Itertools;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::Instant;

pub(crate) use fault::{Fault, Library, select};
use injector::{Heal, Injector};
use schedule::Schedule;
pub(crate) use user_faults::{BY_HAND, UserFaults, expected_user_faults};

use crate::cluster::Cluster;
use crate::command::error_text;
use crate::run_directory::{FaultOutcome, FaultRecord, LinesWriter};
use crate::system::Feature;
use crate::workload::Shared;

/// The event in the history that says that everything is healed.
pub(crate) const HEALED: &str = "heal-all";
/// How long injecting or healing one fault may wait for nodes. Meanwhile, no other fault begins or ends.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long the next fault waits for the successes that make the last one count.
const COVERAGE_LIMIT: Duration = Duration::from_secs(40);
/// How often the nemesis tries to give access tokens to clients that a fault has left without one.
const ACCESS_TOKEN_INTERVAL: Duration = Duration::from_secs(1);

fn new_record(number: u64, fault: &str, group: &str, begin_ns: u64) -> FaultRecord {
    FaultRecord {
        number,
        fault: fault.to_owned(),
        group: group.to_owned(),
        target: String::new(),
        nodes: Vec::new(),
        outcome: FaultOutcome::Installed,
        begin_ns,
        end_ns: begin_ns,
        reason: None,
        lost_bytes: None,
    }
}

struct ActiveFault {
    fault: Fault,
    record: FaultRecord,
    nodes: Vec<usize>,
    heal: Heal,
    until: Instant,
}

pub(crate) struct Nemesis<'r> {
    injector: Injector<'r>,
    out: LinesWriter,
    schedule: Schedule,
    /// Whether the planned time is over, so that only the faults run that a valid run still needs.
    is_overtime: bool,
    rng: StdRng,
    active: Vec<ActiveFault>,
    next: Instant,
    next_access_tokens: Instant,
    /// When the last fault ended, and how long the system is left alone once that fault counts.
    last_end: (Instant, Duration),
    begun: u64,
    /// The fault that is being injected or healed. It stays here if that is cancelled.
    changing: Option<FaultRecord>,
    /// When faults stop waiting for nodes, because the run must end.
    last_wait: Instant,
    pub(crate) records: Vec<FaultRecord>,
}

impl<'r> Nemesis<'r> {
    pub(crate) fn new(
        cluster: &'r mut Cluster,
        shared: &'r Shared,
        out: LinesWriter,
        (faults, expected): (&[Fault], &[String]),
        seed: u64,
        deadline: Instant,
    ) -> Self {
        Nemesis {
            injector: Injector {
                cluster,
                shared,
                rng: StdRng::seed_from_u64(!seed),
                deadline,
                has_cut_all: BTreeSet::new(),
                has_jumped_far: false,
            },
            out,
            schedule: Schedule::new(faults, expected),
            is_overtime: false,
            next_access_tokens: Instant::now(),
            last_end: (Instant::now(), Duration::ZERO),
            rng: StdRng::seed_from_u64(seed),
            active: Vec::new(),
            next: Instant::now() + Duration::from_millis(500),
            begun: 0,
            changing: None,
            last_wait: deadline,
            records: Vec::new(),
        }
    }

    pub(crate) fn active_faults(&self) -> String {
        self.active
            .iter()
            .map(|active| active.fault.into_str())
            .chain(self.changing.iter().map(|record| &*record.fault))
            .join(" ")
    }

    pub(crate) fn stop_waiting_at(&mut self, last_wait: Instant) {
        self.last_wait = last_wait;
    }

    /// From now on, injects only the faults that a valid run still needs.
    pub(crate) fn begin_overtime(&mut self, deadline: Instant) {
        self.is_overtime = true;
        self.schedule.begin_overtime();
        self.injector.deadline = deadline;
    }

    pub(crate) fn has_missing_faults(&self) -> bool {
        self.schedule.list_missing().next().is_some()
    }

    /// Whether [`Self::run`] was cancelled while it injected or healed a fault. Then only [`Self::abandon`] is safe.
    pub(crate) fn is_in_the_middle_of_a_fault(&self) -> bool {
        self.changing.is_some()
    }

    /// Ends all faults without healing them, and kills the nodes. A fault that was left half done could make a correct
    /// node exit or fail to start.
    pub(crate) fn abandon(&mut self) -> Result<()> {
        let unfinished = self.changing.take().map(|record| FaultRecord {
            outcome: FaultOutcome::Indeterminate,
            reason: Some("the run ended in the middle of it".to_owned()),
            ..record
        });
        let active = std::mem::take(&mut self.active);
        for mut record in active.into_iter().map(|it| it.record).chain(unfinished) {
            record.end_ns = self.injector.shared.recorder.now_ns();
            self.save(record);
        }
        for node in &mut self.injector.cluster.nodes {
            node.may_exit = true;
        }
        self.injector.cluster.kill_all();
        self.injector.cluster.network.set(&faults::Rules::new());
        let clients: Vec<usize> = (0..self.injector.shared.processes.len()).collect();
        self.injector.resume_clients(&clients)
    }

    fn begin_change(&mut self, record: &FaultRecord) {
        self.changing = Some(record.clone());
        self.injector.cluster.patience_ends = Some(self.last_wait.min(Instant::now() + PATIENCE));
    }

    fn end_change(&mut self) {
        self.changing = None;
        self.injector.cluster.patience_ends = None;
    }

    async fn next_fault(&mut self) -> Option<Fault> {
        let active = self.active.iter().map(|it| it.fault).collect_vec();
        let cluster = &self.injector.cluster;
        // During a fault, a node may be slow to answer, and no kind that runs alone can begin anyway.
        self.schedule.is_node_starting = active.is_empty() && cluster.is_member_starting().await;
        if cluster.listening_members().is_empty() {
            None
        } else if self.is_overtime {
            self.schedule.find_missing(&active)
        } else {
            self.schedule.take_next(&active, &mut self.rng)
        }
    }

    async fn issue_missing_access_tokens(&mut self) {
        let are_withheld = self
            .active
            .iter()
            .any(|it| matches!(it.heal, Heal::AccessTokens));
        if !are_withheld && Instant::now() >= self.next_access_tokens {
            // A fault may prevent it again. `heal_all` reports an error that lasts.
            let _ = self.injector.issue_access_tokens().await;
            self.next_access_tokens = Instant::now() + ACCESS_TOKEN_INTERVAL;
        }
    }

    /// Every second restart of a group gets a solo of one client, and the others meet all clients at work. Palisade
    /// needs none, because its log shows the fencing tokens of all locks in order.
    fn wants_solo(&self, fault: Fault) -> bool {
        let earlier = self.records.iter().filter(|it| it.group == fault.group());
        matches!(fault.group(), "kill" | "restart" | "power")
            && earlier.count() % 2 == 0
            && self.injector.cluster.has_adapter()
            && self.injector.shared.features.contains(&Feature::Tokens)
            && self.injector.shared.coverage.lock().has_locks()
    }

    /// Injects and heals faults until the given time. Fails if a node exits unexpectedly.
    pub(crate) async fn run(&mut self, until: Instant) -> Result<()> {
        while Instant::now() < until {
            if let [exit, ..] = &self.injector.cluster.describe_unexpected_exits()[..] {
                bail!("{exit}");
            }
            let now = Instant::now();
            let over = self.active.iter().position(|active| active.until <= now);
            if let Some(over) = over {
                let active = self.active.remove(over);
                self.heal(active).await;
                self.last_end = (Instant::now(), self.random_ms(200, 1_000));
                self.next = self.next.max(self.last_end.0 + self.last_end.1);
            } else if now < self.last_end.0 + COVERAGE_LIMIT
                && self.injector.shared.coverage.lock().is_waiting()
            {
                self.next = self.next.max(now + self.last_end.1);
            } else if now >= self.next {
                if let Some(fault) = self.next_fault().await {
                    self.inject(fault).await;
                }
                self.next = Instant::now() + self.random_ms(300, 1_200);
            }
            self.issue_missing_access_tokens().await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    fn random_ms(&mut self, least: u64, most: u64) -> Duration {
        Duration::from_millis(self.rng.random_range(least..=most))
    }

    async fn inject(&mut self, fault: Fault) {
        let (least_ms, most_ms) = fault.duration_ms();
        let mut duration = self.random_ms(least_ms, most_ms);
        // The run may have time for only one, and a short pause deposes no leader.
        if fault == Fault::PauseLeader && !self.schedule.has_installed(fault) {
            duration = Duration::from_millis(most_ms);
        }
        let solo = self.wants_solo(fault).then_some(&self.injector.shared.solo);
        if let Some(solo) = solo {
            solo.request().await;
        }
        let begin_ns = self.injector.shared.recorder.now_ns();
        let mut record = new_record(self.begun, fault.into_str(), fault.group(), begin_ns);
        self.begun += 1;
        let coverage = &self.injector.shared.coverage;
        coverage.lock().begin_fault(record.number);
        let listening = self.injector.cluster.listening_members();
        self.begin_change(&record);
        let injected = self.injector.inject(fault).await;
        self.end_change();
        if let Some(solo) = solo {
            solo.note_fault();
        }
        let replacement = self.injector.cluster.unfinished_replacement.as_ref();
        self.schedule
            .set_unfinished(replacement.map(|_| Fault::ReplaceMember));
        match injected {
            Ok(mut injected) => {
                let has_missed = injected.nodes.iter().all(|node| !listening.contains(node));
                if has_missed && !injected.nodes.is_empty() {
                    injected
                        .doubt
                        .get_or_insert("it reached no node that was running".to_owned());
                }
                let name = |node: &usize| self.injector.cluster.name(*node).to_owned();
                record.nodes = injected.nodes.iter().map(name).collect();
                record.target = injected.target;
                if injected.doubt.is_some() {
                    record.outcome = FaultOutcome::Indeterminate;
                }
                record.reason = injected.doubt.or(injected.note);
                record.lost_bytes = injected.lost_bytes;
                self.log(fault.into_str(), &record);
                self.active.push(ActiveFault {
                    fault,
                    record,
                    nodes: injected.nodes,
                    heal: injected.heal,
                    until: Instant::now() + duration,
                });
            }
            Err(why) => {
                coverage.lock().skip_fault(record.number);
                self.schedule.end_turn(fault, false);
                record.outcome = FaultOutcome::Skipped;
                record.reason = Some(error_text(why));
                self.log(fault.into_str(), &record);
                self.save(record);
            }
        }
    }

    async fn heal(&mut self, active: ActiveFault) {
        let mut record = active.record;
        self.begin_change(&record);
        let healed = self.injector.heal(&active.nodes, active.heal).await;
        self.end_change();
        match healed {
            Ok(None) => {}
            Ok(effect) => record.reason = effect,
            Err(why) => {
                record.outcome = FaultOutcome::Indeterminate;
                record.reason = Some(error_text(why));
            }
        }
        self.schedule
            .end_turn(active.fault, record.outcome == FaultOutcome::Installed);
        let shared = self.injector.shared;
        record.end_ns = shared.recorder.now_ns();
        self.log(&format!("heal-{}", record.fault), &record);
        shared.coverage.lock().end_fault(record.number);
        shared.healed_nodes.send_replace(active.nodes);
        self.save(record);
    }

    fn log(&self, function: &str, record: &FaultRecord) {
        let error = match record.outcome {
            FaultOutcome::Installed => None,
            _ => record.reason.as_deref(),
        };
        let recorder = &self.injector.shared.recorder;
        recorder.nemesis(function, &record.target, error);
    }

    fn save(&mut self, record: FaultRecord) {
        // If the disk is full, writing the results will fail too, and that error is reported.
        let _ = self.out.push(&record);
        self.records.push(record);
    }

    /// Heals all faults and waits until every member serves.
    pub(crate) async fn heal_all(&mut self, limit: Duration) -> Result<()> {
        while !self.active.is_empty() {
            let active = self.active.remove(0);
            self.heal(active).await;
        }
        let healed = self.injector.heal_all(limit).await;
        let recorder = &self.injector.shared.recorder;
        let why = healed.as_ref().err().map(error_text);
        recorder.nemesis(HEALED, "everything", why.as_deref());
        healed
    }
}

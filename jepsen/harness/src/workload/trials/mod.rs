//! Searches an adapter's lock for bugs that need a fault at an exact moment, which random faults rarely hit.
//!
//! A trial is a small cast of clients on a new lock, with at most one fault. `space` generates the trials, `stage` plays
//! a cast, and `fault` or `outage` disturbs it. Each cast first runs without a fault, which shows how many round trips its
//! calls make. `agenda` chooses the next trial, and `pool` has its clients.
//! Trials run before the nemesis starts, and only send requests: the checks decide from the history.

mod agenda;
mod combinations;
mod fault;
mod injected;
mod outage;
mod pool;
mod space;
mod stage;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use itertools::izip;
use jepsen_checker::lock_operation::Mode;
use tokio::sync::Mutex;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep};

use super::client::{Acquired, TIMEOUT};
use super::grant::{Grant, TTL_MS};
use super::open_leases::LONGEST_PROBED_TTL;
use super::{Client, Shared};
use crate::cluster::Cluster;
use crate::history::TRIAL;
use crate::machine::Machine;
use crate::system::Feature;
pub(crate) use agenda::Agenda;
use agenda::{End, Outcome};
pub(crate) use fault::{FAULT_BEGINS, FAULT_ENDS, SERVER_FAULT};
pub(crate) use injected::{TrialFault, fault_name, injected_faults};
use pool::Pool;
use space::Call;
pub(crate) use space::{FaultKind, Trial};
use stage::{MOMENT, Member, Progress, Stage, State, until};

/// The prefixes of the trials' locks: with the usual TTL, and with [`HANDOFF_TTL_MS`].
pub(crate) const TRIALS: &str = "trials";
pub(crate) const HANDOFFS: &str = "handoffs";
/// How long a lock may stay free while a client waits for it.
pub(crate) const HANDOFF_LIMIT: Duration = Duration::from_secs(3);
/// Exceeds [`HANDOFF_LIMIT`], so that no expiry hides a lost wake-up.
const HANDOFF_TTL_MS: u64 = 6_000;
/// How often a trial must show a long wait or a late renewal, because a busy machine can cause those too. It is repeated
/// until it has failed or passed this often.
pub(crate) const REPETITIONS: usize = 3;
/// A trial is cancelled after this time and ten TTLs.
const TRIAL_LIMIT: Duration = Duration::from_secs(50);
/// How often the search measures the machine's load.
const TICK: Duration = Duration::from_millis(500);
/// How long a batch with a fault of the server waits for more clients to warm up.
const GATHERING: Duration = Duration::from_secs(2);

/// One run of a trial.
#[derive(Clone, Debug)]
pub(crate) struct Played {
    pub(crate) trial: Trial,
    pub(crate) lock: String,
    pub(crate) disturbed_client: Option<u64>,
    pub(crate) end_ns: u64,
    /// Whether it ran to its end, with its fault at the right moment.
    pub(crate) is_covered: bool,
    /// Whether the tester itself, and so its proxies, got no CPU for long enough to make a client late.
    pub(crate) was_starved: bool,
}

impl Played {
    /// A run that has not ended yet.
    fn new(trial: Trial, lock: String, disturbed_client: Option<u64>) -> Self {
        Played {
            trial,
            lock,
            disturbed_client,
            end_ns: u64::MAX,
            is_covered: false,
            was_starved: false,
        }
    }

    /// Finds a complete run of this trial's [control](Trial::control).
    pub(crate) fn find_control<'p>(&self, runs: &'p [Played]) -> Option<&'p Played> {
        let control = self.trial.control()?;
        runs.iter().find(|it| it.trial == control && it.is_covered)
    }

    pub(crate) fn disturbs(&self, client: u64) -> bool {
        self.disturbed_client == Some(client) || self.trial.hits_server()
    }
}

pub(crate) fn has_room(held: &[Mode], wanted: Mode) -> bool {
    match wanted {
        Mode::Shared => held.iter().all(|it| *it == Mode::Shared),
        Mode::Permits { limit, .. } => Some(held.len() as u64) < limit,
        Mode::Exclusive => held.is_empty(),
    }
}

struct Search<'s> {
    shared: Arc<Shared>,
    cluster: Mutex<&'s mut Cluster>,
    ttl: Duration,
    handoff_ttl_ms: u64,
    deadline: Instant,
}

/// Trials that start together, with their clients. Only a fault of the server has more than one.
type Batch = Vec<(Played, Vec<Client>)>;

/// Starts trials for `time`, from the moment at which the first one has its clients. Returns the clients of the workloads
/// by the `deadline`. `check` gets a run of a trial after its control, and names a failed check that needs repetitions.
/// If this is cancelled, the clients are killed.
pub(crate) async fn search(
    agenda: &mut Agenda,
    clients: Vec<Client>,
    cluster: &mut Cluster,
    (time, deadline): (Duration, Instant),
    check: impl Fn(&[Played]) -> Option<&'static str>,
) -> Vec<Client> {
    let mut pool = Pool::new(clients, deadline);
    let needed = agenda.peek(0.0, None).map_or(1, Trial::clients);
    while pool.idle.len() < needed && pool.is_warming() {
        pool.next_warm_up().await;
    }
    let Some(first) = pool.idle.first_mut() else {
        return pool.finish().await;
    };
    let search = Search::new(first, cluster, deadline).await;
    let (mut running, mut machine, mut ticks) =
        (FuturesUnordered::new(), Machine::new(), interval(TICK));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let (began, mut last_end, mut has_outage) = (Instant::now(), Instant::now(), false);
    loop {
        // The spare clients may have caused the failure, by their load or by their connections.
        let is_confirming = agenda.is_confirming();
        if is_confirming {
            pool.stop_idle_spares().await;
        }
        let may_start = Instant::now() < deadline && search.shared.failed_clients().is_none();
        let elapsed = began.elapsed().div_duration_f64(time);
        let next = agenda.peek(elapsed, None).filter(|_| may_start);
        let is_gathered =
            running.is_empty() && (!pool.is_warming() || last_end.elapsed() > GATHERING);
        if let Some(trial) = next
            && !has_outage
            && !(is_confirming && pool.has_running_spares())
            && (is_gathered || !trial.hits_server())
            && let batch = search.start_batch(trial, elapsed, agenda, &mut pool)
            && !batch.is_empty()
        {
            has_outage = trial.hits_server();
            running.push(search.play(batch));
            continue;
        }
        if running.is_empty() && (next.is_none() || !pool.is_warming()) {
            return pool.finish().await;
        }
        tokio::select! {
            Some((outcomes, clients)) = running.next() => {
                for outcome in outcomes {
                    let control = outcome.played.find_control(&agenda.played);
                    let runs = control.into_iter().chain([&outcome.played]).cloned();
                    let failed_check = check(&Vec::from_iter(runs));
                    agenda.finish(outcome, failed_check);
                }
                pool.take_back(clients);
                if std::mem::take(&mut has_outage) {
                    pool.reconnect();
                }
                last_end = Instant::now();
            }
            () = pool.next_warm_up() => {}
            _ = ticks.tick() => {
                let is_wanted = next.is_some() && !is_confirming && !has_outage;
                pool.grow(machine.has_room(), is_wanted).await;
            }
        }
    }
}

impl<'s> Search<'s> {
    /// Finds out which TTLs the lock grants.
    async fn new(client: &mut Client, cluster: &'s mut Cluster, deadline: Instant) -> Self {
        let ttl_ms = try_other_lock(client).await.and_then(|it| it.ttl_ms);
        // A system may reject the longer TTL.
        client.ttl_ms = HANDOFF_TTL_MS;
        let handoff_ttl_ms = try_other_lock(client)
            .await
            .map_or(TTL_MS, |_| HANDOFF_TTL_MS);
        client.ttl_ms = TTL_MS;
        Search {
            shared: client.shared.clone(),
            cluster: Mutex::new(cluster),
            ttl: Duration::from_millis(ttl_ms.unwrap_or(TTL_MS)).min(LONGEST_PROBED_TTL),
            handoff_ttl_ms,
            deadline,
        }
    }

    /// The batch is empty if the pool lacks clients for the first trial.
    fn start_batch(
        &self,
        first: Trial,
        elapsed: f64,
        agenda: &mut Agenda,
        pool: &mut Pool,
    ) -> Batch {
        let (mut batch, mut next) = (Batch::new(), Some(first));
        while let Some(trial) = next
            && let Some(team) = pool.lend(trial)
        {
            let prefix = if trial.expects_handoff() {
                HANDOFFS
            } else {
                TRIALS
            };
            let disturbed_client = trial.fault.map(|it| team[it.member].number as u64);
            let played = Played::new(trial, self.shared.new_lock(prefix), disturbed_client);
            agenda.start(played.clone());
            batch.push((played, team));
            next = agenda.peek(elapsed, Some(first));
        }
        batch
    }

    async fn play(&self, mut batch: Batch) -> (Vec<Outcome>, Vec<Client>) {
        let (stages, casts): (Vec<_>, Vec<_>) = batch
            .iter_mut()
            .map(|(played, team)| self.set_stage(played, team))
            .unzip();
        let plays = stages.iter().zip(casts).map(async |(stage, cast)| {
            sleep(self.delay_in_batch(stage.trial, &stages)).await;
            self.play_in_time(stage, cast).await
        });
        let (ends, ()) = join(join_all(plays), self.play_outage(&stages)).await;
        let members = Vec::from_iter(stages.into_iter().map(|it| it.members));
        let (runs, teams): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
        let end_ns = self.shared.recorder.now_ns();
        let outcomes =
            izip!(runs, members, ends).map(|(played, members, (end, was_starved))| Outcome {
                played: Played {
                    end_ns,
                    was_starved,
                    ..played
                },
                members,
                end,
            });
        (outcomes.collect(), teams.into_iter().flatten().collect())
    }

    /// Also returns the clients of the cast.
    fn set_stage<'t>(
        &self,
        played: &Played,
        team: &'t mut [Client],
    ) -> (Stage<'t>, &'t mut [Client]) {
        let trial = played.trial;
        let (cast, others) = team.split_at_mut(trial.cast.roles.len());
        let requested_ttl_ms = if trial.expects_handoff() {
            self.handoff_ttl_ms
        } else {
            TTL_MS
        };
        let members = cast.iter().map(|it| Member {
            client: it.number,
            ..Member::default()
        });
        let stage = Stage {
            trial,
            lock: played.lock.clone(),
            ttl: self.ttl,
            requested_ttl_ms,
            members: members.collect(),
            intruder: Mutex::new(&mut others[0]),
            progress: Cell::new(trial.fault.map_or(Progress::NoFault, |_| Progress::Pending)),
            is_at_moment: Cell::new(false),
            grants: Default::default(),
        };
        let recorder = &self.shared.recorder;
        recorder.nemesis_on(Some(&stage.lock), TRIAL, &trial.to_string(), None);
        (stage, cast)
    }

    /// Also returns whether the tester was starved.
    async fn play_in_time(&self, stage: &Stage<'_>, cast: &mut [Client]) -> (End, bool) {
        let mut was_starved = false;
        let limit = async {
            let deadline = self
                .deadline
                .min(Instant::now() + 10 * self.ttl + TRIAL_LIMIT);
            while let began = Instant::now()
                && began < deadline
            {
                sleep(MOMENT).await;
                was_starved |= began.elapsed() > 3 * MOMENT;
            }
        };
        let end = tokio::select! {
            end = self.play_cast(stage, cast) => end,
            () = limit => End::Incomplete,
        };
        self.heal(stage, Ok(())).await;
        (end, was_starved)
    }

    async fn play_cast(&self, stage: &Stage<'_>, cast: &mut [Client]) -> End {
        let play_member = async |(member, client): (usize, &mut Client)| {
            let tap = self.cluster.lock().await.network.tap(client.number);
            let kind = stage.fault_of(member).map(|it| it.kind);
            let act = async {
                // The call must outlast its fault.
                client.timeout = TIMEOUT + kind.map_or(Duration::ZERO, |_| 3 * self.ttl);
                let is_hit =
                    || matches!(stage.progress.get(), Progress::Active | Progress::Healed(_));
                tokio::select! {
                    () = stage.act(member, client) => {}
                    () = until(is_hit), if kind == Some(FaultKind::Kill) => client.crash().await,
                }
                stage.pass(member, Call::Release, State::Gone);
            };
            join(act, self.watch(stage, member, tap)).await;
        };
        join_all(cast.iter_mut().enumerate().map(play_member)).await;
        // The cast must have left nothing behind.
        let deadline = Instant::now() + HANDOFF_LIMIT + MOMENT;
        while !stage.intrude().await && stage.trial.expects_handoff() && Instant::now() < deadline {
            sleep(MOMENT).await;
        }
        match (stage.trial.fault, stage.progress.get()) {
            (_, Progress::Failed) => End::Incomplete,
            (Some(_), _) if !stage.is_at_moment.get() => End::NoMoment,
            _ => End::Covered,
        }
    }
}

/// Makes each call once, because the first one may need more round trips, for example to load a script.
async fn try_other_lock(client: &mut Client) -> Option<Grant> {
    let prefix = if client.ttl_ms == TTL_MS {
        TRIALS
    } else {
        HANDOFFS
    };
    let Acquired::Granted(grant) = client
        .ask(&client.shared.new_lock(prefix), client.ttl_ms)
        .await
    else {
        return None;
    };
    if client.has(Feature::Renew) {
        client.renew(&grant).await;
    }
    client.release_once(&grant).await;
    Some(grant)
}

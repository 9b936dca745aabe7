//! Searches an adapter's lock for bugs that need a fault at an exact moment, which random faults rarely hit.
//!
//! A trial is a small cast of clients on a new lock, with at most one fault. `space` generates the trials, `stage` plays
//! a cast, and `fault` disturbs it. Each cast first runs without a fault, which shows how many round trips its calls make.
//! Trials run before the nemesis starts, and only send requests: the checks decide from the history.

mod agenda;
mod fault;
mod space;
mod stage;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::future::{join, join_all};
use futures::stream::FuturesUnordered;
use itertools::Itertools;
use jepsen_checker::lock_operation::Mode;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::client::{Acquired, START_TIMEOUT, TIMEOUT};
use super::grant::{Grant, TTL_MS};
use super::open_leases::LONGEST_PROBED_TTL;
use super::{Client, Shared};
use crate::cluster::Cluster;
use crate::history::TRIAL;
use crate::system::Feature;
pub(crate) use agenda::Agenda;
use agenda::{End, Outcome};
pub(crate) use fault::{FAULT_BEGINS, FAULT_ENDS, SERVER_FAULT};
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
/// How long a client retries to acquire a free lock.
const WARM_UP_LIMIT: Duration = Duration::from_secs(20);

/// One run of a trial.
#[derive(Clone, Debug)]
pub(crate) struct Played {
    pub(crate) trial: Trial,
    pub(crate) lock: String,
    pub(crate) disturbed_client: Option<u64>,
    pub(crate) end_ns: u64,
    /// Whether the tester itself, and so its proxies, got no CPU for long enough to make a client late.
    pub(crate) was_starved: bool,
}

impl Played {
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

/// Starts trials for `time`, and returns the clients by the `deadline`. `check` names a check that a run of a trial has
/// failed, if that needs repetitions. If this is cancelled, the clients are killed.
pub(crate) async fn search(
    agenda: &mut Agenda,
    clients: Vec<Client>,
    cluster: &mut Cluster,
    (time, deadline): (Duration, Instant),
    check: impl Fn(&Played) -> Option<&'static str>,
) -> Vec<Client> {
    let warm = join_all(clients.into_iter().map(|it| warm_up(it, deadline))).await;
    let (mut idle, mut unusable): (Vec<_>, Vec<_>) = warm.into_iter().partition_result();
    let Some(first) = idle.first_mut() else {
        return unusable;
    };
    let ttl_ms = try_other_lock(first).await.and_then(|it| it.ttl_ms);
    // A system may reject the longer TTL.
    first.ttl_ms = HANDOFF_TTL_MS;
    let handoff_ttl_ms = try_other_lock(first)
        .await
        .map_or(TTL_MS, |_| HANDOFF_TTL_MS);
    first.ttl_ms = TTL_MS;
    let search = Search {
        shared: first.shared.clone(),
        cluster: Mutex::new(cluster),
        ttl: Duration::from_millis(ttl_ms.unwrap_or(TTL_MS)).min(LONGEST_PROBED_TTL),
        handoff_ttl_ms,
        deadline,
    };
    let (mut running, mut warming) = (FuturesUnordered::new(), FuturesUnordered::new());
    let began = Instant::now();
    loop {
        while let Some(trial) = agenda.peek(began.elapsed().div_duration_f64(time))
            && trial.clients() <= idle.len()
            && (!trial.hits_server() || running.is_empty() && warming.is_empty())
            && Instant::now() < deadline
            && search.shared.failed_clients().is_none()
        {
            let count = if trial.hits_server() {
                idle.len()
            } else {
                trial.clients()
            };
            let team = idle.drain(..count).collect_vec();
            let played = Played {
                trial,
                lock: search.shared.new_lock(if trial.expects_handoff() {
                    HANDOFFS
                } else {
                    TRIALS
                }),
                disturbed_client: trial.fault.map(|it| team[it.member].number as u64),
                end_ns: u64::MAX,
                was_starved: false,
            };
            agenda.start(played.clone());
            running.push(search.play(played, team));
        }
        tokio::select! {
            Some((outcome, team)) = running.next() => {
                let failed_check = check(&outcome.played);
                agenda.finish(outcome, failed_check);
                warming.extend(team.into_iter().map(|it| warm_up(it, deadline)));
            }
            Some(client) = warming.next() => match client {
                Ok(client) => idle.push(client),
                Err(client) => unusable.push(client),
            },
            else => return idle.into_iter().chain(unusable).sorted_by_key(|it| it.number).collect(),
        }
    }
}

impl Search<'_> {
    async fn play(&self, mut played: Played, mut team: Vec<Client>) -> (Outcome, Vec<Client>) {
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
            grants: Default::default(),
        };
        let recorder = &self.shared.recorder;
        recorder.nemesis_on(Some(&stage.lock), TRIAL, &trial.to_string(), None);
        let limit = async {
            let deadline = self
                .deadline
                .min(Instant::now() + 10 * self.ttl + 2 * WARM_UP_LIMIT);
            while let began = Instant::now()
                && began < deadline
            {
                sleep(MOMENT).await;
                played.was_starved |= began.elapsed() > 3 * MOMENT;
            }
        };
        let end = tokio::select! {
            end = self.play_cast(&stage, cast) => end,
            () = limit => End::Incomplete,
        };
        self.heal(&stage, Ok(())).await;
        played.end_ns = recorder.now_ns();
        let outcome = Outcome {
            played,
            members: stage.members,
            end,
        };
        (outcome, team)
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
            (Some(_), Progress::NoFault) => End::NoMoment,
            (_, Progress::Failed) => End::Incomplete,
            _ => End::Covered,
        }
    }
}

/// Returns `Ok` once the client has no leases, and is connected to a node that grants locks.
async fn warm_up(mut client: Client, deadline: Instant) -> Result<Client, Client> {
    if client.is_waiting() || client.shared.open_leases.lock().has_any(client.number) {
        client.crash().await;
    }
    client.timeout = START_TIMEOUT;
    client.take_turn();
    let attempts = async {
        let mut failures = Vec::new();
        while try_other_lock(&mut client).await.is_none() {
            failures.push(Instant::now());
            if failures[0].elapsed() > WARM_UP_LIMIT || client.shared.failed_clients().is_some() {
                return false;
            }
            // An adapter may never replace its broken connection or expired session.
            if failures.len() == 10 {
                client.crash().await;
            }
            client.switch_node();
            client.pause(100, 300).await;
        }
        true
    };
    let is_warm = timeout_at(deadline, attempts).await == Ok(true);
    client.timeout = TIMEOUT;
    if is_warm {
        return Ok(client);
    }
    client.crash().await;
    Err(client)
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

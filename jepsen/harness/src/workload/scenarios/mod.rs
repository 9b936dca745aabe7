//! Scripted interleavings for an adapter's locks, which random requests rarely produce.
//!
//! They run before the nemesis starts, so a long wait or a lost lock cannot be blamed on a fault. Teams of three clients
//! take trials from one queue, each on a new lock. Scripts only send requests: the judge decides from the history.

mod scripts;
mod stage;

use std::cell::RefCell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use faults::Proxies;
use futures::future::join_all;
use itertools::{Itertools, iproduct};
use jepsen_checker::lock_operation::Mode;
use strum::{IntoStaticStr, VariantArray};

use super::Client;
use super::client::Acquired;
use crate::system::Feature;
use scripts::Script;
use stage::{Links, Outage, Stage};

pub(crate) const TEAM_SIZE: usize = 3;
/// How long a lock may stay free while a client waits for it.
pub(crate) const HANDOFF_LIMIT: Duration = Duration::from_secs(3);
/// How often a suspicious trial runs, because a busy machine can cause a single long wait or late renewal.
pub(crate) const REPETITIONS: usize = 3;
/// How often a race that has occurred once may fail to recur.
const RACE_RETRIES: usize = 8;
/// How long a client tries to get its first lock.
const WARM_UP_LIMIT: Duration = Duration::from_secs(20);

/// The name of a scenario is the prefix of its locks.
#[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq, VariantArray)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub(crate) enum Scenario {
    Renewals,
    LostLocks,
    Handoffs,
    Crashes,
    Races,
}

impl Scenario {
    /// The scenario needs one of these features.
    pub(crate) fn enabling_features(self) -> &'static [Feature] {
        match self {
            Scenario::Renewals => &[Feature::Renew, Feature::AutoRenew],
            Scenario::LostLocks => &[Feature::Check, Feature::AutoRenew],
            Scenario::Handoffs | Scenario::Crashes | Scenario::Races => &[Feature::Lock],
        }
    }

    fn scripts(self, features: &[Feature], may_disconnect: bool) -> Vec<Script> {
        let mut scripts = Vec::new();
        match self {
            Scenario::Renewals => {
                scripts.push(Script::LongHold);
                if features.contains(&Feature::AutoRenew) && features.contains(&Feature::Wait) {
                    scripts.push(Script::LongHoldAfterWait);
                }
            }
            Scenario::LostLocks => {
                let outages = [Outage::Pause]
                    .into_iter()
                    .chain(may_disconnect.then_some(Outage::Disconnect));
                for (outage, is_free_again) in iproduct!(outages, [true, false]) {
                    scripts.push(Script::LostLock {
                        outage,
                        is_free_again,
                    });
                }
            }
            Scenario::Handoffs => {
                scripts.push(Script::Release);
                if !features.contains(&Feature::Wait) {
                    return scripts;
                }
                scripts.extend([
                    Script::Queue,
                    Script::ImpatientWaiter,
                    Script::TwoAtOnce,
                    Script::DeadHolder,
                ]);
                // On a busy machine, a trial can miss the interleaving that it aims at, so some run twice.
                scripts.extend((0..6).chain(0..4).map(Script::SlowWaiter));
                scripts.push(Script::Queue);
            }
            Scenario::Crashes => {
                scripts.push(Script::CrashWhileHolding);
                scripts.extend((0..3).map(Script::CrashInAcquire));
            }
            Scenario::Races => {
                if !features.contains(&Feature::AutoRenew) {
                    // A report explains the earliest violation, so the simplest script comes first.
                    scripts.extend([Script::LateRelease, Script::DelayedRelease]);
                    scripts.extend((0..3).map(Script::SlowRelease));
                }
                scripts.extend((0..3).map(Script::SlowTakeover));
                if features.contains(&Feature::Renew) {
                    scripts.extend((0..2).map(Script::SlowRenewal));
                }
            }
        }
        scripts
    }
}

/// A script, with the mode of the lock's first holder.
type Trial = (Scenario, Script, Mode);

/// Runs the scenarios, and starts no trial after `until`. Returns the number of trials that did not run to their end.
/// If this is cancelled, the clients must not be used again.
pub(crate) async fn play(
    scenarios: &[Scenario],
    clients: &mut [Client],
    network: &Proxies,
    may_disconnect: bool,
    until: Instant,
) -> usize {
    let features = &clients[0].shared.features;
    let modes = [
        (Feature::Lock, Mode::Exclusive),
        (Feature::Shared, Mode::Shared),
        (
            Feature::Permits,
            Mode::Permits {
                permits: 1,
                limit: Some(1),
            },
        ),
    ];
    let modes = modes
        .iter()
        .filter(|(feature, _)| features.contains(feature));
    let trials = iproduct!(modes, scenarios).flat_map(|((_, mode), scenario)| {
        let scripts = scenario.scripts(features, may_disconnect).into_iter();
        scripts.map(|script| (*scenario, script, *mode)).enumerate()
    });
    // Each scenario's first trial comes first, so that its check has a case even if time runs out.
    let trials = trials
        .sorted_by_key(|(index, (.., mode))| *index > 0 || *mode != Mode::Exclusive)
        .map(|(_, trial)| trial)
        .filter(|trial| !matches!(trial, (_, Script::TwoAtOnce, Mode::Exclusive)));
    let (queue, links) = (RefCell::new(trials.collect()), Links::new(network));
    let (teams, _) = clients.as_chunks_mut();
    let left_out = join_all(
        teams
            .iter_mut()
            .map(|team| play_trials(team, &queue, &links, until)),
    )
    .await;
    queue.into_inner().len() + left_out.iter().sum::<usize>()
}

/// Returns the number of trials that the team removed from the queue, but did not finish.
async fn play_trials(
    team: &mut [Client; TEAM_SIZE],
    queue: &RefCell<VecDeque<Trial>>,
    links: &Links<'_>,
    until: Instant,
) -> usize {
    let shared = team[0].shared.clone();
    let mut suspicious: Option<(Trial, usize)> = None;
    let mut retries = RACE_RETRIES;
    let mut left_out = 0;
    while Instant::now() < until
        && !join_all(team.iter_mut().map(warm_up))
            .await
            .contains(&false)
    {
        let next = suspicious
            .take()
            .or_else(|| Some((queue.borrow_mut().pop_front()?, 1)));
        let Some((trial @ (scenario, script, mode), attempt)) = next else {
            break;
        };
        let stage = Stage::new(shared.new_lock(scenario.into_str()), mode, links);
        left_out += usize::from(script.play(&stage, team).await.is_none());
        for client in team.iter_mut() {
            if shared.open_leases.lock().has_any(client.number) {
                client.crash().await;
            }
        }
        if stage.is_suspicious.get() && attempt < REPETITIONS {
            suspicious = Some((trial, attempt + 1));
        } else if stage.is_suspicious.get() {
            let mut queue = queue.borrow_mut();
            let queued = queue.len();
            queue.retain(|(other, ..)| *other != scenario);
            left_out += queued - queue.len();
        } else if attempt > 1 && retries > 0 && scenario == Scenario::Handoffs {
            retries -= 1;
            suspicious = Some((trial, attempt));
        }
    }
    left_out + usize::from(suspicious.is_some())
}

/// Returns whether the client has started and is connected to a node that grants locks.
async fn warm_up(client: &mut Client) -> bool {
    // The first request also waits for the process to start.
    let mut first_failure: Option<Instant> = None;
    client.take_turn();
    while first_failure.is_none_or(|at| at.elapsed() < WARM_UP_LIMIT)
        && client.shared.failed_clients().is_none()
    {
        if let Acquired::Granted(_) = try_other_lock(client).await {
            return true;
        }
        first_failure.get_or_insert_with(Instant::now);
        client.switch_node();
        client.pause(100, 300).await;
    }
    false
}

async fn try_other_lock(client: &mut Client) -> Acquired {
    let lock = client.shared.new_lock(Scenario::Races.into_str());
    client.try_lock(&lock).await
}

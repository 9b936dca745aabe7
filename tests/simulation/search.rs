//! One run of the random search: starts the nodes and the clients, injects faults for a while, and checks that all
//! clients are served again.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use lock_service::simulated::ServeArgs;
use raft_core::testbed::clock::{note, now};
use raft_core::testbed::faults::Fault;
use raft_core::testbed::network::{FAR_MS, NEAR_MS};
use raft_core::testbed::random;
use rand::seq::IteratorRandom;
use serde_json::json;
use strum::IntoEnumIterator;
use tokio::time::{sleep, timeout};

use super::clones::ClonedMachine;
use super::faults::{Faults, Intervention, Nemesis};
use super::habits::Habits;
use super::job_client::{self, JobClient};
use super::lock_client::{LOCKS, LockClient};
use super::reader::read_fences;
use super::redis_client::{self, RedisClient};
use super::session_client::{self, SessionClient};
use super::stalls::watch_writes;
use super::world::{NODES, World, initial_settings};

/// The numbers of the clients of each kind.
const LOCK_CLIENTS: Range<usize> = 0..8;
const REDIS_CLIENTS: Range<usize> = 8..10;
const SESSION_CLIENTS: Range<usize> = 10..12;
const JOB_CLIENTS: Range<usize> = 12..14;
/// Faults are injected for one of these times, or until clients have had this many locks.
const SECONDS_OF_FAULTS: [u64; 3] = [15, 30, 60];
const MAX_HOLDS: u64 = 1_000;
/// After the last fault, each client, lock and node must work within this time. Clients that hang can delay this.
const RECOVERY_LIMIT: Duration = Duration::from_secs(120);
/// No correct run needs this much virtual time.
const TIME_LIMIT: Duration = Duration::from_secs(300);
/// How long late requests can take to arrive after the last fault.
const SETTLE_TIME: Duration = Duration::from_secs(5);

/// Without `faults`, the seed chooses them.
pub async fn search(world: Arc<World>, faults: Option<Faults>) {
    let faults = faults.unwrap_or_else(choose_faults);
    // Long ways keep short-lived states alive for longer.
    world
        .testbed
        .network
        .set_latency(random::one_of(&[NEAR_MS, FAR_MS]));
    for node in NODES {
        let settings = ServeArgs {
            // Often, so that nodes also catch up by snapshots.
            snapshot_after_entries: Some(300),
            keep_entries: Some(50),
            ..initial_settings(node)
        };
        world.start(node, settings);
    }
    if timeout(TIME_LIMIT, drive(&world, faults)).await.is_err() {
        world.oracle().fail(format!(
            "no recovery: an administrator's request has no answer after {TIME_LIMIT:?}"
        ));
    }
}

/// Each run has only a few kinds of faults, so that these meet each other often ("swarm testing").
fn choose_faults() -> Faults {
    Faults {
        of_hosts: Fault::iter().sample(&mut rand::rng(), rand::random_range(1..5)),
        interventions: Intervention::iter()
            .filter(|_| random::chance(0.5))
            .collect(),
        has_clone: random::chance(0.2),
    }
}

async fn drive(world: &Arc<World>, faults: Faults) {
    let habits = Habits::random();
    // If the faults hit only one node, the clients of the other nodes are promised more.
    let targets = random::one_of(&[NODES.to_vec(), vec![random::one_of(&NODES)]]);
    note(format_args!("{faults:?} at {targets:?}, {habits:?}"));
    let mut administrator = Nemesis::new(world.clone(), targets.clone());
    administrator.add_access_token().await;
    let settings = json!({"decided_max": habits.answers_per_lease});
    assert!(
        administrator
            .administer("/v1/cluster/settings", settings)
            .await
    );

    for number in REDIS_CLIENTS {
        tokio::spawn(RedisClient::new(world.clone(), number, habits).run());
    }
    if !habits.is_quiet {
        start_http_clients(world, habits);
    }

    let nemesis = Nemesis::new(world.clone(), targets);
    let mut clone = None;
    if faults.has_clone {
        clone = Some(
            nemesis
                .excuse(&NODES, ClonedMachine::boot_randomly(world.clone()))
                .await,
        );
    }

    let end = now() + Duration::from_secs(random::one_of(&SECONDS_OF_FAULTS));
    let longest_rest_ms = random::one_of(&[1_000, 5_000]);
    let rest = async || {
        let goes_on = now() < end && world.oracle().hold_count < MAX_HOLDS;
        sleep(random::millis(0..longest_rest_ms)).await;
        goes_on
    };
    let inject = async |is_chosen: bool| {
        while is_chosen && !faults.of_hosts.is_empty() && rest().await {
            nemesis.inject(random::one_of(&faults.of_hosts)).await;
        }
    };
    let intervene = async {
        while !faults.interventions.is_empty() && rest().await {
            let intervention = random::one_of(&faults.interventions);
            administrator.intervene(intervention).await;
        }
    };
    let partition = async {
        while let Some(clone) = &clone {
            nemesis.excuse(&NODES, clone.partition_randomly()).await;
            if !rest().await {
                break;
            }
        }
    };
    // The administrator works beside one or two other faults.
    let trouble = async {
        tokio::join!(
            intervene,
            partition,
            inject(true),
            inject(random::chance(0.4))
        )
    };
    tokio::select! {
        biased;
        _ = trouble => {}
        () = watch_writes(world, &nemesis), if !faults.has_clone => {}
    }

    sleep(SETTLE_TIME).await;
    if habits.is_quiet {
        start_http_clients(world, habits);
    }
    administrator.check_settings().await;
    check_recovery(world).await;
}

fn start_http_clients(world: &Arc<World>, habits: Habits) {
    for number in LOCK_CLIENTS {
        tokio::spawn(LockClient::new(world.clone(), number, habits).run());
    }
    for number in SESSION_CLIENTS {
        tokio::spawn(SessionClient::new(world.clone(), number, habits).run());
    }
    for number in JOB_CLIENTS {
        tokio::spawn(JobClient::new(world.clone(), number, habits).run());
    }
    for node in NODES {
        tokio::spawn(read_fences(world.clone(), node));
    }
}

async fn check_recovery(world: &World) {
    let healed = now();
    let clients = LOCK_CLIENTS
        .chain(REDIS_CLIENTS)
        .chain(SESSION_CLIENTS)
        .chain(JOB_CLIENTS)
        .map(|number| format!("c{number}"));
    let locks = LOCKS
        .into_iter()
        .chain([redis_client::LOCK, job_client::LOCK])
        .chain(session_client::LOCKS)
        .map(|lock| format!("lock {lock}"));
    for who in clients
        .chain(locks)
        .chain(NODES.map(|node| format!("n{node}")))
    {
        while !world.oracle().has_succeeded_since(&who, healed) {
            if now() > healed + RECOVERY_LIMIT {
                return world.oracle().fail(format!(
                    "no recovery: {who} has no success for {RECOVERY_LIMIT:?}"
                ));
            }
            sleep(Duration::from_millis(100)).await;
        }
    }
}

//! Tests that two guards of one lock never pass their deadline checks at the same time. Random runs use
//! tokio's paused clock and a simulated server. The faults are clocks with different rates, partitions, messages that
//! are lost, late or repeated, and clients that are paused for longer than their TTL.
//!
//! `PALISADE_SEED=N PALISADE_CASES=1` runs only one seed. A replay is not exact, because the client's jitter does not use the seed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_client::{Client, LockGuard};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tokio::time::{Instant, sleep};

use crate::simulation::{Machine, Server, SimulatedClock, SimulatedNetwork};

const CLIENTS: usize = 3;
const RUN: Duration = Duration::from_secs(40);
const CHECK_INTERVAL: Duration = Duration::from_millis(7);

#[derive(Debug, Default)]
struct Seen {
    grants: usize,
    losses: usize,
    freezes: usize,
    /// How often more than one guard said at the same time that it is held.
    violations: usize,
}

/// The current guard of each client, indexed by the client's number.
type Held = Arc<Mutex<Vec<Option<LockGuard>>>>;

/// Runs one simulation. The clients' clocks have rates from `slowest` to `fastest`. The server's rate is `fastest`.
fn run(seed: u64, slowest: f64, fastest: f64) -> Seen {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap();
    runtime.block_on(async move {
        let mut random = StdRng::seed_from_u64(seed);
        let server = Arc::new(Mutex::new(Server::new(fastest)));
        let held: Held = Arc::new(Mutex::new((0..CLIENTS).map(|_| None).collect()));
        let seen = Arc::new(Mutex::new(Seen::default()));
        let mut tasks = tokio::task::JoinSet::new();
        for number in 0..CLIENTS {
            let machine = Machine::default();
            let rate = random.random_range(slowest..=fastest);
            let network = SimulatedNetwork::new(&server, &machine, random.random());
            let client = Client::builder()
                .endpoints(["one:1", "two:1", "three:1"])
                .clock(SimulatedClock::new(rate, number, &machine))
                .exchange(network)
                .build()
                .unwrap();
            let (held, seen) = (Arc::clone(&held), Arc::clone(&seen));
            let random = StdRng::seed_from_u64(random.random());
            tasks.spawn(hold_repeatedly(client, number, held, seen.clone(), random));
            let random = StdRng::seed_from_u64(seed ^ (number as u64) << 32);
            tasks.spawn(disturb(machine, seen, random));
        }
        let end = Instant::now() + RUN;
        while Instant::now() < end {
            sleep(CHECK_INTERVAL).await;
            let holders = held.lock().unwrap();
            let count = holders
                .iter()
                .flatten()
                .filter(|guard| guard.is_held())
                .count();
            if count > 1 {
                seen.lock().unwrap().violations += 1;
            }
        }
        tasks.shutdown().await;
        std::mem::take(&mut *seen.lock().unwrap())
    })
}

async fn hold_repeatedly(
    client: Client,
    number: usize,
    held: Held,
    seen: Arc<Mutex<Seen>>,
    mut random: StdRng,
) {
    loop {
        sleep(Duration::from_millis(random.random_range(0..800))).await;
        let ttl = Duration::from_millis(random.random_range(2_000..6_000));
        let request = client
            .lock("l")
            .ttl(ttl)
            .stop_time(Duration::from_millis(random.random_range(0..300)));
        let wait = Duration::from_millis(random.random_range(0..8_000));
        let Ok(guard) = request.wait(wait).acquire().await else {
            continue;
        };
        seen.lock().unwrap().grants += 1;
        held.lock().unwrap()[number] = Some(guard);
        sleep(ttl.mul_f64(random.random_range(0.0..2.0))).await;
        let guard = held.lock().unwrap()[number].take().unwrap();
        if !guard.is_held() {
            seen.lock().unwrap().losses += 1;
        }
        match random.random_range(0..3) {
            0 => drop(guard.release().await),
            1 => drop(guard),
            _ => guard.abandon(),
        }
    }
}

/// Now and then, pauses the machine or cuts its network.
async fn disturb(machine: Machine, seen: Arc<Mutex<Seen>>, mut random: StdRng) {
    loop {
        sleep(Duration::from_millis(random.random_range(500..6_000))).await;
        let length = Duration::from_millis(random.random_range(100..8_000));
        if random.random_bool(0.5) {
            seen.lock().unwrap().freezes += 1;
            machine.freeze(length);
        } else {
            machine.cut_off(length);
        }
    }
}

#[test]
fn check_succeeds_for_one_of_two_guards() {
    assert_one_holder(100);
}

mod real_time {
    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn check_succeeds_for_one_of_two_guards_in_many_runs() {
        super::assert_one_holder(400);
    }
}

fn assert_one_holder(default_cases: u32) {
    let seeds: Vec<u64> = test_support::properties::seeds(default_cases).collect();
    let mut all = Seen::default();
    for seed in &seeds {
        // Rates within 1% of each other, which is what is assumed of real machines.
        let seen = run(*seed, 0.9905, 1.0);
        assert_eq!(
            seen.violations, 0,
            "two believed at once; replay with PALISADE_SEED={seed} PALISADE_CASES=1: {seen:?}"
        );
        all.grants += seen.grants;
        all.losses += seen.losses;
        all.freezes += seen.freezes;
    }
    eprintln!("{} runs: {all:?}", seeds.len());
    if seeds.len() >= 100 {
        // Otherwise, the runs would have tested nothing.
        assert!(all.grants > 3 * seeds.len(), "{all:?}");
        assert!(all.losses > seeds.len(), "{all:?}");
        assert!(all.freezes > seeds.len(), "{all:?}");
    }
}

#[test]
fn clocks_beyond_the_assumed_rates_allow_two_holders() {
    let violations = (0..40).filter(|seed| run(*seed, 0.5, 1.0).violations > 0);
    assert!(
        violations.count() > 0,
        "the test would not notice two holders"
    );
}

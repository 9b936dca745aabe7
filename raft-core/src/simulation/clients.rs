//! Clients that propose commands, and a record of what they were told.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use openraft::type_config::TypeConfigExt;
use openraft::type_config::alias::JoinHandleOf;
use parking_lot::{Mutex, MutexGuard};

use super::process::Process;
use super::virtual_time::C;
use super::witness::AFTER_ELECTION;
use super::world::{Place, World, nodes};
use crate::consensus::pending::Applied;
use crate::error::ProposeError;
use crate::types::NodeId;

const CLIENTS: u64 = 4;
pub(super) const PROPOSE_LIMIT: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(super) struct Outcomes {
    next: u64,
    pub acknowledged: BTreeMap<u64, u64>,
    pub unknown: BTreeSet<u64>,
    pub refused: BTreeSet<u64>,
}

impl Outcomes {
    pub fn next(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub fn add(&mut self, command: u64, result: &Result<Applied<u64>, ProposeError>) {
        match result {
            Ok(applied) => drop(self.acknowledged.insert(command, applied.index)),
            Err(ProposeError::Unknown) => drop(self.unknown.insert(command)),
            Err(_) => drop(self.refused.insert(command)),
        }
    }
}

/// What all clients share.
pub(super) struct Clients {
    world: Arc<World>,
    /// The processes that run.
    pub processes: Mutex<BTreeMap<NodeId, Arc<Process>>>,
    outcomes: Mutex<Outcomes>,
    stop: AtomicBool,
}

impl Clients {
    pub fn new(world: Arc<World>) -> Arc<Self> {
        Arc::new(Self {
            world,
            processes: Mutex::default(),
            outcomes: Mutex::default(),
            stop: AtomicBool::new(false),
        })
    }

    pub fn process_of(&self, node: NodeId) -> Option<Arc<Process>> {
        self.processes.lock().get(&node).cloned()
    }

    pub fn outcomes(&self) -> MutexGuard<'_, Outcomes> {
        self.outcomes.lock()
    }

    /// It is `async` so that only programs which call it compile it: see `runner`.
    pub async fn start(self: &Arc<Self>) -> Vec<JoinHandleOf<C, ()>> {
        (0..CLIENTS).map(|_| C::spawn(self.clone().run())).collect()
    }

    pub async fn stop(&self, clients: Vec<JoinHandleOf<C, ()>>) {
        self.stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await.unwrap();
        }
    }

    /// Proposes commands one after the other, each at a random node. After a failure, uses the next node instead.
    async fn run(self: Arc<Self>) {
        let world = &self.world;
        let mut next = None;
        while !self.stop.load(Ordering::Relaxed) {
            C::sleep(world.millis(1..30)).await;
            let place = next.take().unwrap_or_else(|| world.number(0..3) as usize);
            let node = nodes()[place];
            let Some(process) = self.process_of(node) else {
                continue;
            };
            let command = self.outcomes().next();
            let result = process.propose(command, PROPOSE_LIMIT).await;
            let asked = process.endpoint;
            world.note(format_args!("{asked} answers {command}: {result:?}"));
            if let Ok(applied) = &result
                && applied.response != command
            {
                world.violation(format!("command {command} was answered as {applied:?}"));
            }
            self.outcomes().add(command, &result);
            next = result.is_err().then_some((place + 1) % 3);
        }
    }

    /// Checks that the applied commands agree with what the clients were told.
    pub fn check(&self, reference: &[(Place, u64, u64)]) {
        let outcomes = self.outcomes();
        let wrong = |what: String| self.world.violation(what);
        if !reference.is_sorted_by(|before, after| before.1 < after.1 || before.0.0 == after.0.0) {
            wrong("stamps do not rise along the log".to_owned());
        }
        let mut indexes = BTreeMap::new();
        for ((index, _), _, command) in reference {
            if *command == AFTER_ELECTION {
                continue;
            }
            if let Some(first) = indexes.insert(*command, *index) {
                wrong(format!("command {command} is at {first} and at {index}"));
            }
            let known =
                outcomes.acknowledged.contains_key(command) || outcomes.unknown.contains(command);
            if !known {
                wrong(format!(
                    "command {command} was applied, but nobody proposed it or it was refused"
                ));
            }
        }
        for (command, index) in &outcomes.acknowledged {
            if indexes.get(command) != Some(index) {
                wrong(format!(
                    "command {command} was acknowledged at {index}, and is at {:?}",
                    indexes.get(command)
                ));
            }
        }
    }
}

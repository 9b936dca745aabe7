//! One process of a simulated node. It starts the node as a user's program does.

use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver;
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::clocks::{RisingClock, WallClock};
use super::observed_machine::ObservedMachine;
use super::replica::Replica;
use super::world::World;
use crate::config::{Config, Start};
use crate::consensus::pending::Applied;
use crate::error::ProposeError;
use crate::node::Node;
use crate::testbed::clock::note;
use crate::testbed::hosts::{NODES, NodeHost, peer_address};
use crate::types::Member;

/// A node that has started, as other processes see it.
#[derive(Clone)]
pub(super) struct Process {
    world: Arc<World>,
    /// Weak, so that the node ends with its process.
    node: Weak<Node<ObservedMachine>>,
    runtime: Handle,
    pub sigterm: CancellationToken,
}

impl Process {
    /// Runs `work` in the node's process, with its clock and its sockets. `None` if the process ends first.
    pub async fn run<F: Future<Output: Send> + Send + 'static>(
        &self,
        work: impl FnOnce(Arc<Node<ObservedMachine>>) -> F + Send + 'static,
    ) -> Option<F::Output> {
        let node = self.node.upgrade()?;
        match self.runtime.spawn(async { work(node).await }).await {
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            result => result.ok(),
        }
    }

    pub fn node(&self) -> Option<Arc<Node<ObservedMachine>>> {
        self.node.upgrade()
    }

    /// Proposes the next command of a client that has seen the state of this node. A crash leaves the outcome unknown.
    pub async fn propose(
        &self,
        number: u64,
        limit: Duration,
    ) -> Result<Applied<u64>, ProposeError> {
        let world = self.world.clone();
        let proposed = self.run(async move |node| {
            let command = match node.read(|observed| observed.replica.next_command()) {
                Ok(command) if world.allows(command.version) => command.numbered(number),
                Ok(_) => return Err(ProposeError::NotProposed),
                Err(wrong) => world.fail(wrong).await,
            };
            node.propose(&command, after(limit)).await
        });
        proposed.await.unwrap_or(Err(ProposeError::Unknown))
    }
}

/// A deadline on the clock of the process that runs.
pub(super) fn after(limit: Duration) -> std::time::Instant {
    (Instant::now() + limit).into_std()
}

/// The `main` of a process. It gives its node to `started`.
pub(super) async fn serve(
    world: Arc<World>,
    host: Arc<NodeHost>,
    folder: PathBuf,
    replica: Box<dyn Replica>,
    started: impl FnOnce(Process),
) {
    let address = |node| peer_address(node).to_string();
    let name = format!("n{}", host.node);
    let member = Member::new(&name, address(host.node));
    let start = Start::InitialPeers(NODES.map(address).into());
    let mut config = Config::new(folder.join(&name), member, start);
    (config.snapshot_after_entries, config.keep_entries) = (100, 5);
    let observed = ObservedMachine::new(world.clone(), host.node, replica);
    let has_rising_stamps = world.state().has_rising_stamps;
    let opened = if has_rising_stamps {
        let clock = RisingClock::new(host.node, observed.applied_stamp.clone());
        Box::pin(host.open(config, observed, clock)).await
    } else {
        Box::pin(host.open(config, observed, WallClock { node: host.node })).await
    };
    let node = world.or_fail("starting a node", opened).await;
    started(Process {
        world: world.clone(),
        node: Arc::downgrade(&node),
        runtime: Handle::current(),
        sigterm: host.sigterm.clone(),
    });
    tokio::select! {
        biased;
        () = host.sigterm.cancelled() => world.or_fail("stopping a node", node.stop().await).await,
        failure = node.wait_for_failure() => {
            let is_expected = world.state().may_fail;
            if !is_expected {
                world.violation(format!("{name} fails: {failure}"));
            }
        }
        () = watch_role(&world, host.node, &node) => {}
    }
}

/// Writes changes of a node's role to the trace, and checks that each term has one leader. Never returns.
async fn watch_role(world: &World, at: usize, node: &Node<ObservedMachine>) {
    let (mut metrics, mut before) = (node.raft.metrics(), None);
    loop {
        let (term, role) = {
            let now = metrics.borrow_and_update();
            (now.current_term, now.state)
        };
        if before.replace((term, role)) != Some((term, role)) {
            note(format_args!("n{at} is {role:?} in term {term}"));
        }
        if role.is_leader() {
            world.record_leader(term, at);
        }
        if metrics.changed().await.is_err() {
            return std::future::pending().await;
        }
    }
}

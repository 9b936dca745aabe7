//! Begins an election as soon as the leader's process has ended or its machine is silent.
//!
//! A leader that sends no heartbeats may only be busy. So openraft delays the election until that leader must have
//! noticed that it has lost its followers. In two cases, this delay is useless. If the leader's process has ended, its
//! kernel refuses new connections. If its machine or network has failed, not even the kernel answers.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use raft_core_shared::host_names::HostNames;
use tokio::net::TcpStream;
use tokio::time::{sleep, sleep_until, timeout};

use super::membership_coordinator::MembershipCoordinator;
use crate::simulated_host;
use crate::types::NodeId;

/// How many times to try to connect. The kernel closes the sockets of an ended process one after the other, so the
/// first attempt may still succeed.
const ATTEMPTS: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(10);
/// The time between the elections of two followers. Without it, all would begin together and split the votes.
const ELECTION_STAGGER: Duration = Duration::from_millis(60);

impl MembershipCoordinator {
    /// Whenever the leader becomes silent, checks whether its process or machine is gone. Never returns.
    pub async fn watch_for_silence(self: Arc<Self>) {
        loop {
            let heard_at = *self.leader_heard_at.lock();
            if heard_at.elapsed() < self.max_silence {
                sleep_until(heard_at + self.max_silence).await;
                continue;
            }
            let leader = self.router.metrics.borrow_watched().current_leader;
            if let Some(leader) = leader.filter(|leader| *leader != self.identity.node) {
                self.replace_if_gone(leader).await;
            }
            // Check only once for each silence: wait until a leader sends something again.
            while *self.leader_heard_at.lock() == heard_at {
                sleep(self.max_silence).await;
            }
        }
    }

    /// Begins an election if `member` is the leader, and its process has ended or its machine is silent.
    pub(super) async fn replace_if_gone(&self, member: NodeId) {
        // A leader has several connections to each follower, and each may end in this call. One check is enough.
        let Ok(_probing) = self.probing_leader.try_lock() else {
            return;
        };
        let metrics = &self.router.metrics;
        let leads = || metrics.borrow_watched().current_leader == Some(member);
        let (vote, address, turn) = {
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let Some(leader) = membership.get_node(&member) else {
                return;
            };
            let mut others = membership.voter_ids().filter(|voter| *voter != member);
            let Some(turn) = others.position(|voter| voter == self.identity.node) else {
                return;
            };
            (metrics.vote, leader.peer_address.clone(), turn)
        };
        let heard_at = *self.leader_heard_at.lock();
        let is_gone = leads()
            && match probe(&self.dialer.names, &address, self.max_silence).await {
                Probe::Listener | Probe::Unknown => false,
                Probe::NoListener => true,
                // Perhaps only the probe was lost. Then the leader has sent something in the meantime.
                Probe::Silence => *self.leader_heard_at.lock() == heard_at,
            };
        if !is_gone {
            return;
        }
        tracing::info!(leader = %member, "the leader's process or machine is gone; this node no longer waits for it");
        // Tell openraft that the old leader has given up its leadership. Otherwise this node would reject candidates
        // for a while after the last heartbeat.
        let released = TransferLeaderRequest::new(vote, member, None);
        if self.raft.handle_transfer_leader(released).await.is_err() {
            return;
        }
        sleep(ELECTION_STAGGER * turn as u32 + ATTEMPT_PAUSE).await;
        if leads() {
            // Fails if raft has stopped.
            let _ = self.raft.trigger().elect(true).await;
        }
    }
}

/// The result of [`probe`]. If a host has several IP addresses, the result that is listed last here counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Probe {
    /// The machine answers that no process listens on the port.
    NoListener,
    /// The machine does not answer.
    Silence,
    /// This node cannot tell, for example because the host name does not resolve.
    Unknown,
    Listener,
}

/// Opens a connection, and closes it again.
async fn try_to_connect(address: SocketAddr) -> io::Result<()> {
    match simulated_host::current() {
        Some(host) => host.connect(&address.to_string()).await.map(drop),
        None => TcpStream::connect(address).await.map(drop),
    }
}

/// Checks whether a process listens at `address`. `limit` applies to resolving the name, and to each attempt to
/// connect.
async fn probe(names: &HostNames, address: &str, limit: Duration) -> Probe {
    let Ok(Ok(addresses)) = timeout(limit, names.resolve(address)).await else {
        return Probe::Unknown;
    };
    let mut found = Probe::Unknown;
    for _ in 0..ATTEMPTS {
        let connects = addresses.iter().copied().map(try_to_connect);
        let answers = join_all(connects.map(|connect| timeout(limit, connect)))
            .await
            .into_iter()
            .map(|answer| match answer {
                Ok(Ok(())) => Probe::Listener,
                Err(_) => Probe::Silence,
                Ok(Err(error)) => match error.kind() {
                    ErrorKind::ConnectionRefused => Probe::NoListener,
                    ErrorKind::HostUnreachable => Probe::Silence,
                    _ => Probe::Unknown,
                },
            });
        found = answers.max().unwrap_or(Probe::Unknown);
        if found != Probe::Listener {
            break;
        }
        sleep(ATTEMPT_PAUSE).await;
    }
    found
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn probe_distinguishes_listener_refusal_and_silence() {
        // Only silence needs the limit to pass.
        let (long, limit) = (Duration::from_secs(60), Duration::from_millis(500));
        let names = HostNames::with_resolver(|_| Err(ErrorKind::NotFound.into()));
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let text = address.to_string();
        assert_eq!(probe(&names, &text, long).await, Probe::NoListener);

        // This listener never accepts, so its queue fills up. Then the kernel does not answer.
        let _busy = socket.listen(16).unwrap();
        assert_eq!(probe(&names, &text, long).await, Probe::Listener);
        let mut waiting = Vec::new();
        while let Ok(connected) = timeout(limit, TcpStream::connect(address)).await {
            waiting.push(connected.unwrap());
        }
        assert_eq!(probe(&names, &text, limit).await, Probe::Silence);

        assert_eq!(
            probe(&names, "nobody.invalid:1", limit).await,
            Probe::Unknown
        );
    }
}

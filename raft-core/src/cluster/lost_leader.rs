//! Begins an election as soon as the leader's process has ended or its machine is silent.
//!
//! A leader that merely misses heartbeats may be busy, so openraft waits until it must have noticed that it lost its
//! followers. But if its process ends, the kernel closes its connections and refuses new ones, and if its machine or
//! network fails, not even the kernel answers. Then there is nothing to wait for.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{sleep, sleep_until, timeout};

use super::membership_coordinator::MembershipCoordinator;
use crate::types::NodeId;

/// How often to look for a listener. The kernel closes the connections of a process one after the other, so the first
/// attempt may still succeed.
const ATTEMPTS: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(10);
/// All followers notice at about the same time. They take turns, so that they do not split the votes.
const ELECTION_STAGGER: Duration = Duration::from_millis(60);

impl MembershipCoordinator {
    /// Whenever the leader falls silent, checks whether its process or machine is gone. Never
    /// returns.
    pub async fn watch_for_silence(self: Arc<Self>) {
        loop {
            let heard_at = *self.leader_heard_at.lock();
            if heard_at.elapsed() < self.patience {
                sleep_until(heard_at + self.patience).await;
                continue;
            }
            let leader = self.router.metrics.borrow_watched().current_leader;
            if let Some(leader) = leader.filter(|leader| *leader != self.identity.node) {
                self.replace_if_gone(leader).await;
            }
            // Looks only once for each silence: waits until a leader is heard again.
            while *self.leader_heard_at.lock() == heard_at {
                sleep(self.patience).await;
            }
        }
    }

    /// If `member` leads, and its process has ended or its machine is silent, begins an election.
    pub(super) async fn replace_if_gone(&self, member: NodeId) {
        // One search at a time is enough, although a leader has several connections to each follower.
        let Ok(_looking) = self.looking_for_leader.try_lock() else {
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
            && match look_for(&address, self.patience).await {
                Found::Listener | Found::Unknown => false,
                Found::NoListener => true,
                // If only the question was lost, the leader is alive, and this node has heard it since.
                Found::Silence => *self.leader_heard_at.lock() == heard_at,
            };
        if !is_gone {
            return;
        }
        tracing::info!(leader = %member, "the leader's process or machine is gone; this node no longer waits for it");
        // Releases this node from the old leader. Otherwise, it would reject candidates for a while after the last
        // heartbeat.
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

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Found {
    /// The machine answers that no process listens there.
    NoListener,
    /// The machine does not answer.
    Silence,
    /// This node cannot tell, for example without its name service.
    Unknown,
    Listener,
}

/// Looks whether a process listens at `address`. Takes up to `patience` for the name, and again for the answer.
async fn look_for(address: &str, patience: Duration) -> Found {
    let Ok(Ok(addresses)) = timeout(patience, lookup_host(address)).await else {
        return Found::Unknown;
    };
    let addresses: Vec<_> = addresses.collect();
    let mut found = Found::Unknown;
    for _ in 0..ATTEMPTS {
        let connects = addresses.iter().map(TcpStream::connect);
        let answers = join_all(connects.map(|connect| timeout(patience, connect))).await;
        let answers = answers.into_iter().map(|answer| match answer {
            Ok(Ok(_)) => Found::Listener,
            Err(_) => Found::Silence,
            Ok(Err(error)) => match error.kind() {
                ErrorKind::ConnectionRefused => Found::NoListener,
                ErrorKind::HostUnreachable => Found::Silence,
                _ => Found::Unknown,
            },
        });
        found = answers.max().unwrap_or(Found::Unknown);
        if found != Found::Listener {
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
    async fn look_for_distinguishes_listener_refusal_and_silence() {
        let patience = Duration::from_millis(500);
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let text = address.to_string();
        assert_eq!(look_for(&text, patience).await, Found::NoListener);

        // It never accepts, so its queue fills up. Then the kernel does not answer.
        let _busy = socket.listen(16).unwrap();
        assert_eq!(look_for(&text, patience).await, Found::Listener);
        let mut waiting = Vec::new();
        while let Ok(connected) = timeout(patience, TcpStream::connect(address)).await {
            waiting.push(connected.unwrap());
        }
        assert_eq!(look_for(&text, patience).await, Found::Silence);

        assert_eq!(look_for("nobody.invalid:1", patience).await, Found::Unknown);
    }
}

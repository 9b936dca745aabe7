//! Keeps a spare connection open to each other member: see [`spare_connections`](super::spare_connections). The
//! connections are replaced regularly, which shows to which members this node can connect. Changes of this are logged.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use tokio::io::AsyncBufReadExt;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::channel::Stream;
use super::connection::Dialer;
use super::server::{Acceptor, Caller, Handshaker};
use super::spare_connections::REPLACE_INTERVAL;
use crate::types::{Member, NodeId};

/// The time until the next attempt if a connection could not be opened, or ended.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Faults that end within this time are not logged. The restart of a node takes less time.
const LOG_AFTER: Duration = Duration::from_secs(2);
/// How often this node looks for new members.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(1);
/// How many members can wait to be served after they have begun to use a spare connection.
const USERS_QUEUE: usize = 16;

#[derive(Clone)]
pub(crate) struct SpareKeeper {
    dialer: Dialer,
    handshaker: Handshaker,
    users: mpsc::Sender<Caller>,
}

impl SpareKeeper {
    /// Creates the keeper, and a channel that delivers each member that begins to use a spare connection.
    pub fn new(acceptor: &Acceptor, dialer: Dialer) -> (Self, mpsc::Receiver<Caller>) {
        let (users, receiver) = mpsc::channel(USERS_QUEUE);
        let keeper = Self {
            handshaker: acceptor.handshaker(&dialer),
            dialer,
            users,
        };
        (keeper, receiver)
    }

    pub async fn run(self) {
        let mut keepers = JoinSet::new();
        let mut members = BTreeSet::new();
        loop {
            for member in self.dialer.addresses.members() {
                if member != self.dialer.me && members.insert(member) {
                    keepers.spawn(self.clone().keep_connection(member));
                }
            }
            sleep(MEMBERS_INTERVAL).await;
            while let Some(Ok(removed)) = keepers.try_join_next() {
                members.remove(&removed);
            }
        }
    }

    /// Keeps a spare connection open to `to`. Returns `to` when that node or this node is no longer a member.
    async fn keep_connection(self, to: NodeId) -> NodeId {
        let mut reach = LoggedReach::default();
        let mut spare = None;
        while let (Some(me), Some(member)) = (
            self.dialer.addresses.member(self.dialer.me),
            self.dialer.addresses.member(to),
        ) {
            let address = &member.peer_address;
            let opened = self.dialer.open_spare(address, to).await;
            let found = if opened.is_ok() {
                Reach::Connects
            } else if self.dialer.try_spare(address, to).await.is_ok() {
                Reach::OneWay
            } else {
                Reach::None
            };
            reach.log_change(found, opened.as_ref().err(), &me, &member);
            let has_lasted = reach.logged != Reach::Connects;
            self.dialer
                .spares
                .set_error(to, opened.as_ref().err().filter(|_| has_lasted));
            let pause = if opened.is_ok() {
                REPLACE_INTERVAL
            } else {
                RETRY_PAUSE
            };
            // If no new connection could be opened, keep the old connection, which may still work.
            spare = opened.ok().or(spare);
            match timeout(pause, wait_until_used(&mut spare)).await {
                // The connection was not used. The next round replaces it.
                Err(_) => {}
                Ok(true) => {
                    if let Some(used) = spare.take() {
                        tokio::spawn(self.clone().accept_requests(used, to));
                    }
                }
                Ok(false) => {
                    spare = None;
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
        self.dialer.spares.forget_member(to);
        to
    }

    /// Does the handshake on a spare connection that `member` has begun to use, and passes it to `serve_peers`.
    async fn accept_requests(self, stream: Stream, member: NodeId) {
        match self.handshaker.handshake_on_spare(stream).await {
            // Sending fails only if this node has stopped.
            Ok(caller) if caller.from == member => drop(self.users.send(caller).await),
            Ok(caller) => {
                tracing::warn!(%member, "the user of a spare connection identified itself as {}", caller.from)
            }
            Err(error) => tracing::debug!(%member, %error, "a spare connection closed"),
        }
    }
}

/// Waits until the peer sends something. Returns `false` if the connection ends instead.
async fn wait_until_used(spare: &mut Option<Stream>) -> bool {
    match spare {
        Some(stream) => {
            let received = stream.read.fill_buf().await;
            received.is_ok_and(|bytes| !bytes.is_empty())
        }
        None => std::future::pending().await,
    }
}

/// Which of two members can open connections to the other.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Reach {
    /// This node can open connections to the other member.
    #[default]
    Connects,
    /// Only the other member can open connections.
    OneWay,
    None,
}

/// What was logged about connections to one member.
#[derive(Default)]
struct LoggedReach {
    logged: Reach,
    /// What the last attempts have shown, and since when.
    found: Option<(Reach, Instant)>,
}

impl LoggedReach {
    /// Logs a failure after it has lasted for [`LOG_AFTER`], and a recovery at once.
    fn log_change(
        &mut self,
        reach: Reach,
        error: Option<&io::Error>,
        me: &Member,
        member: &Member,
    ) {
        let found = self.found.filter(|(found, _)| *found == reach);
        let (_, since) = *self.found.insert(found.unwrap_or((reach, Instant::now())));
        let has_lasted = reach == Reach::Connects || since.elapsed() >= LOG_AFTER;
        if reach == self.logged || !has_lasted {
            return;
        }
        self.logged = reach;
        let (me, to, address) = (&me.name, &member.name, &member.peer_address);
        match reach {
            Reach::Connects => {
                tracing::info!("{me} can open connections to {to} ({address}) again");
            }
            Reach::OneWay => {
                // A port that is blocked gives no explanation. A peer that rejects a certificate does.
                let why = error.and_then(io::Error::get_ref).map_or_else(
                    || ". If this lasts, a firewall may block this port".to_owned(),
                    |why| format!(": {why}"),
                );
                tracing::warn!(
                    "{me} cannot open connections to {to} ({address}), though {to} reaches {me}{why}"
                );
            }
            Reach::None => {
                let why = error.map(ToString::to_string).unwrap_or_default();
                tracing::warn!("{me} cannot reach {to} ({address}): {why}");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn log_change_logs_only_failures_that_last() {
        let mut reach = LoggedReach::default();
        let [a, b] = ["a", "b"].map(|name| Member::new(name, "host:1"));
        for (found, waited, expected) in [
            (Reach::OneWay, LOG_AFTER, Reach::Connects),
            (Reach::OneWay, LOG_AFTER, Reach::OneWay),
            // A change from one failure to another must also last before it is logged.
            (Reach::None, LOG_AFTER / 2, Reach::OneWay),
            (Reach::None, LOG_AFTER / 2, Reach::OneWay),
            (Reach::None, LOG_AFTER, Reach::None),
            (Reach::Connects, LOG_AFTER, Reach::Connects),
        ] {
            reach.log_change(found, None, &a, &b);
            assert_eq!(reach.logged, expected);
            advance(waited).await;
        }
    }
}

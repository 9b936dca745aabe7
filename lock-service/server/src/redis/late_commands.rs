//! Keeps a command whose client has given up from ending or shortening a later hold.
//!
//! A Redis command has no id, and names no particular grant. If it waits on a paused node, its client closes the
//! connection, repeats the command elsewhere, and acquires or extends the lock again. The old command must not run
//! then. So a connection may end or shorten only a hold that this node has read *while the client was still there*.
//! The proposal names this hold by its fencing token and deadline, and the lock table refuses it after any later change.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use lock_model::{LockChange, LockName, NEVER_MS, SeenHolder};

use crate::connections::tcp_state::ConnectionState;
use crate::service::SeenLock;

/// Programs such as `nc -N` connect, send, close their sending side, and then read the reply. A node cannot tell this
/// from a client that has given up. It assumes that no client gives up this soon after it has connected.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(100);
/// How many of its own holds a connection remembers.
const MAX_OWN_HOLDS: usize = 32;

pub const ERROR: &str = "the connection was closed before the command ran, so it was not applied: it could have \
                         ended a later hold. Keep the connection open until the reply arrives";

/// Decides for one connection.
#[derive(Clone)]
pub struct LateCommands {
    connection: Arc<dyn ConnectionState>,
    /// The holds that this connection has acquired or extended, oldest first. While they are unchanged, the client may
    /// release them and close the connection without waiting for the reply.
    own_holds: VecDeque<(LockName, SeenHolder)>,
}

impl LateCommands {
    pub fn new(connection: Arc<dyn ConnectionState>) -> Self {
        Self {
            connection,
            own_holds: VecDeque::new(),
        }
    }

    /// Whether `changes` must not be proposed. Call this after the locks in `seen` were read.
    pub fn is_too_late(&self, seen: &[SeenLock], changes: &[Option<LockChange>]) -> bool {
        seen.iter()
            .zip(changes)
            .any(|(lock, change)| self.is_risky(lock, change.as_ref()))
            && !self.is_client_there()
    }

    /// Remembers the holders of locks that this connection has just changed. Call this after the locks were read.
    pub fn remember(&mut self, changed: Vec<SeenLock>) {
        if !self.is_client_there() {
            return;
        }
        for SeenLock { lock, holder, .. } in changed {
            self.own_holds.retain(|(other, _)| *other != lock);
            self.own_holds
                .extend(holder.map(|holder| (lock, holder.seen)));
            if self.own_holds.len() > MAX_OWN_HOLDS {
                self.own_holds.pop_front();
            }
        }
    }

    /// Whether the change can end or shorten a hold that this connection has not left as it is now.
    fn is_risky(&self, lock: &SeenLock, change: Option<&LockChange>) -> bool {
        let Some(holder) = &lock.holder else {
            return false;
        };
        let shortens = match change {
            None | Some(LockChange::Grant { .. }) => false,
            Some(LockChange::Release) => true,
            Some(LockChange::SetTtl { ttl_ms }) => ttl_ms.unwrap_or(NEVER_MS) < holder.remaining_ms,
        };
        let is_it =
            |(name, seen): &(LockName, SeenHolder)| *name == lock.lock && *seen == holder.seen;
        shortens && !self.own_holds.iter().any(is_it)
    }

    fn is_client_there(&self) -> bool {
        self.connection.is_open() || self.connection.age() < HALF_CLOSE_TIME
    }
}

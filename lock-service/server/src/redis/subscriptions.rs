//! Implements SUBSCRIBE and PSUBSCRIBE, which tell waiting Redis clients that a lock is free.
//!
//! In Redis, the script that releases a lock publishes the lock's name on a channel. Here PUBLISH sends nothing.
//! Instead, every node learns from the lock table that a lock has become free, even if its holder has died. A
//! subscriber gets the names of all such locks on each of its channels. With the pattern `free:*`, the message about
//! the lock `job` comes from the channel `free:job`. As in Redis, channels belong to no database.

use lock_api::{EventType, LockEvent, LockName, ResponseBody};
use lock_model::LockTable;

use super::protocol::Reply;
use crate::events::{Filter, Update, Watch};
use crate::service::Service;

/// The limit for one client. A client rarely has more than one channel.
const MAX_CHANNELS: usize = 100;

#[derive(Default)]
pub struct Subscriptions {
    channels: Vec<Channel>,
    /// The stream of lock events; `None` while the client has no channels.
    watch: Option<Watch>,
}

#[derive(PartialEq)]
struct Channel {
    name: Vec<u8>,
    is_pattern: bool,
}

impl Subscriptions {
    pub fn is_active(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Runs SUBSCRIBE, UNSUBSCRIBE, PSUBSCRIBE or PUNSUBSCRIBE. `command` is in capital letters.
    pub fn change(&mut self, command: &str, names: &[Vec<u8>], service: &Service) -> Reply {
        let is_pattern = command.starts_with('P');
        if is_pattern && names.iter().any(|name| !is_supported_pattern(name)) {
            return Reply::error("this port supports only patterns with one `*`, at their end");
        }
        let ends = command.ends_with("UNSUBSCRIBE");
        let names: Vec<Vec<u8>> = if ends && names.is_empty() {
            self.channels
                .iter()
                .filter(|channel| channel.is_pattern == is_pattern)
                .map(|channel| channel.name.clone())
                .collect()
        } else {
            names.to_vec()
        };
        let confirm = |name: Reply, count: usize| {
            let count = i64::try_from(count).unwrap_or(i64::MAX);
            Reply::Push(vec![
                Reply::text(command.to_lowercase()),
                name,
                Reply::Integer(count),
            ])
        };
        if names.is_empty() {
            return confirm(Reply::Nil, self.channels.len());
        }
        let mut confirmed = Vec::new();
        for name in names {
            let channel = Channel {
                name: name.clone(),
                is_pattern,
            };
            self.channels.retain(|known| *known != channel);
            if !ends {
                if self.channels.len() == MAX_CHANNELS {
                    return Reply::error(format!("more than {MAX_CHANNELS} channels"));
                }
                self.channels.push(channel);
            }
            confirmed.push(confirm(Reply::Bulk(name), self.channels.len()));
        }
        if !self.is_active() {
            self.watch = None;
        } else if self.watch.is_none() {
            self.watch = Some(watch(service));
        }
        Reply::Batch(confirmed)
    }

    /// Waits for the next locks that become free. Waits forever if the client has no channels.
    ///
    /// Cancellation safe.
    pub async fn next(&mut self, service: &Service) -> Option<Vec<LockName>> {
        loop {
            let Some(events) = &mut self.watch else {
                return std::future::pending().await;
            };
            match events.next().await? {
                Update::Events(text) => return Some(freed_locks(&text)),
                Update::Heartbeat(_) => {}
                // Messages can be lost, as in Redis.
                Update::PositionGone { .. } => self.watch = Some(watch(service)),
            }
        }
    }

    /// Returns one message for each channel, which says that the lock with the key `lock` is free.
    pub fn messages(&self, lock: &str) -> impl Iterator<Item = Reply> {
        self.channels.iter().map(move |channel| {
            let name = Reply::Bulk(channel.name.clone());
            Reply::Push(if channel.is_pattern {
                let prefix = channel.name.strip_suffix(b"*").unwrap_or(&channel.name);
                let full = [prefix, lock.as_bytes()].concat();
                vec![
                    Reply::text("pmessage"),
                    name,
                    Reply::Bulk(full),
                    Reply::text(lock),
                ]
            } else {
                vec![Reply::text("message"), name, Reply::text(lock)]
            })
        })
    }
}

fn is_supported_pattern(pattern: &[u8]) -> bool {
    let special = pattern.iter().position(|byte| b"*?[\\".contains(byte));
    special.is_some_and(|at| at + 1 == pattern.len() && pattern.ends_with(b"*"))
}

/// Watches all locks from now on.
fn watch(service: &Service) -> Watch {
    let now = service.read(LockTable::last_position);
    service.watch(Filter::Prefix(String::new()), now)
}

/// Parses server-sent events, and returns the locks that a holder has released or lost.
fn freed_locks(events: &[u8]) -> Vec<LockName> {
    let text = std::str::from_utf8(events).unwrap_or_default();
    let events = text
        .lines()
        .filter_map(|line| line.strip_prefix("data: "))
        .filter_map(|body| LockEvent::decode(body.as_bytes()).ok());
    let ends = [EventType::Released, EventType::Expired, EventType::Forced];
    let ended = events.filter(|event| ends.contains(&event.event_type));
    ended.map(|event| event.lock).collect()
}

//! Implements SUBSCRIBE and PSUBSCRIBE, which tell waiting Redis clients that a lock is free.
//!
//! In Redis, the script that releases a lock publishes the lock's key on a channel. Here that PUBLISH sends nothing.
//! Instead, every node learns from the lock table that a lock has become free, even if its holder has died. It sends the
//! key only where lock libraries listen, because other subscribers would take it for one of their own messages: after
//! each message on its channel, StackExchange.Redis reads the server's configuration. As in Redis, channels belong to no
//! database.

use lock_api::{EventType, LockEvent, LockName, ResponseBody};
use lock_model::LockTable;

use super::command_error::CommandError;
use super::protocol::Reply;
use crate::events::{Filter, Update, Watch};
use crate::service::Service;

/// The limit for one client. A client rarely has more than one channel.
const MAX_CHANNELS: usize = 100;
/// The pattern for all locks.
const ALL_LOCKS: &[u8] = b"free:*";
/// Spring's `RedisLockRegistry` has the keys `REGISTRY:NAME`. Its waiters listen on `REGISTRY-channel:*`, or in older
/// versions on `REGISTRY-channel`.
const SPRING_PATTERN_END: &[u8] = b"-channel:*";
const SPRING_CHANNEL_END: &[u8] = b"-channel";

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

impl Channel {
    /// Whether the subscriber waits for the lock with this key.
    fn announces(&self, key: &[u8]) -> bool {
        let is_in_registry = |end| {
            let name = self
                .name
                .strip_suffix(end)
                .and_then(|registry| key.strip_prefix(registry));
            name.is_some_and(|name| name.starts_with(b":"))
        };
        if self.is_pattern {
            return self.name == ALL_LOCKS || is_in_registry(SPRING_PATTERN_END);
        }
        // A channel for one lock is named `KEY` or `PREFIX:KEY`.
        matches!(self.name.strip_suffix(key), Some([] | [.., b':']))
            || is_in_registry(SPRING_CHANNEL_END)
    }
}

impl Subscriptions {
    pub fn is_active(&self) -> bool {
        !self.channels.is_empty()
    }

    /// Runs SUBSCRIBE, UNSUBSCRIBE, PSUBSCRIBE or PUNSUBSCRIBE. `command` is in capital letters.
    pub fn change(&mut self, command: &str, names: &[Vec<u8>], service: &Service) -> Reply {
        let is_pattern = command.starts_with('P');
        if command == "PSUBSCRIBE" && names.iter().any(|name| !is_supported_pattern(name)) {
            return CommandError::UnknownPattern.into();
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

    /// Returns the messages that say that the lock with the key `lock` is free.
    pub fn messages(&self, lock: &str) -> impl Iterator<Item = Reply> {
        let channels = self.channels.iter();
        let channels = channels.filter(|channel| channel.announces(lock.as_bytes()));
        channels.map(move |channel| {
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
    pattern == ALL_LOCKS || pattern.ends_with(SPRING_PATTERN_END)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn freed_lock_is_announced_only_to_those_who_wait_for_it() {
        for (name, expected) in [
            ("free:*", true),
            ("locks-channel:*", true),
            ("locks-channel", true),
            ("locks:job", true),
            ("released:locks:job", true),
            ("lock-channel:*", false),
            ("other-channel", false),
            ("unlocks:job", false),
            ("locks", false),
            ("__Booksleeve_MasterChanged", false),
        ] {
            let channel = Channel {
                name: name.into(),
                is_pattern: name.ends_with('*'),
            };
            assert_eq!(channel.announces(b"locks:job"), expected, "{name}");
        }
    }
}

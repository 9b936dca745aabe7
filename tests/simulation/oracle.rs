//! Checks a run by what its clients were told. It knows neither the log nor the lock model, so a wrong command of a
//! node cannot make a wrong result look right.
//!
//! - Until a holder's local deadline, nobody else gets its lock, and the holder is not told that the lock is lost. Only
//!   its own release and an administrator change this.
//! - Fencing tokens rise from holder to holder.
//! - A waiter whose connection and node are healthy is not overtaken.
//! - A linearizable read sees all that any client was told before the read began.
//! - A lock that its client has released stays released, and an acknowledged value stays until the next one.
//! - A run has no attempt after its success, and is done only after a success.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_core::testbed::clock::now;
use serde_json::Value;

use super::queue_order::{Position, QueueOrder, Request};
use super::runs::{self, Fact};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Exclusive,
    Shared,
    Permits { permits: u64, limit: u64 },
}

impl Mode {
    /// The mode in the body of an acquire.
    pub fn of(body: &Value) -> Self {
        match body["mode"].as_str() {
            Some("shared") => Self::Shared,
            Some("permits") => Self::Permits {
                permits: body["permits"].as_u64().unwrap_or(1),
                limit: body["limit"].as_u64().unwrap(),
            },
            _ => Self::Exclusive,
        }
    }

    fn permits(self) -> u64 {
        match self {
            Self::Permits { permits, .. } => permits,
            Self::Exclusive | Self::Shared => 0,
        }
    }
}

/// A lock that a client may use.
#[derive(Clone, Debug)]
pub struct Hold {
    pub lock: &'static str,
    pub mode: Mode,
    /// The fencing token and the lease id. Clients of Redis know neither.
    pub grant: Option<(u64, String)>,
    /// The local deadline.
    pub until: Duration,
}

/// All that clients had been told at some moment.
#[derive(Clone, Debug, Default)]
pub struct Knowledge {
    position: Position,
    /// The largest fencing token of each lock.
    tokens: BTreeMap<&'static str, u64>,
}

impl Knowledge {
    pub fn newest_token(&self, lock: &str) -> Option<u64> {
        self.tokens.get(lock).copied()
    }
}

#[derive(Default)]
pub struct Oracle {
    /// The first broken promise.
    pub violation: Option<String>,
    /// The hold of each client that has one, and whether an administrator has tried to end it.
    holds: BTreeMap<usize, (Hold, bool)>,
    /// The fencing token of each lock's last holder, and whether it was shared.
    last_holders: BTreeMap<&'static str, (u64, bool)>,
    pub queue_order: QueueOrder,
    knowledge: Knowledge,
    runs: BTreeMap<u64, BTreeSet<Fact>>,
    /// When each client last got a lock, each lock last got a holder, and each node last answered a read.
    last_successes: BTreeMap<String, Duration>,
    pub hold_count: u64,
}

impl Oracle {
    pub fn fail(&mut self, why: String) {
        self.violation.get_or_insert(why);
    }

    /// Call this when a client may begin to use a lock.
    pub fn begin_hold(&mut self, client: usize, hold: Hold) {
        let others: Vec<(&usize, &Hold)> = self
            .holds
            .iter()
            .map(|(other, (held, _))| (other, held))
            .filter(|(_, held)| held.lock == hold.lock && held.until > now())
            .collect();
        let mut modes = others.iter().map(|(_, held)| held.mode);
        let has_room = match hold.mode {
            Mode::Exclusive => others.is_empty(),
            Mode::Shared => modes.all(|mode| mode == Mode::Shared),
            Mode::Permits { permits, limit } => {
                permits + modes.map(Mode::permits).sum::<u64>() <= limit
            }
        };
        if !has_room {
            let why = format!("two holders: c{client} gets {hold:?} beside {others:?}");
            self.fail(why);
        }
        // Holders of permits can learn of their grants in any order.
        let is_shared = hold.mode == Mode::Shared;
        if let (Some((token, _)), 0) = (&hold.grant, hold.mode.permits())
            && let Some((last, was_shared)) =
                self.last_holders.insert(hold.lock, (*token, is_shared))
            && (*token < last || (*token == last && !(was_shared && is_shared)))
        {
            self.fail(format!(
                "fencing token does not rise: c{client} gets {hold:?} after {last}"
            ));
        }
        self.record_success(format!("c{client}"));
        self.record_success(format!("lock {}", hold.lock));
        self.holds.insert(client, (hold, false));
        self.hold_count += 1;
    }

    pub fn has_hold(&self, client: usize) -> bool {
        self.holds.contains_key(&client)
    }

    /// Moves a local deadline. The old deadline must not have passed.
    pub fn extend_hold(&mut self, client: usize, until: Duration) {
        if let Some((hold, _)) = self.holds.get_mut(&client) {
            hold.until = until;
        }
    }

    /// Call this before the client sends a release, or after its deadline.
    pub fn end_hold(&mut self, client: usize) {
        self.holds.remove(&client);
    }

    /// Call this when a node says that the client no longer has its lock.
    pub fn lose_hold(&mut self, client: usize) {
        if let Some((hold, false)) = self.holds.get(&client)
            && hold.until > now()
        {
            self.fail(format!(
                "hold ends early: c{client} is told that it has lost {hold:?}"
            ));
        }
    }

    /// The fencing token and the lease id of each hold that an administrator can name, with its lock.
    pub fn named_holds(&self) -> Vec<(&'static str, u64, String)> {
        let holds = self.holds.values().map(|(hold, _)| hold.clone());
        holds
            .filter(|hold| hold.mode != Mode::Shared)
            .filter_map(|hold| hold.grant.map(|(token, lease)| (hold.lock, token, lease)))
            .collect()
    }

    /// Call this before an administrator ends a lease. Unless `is_now`, its locks must stay blocked until the deadline.
    pub fn force_release(&mut self, lease: &str, is_now: bool) {
        self.holds.retain(|_, (hold, is_forced)| {
            let is_ended = hold.grant.as_ref().is_some_and(|grant| grant.1 == lease);
            *is_forced |= is_ended;
            !(is_ended && is_now)
        });
    }

    /// Call this when a node shows a client as holder of a lock, although the client has released all that it asked for.
    pub fn find_released_lock(&mut self, client: usize, shown: &dyn std::fmt::Display) {
        self.fail(format!(
            "released lock is taken: c{client} still has {shown}"
        ));
    }

    /// Checks a linearizable read of something that only one client changes, and is not changing now.
    pub fn check_value(&mut self, what: &str, acknowledged: &Value, read: &Value) {
        if read != acknowledged {
            self.fail(format!(
                "value is lost: {what} is {read} after {acknowledged}"
            ));
        }
    }

    pub fn record_run(&mut self, run: u64, fact: Fact) {
        let facts = self.runs.entry(run).or_default();
        facts.insert(fact);
        if let Some(promise) = runs::broken_promise(facts) {
            let why = format!("{promise}: run {run} has {facts:?}");
            self.fail(why);
        }
    }

    pub fn record_success(&mut self, of: String) {
        self.last_successes.insert(of, now());
    }

    pub fn has_succeeded_since(&self, who: &str, since: Duration) -> bool {
        self.last_successes.get(who) >= Some(&since)
    }

    /// Records a grant, even if it came too late to be used, or the timeout of a wait.
    pub fn record_answer(&mut self, request: Request) {
        if let Some((token, _)) = request.grant {
            let newest = self.knowledge.tokens.entry(request.lock).or_default();
            *newest = token.max(*newest);
        }
        if let Err(how) = self.queue_order.add(request) {
            self.fail(format!("waiter is overtaken: {how:#}"));
        }
    }

    /// Records the position in any answer of a node.
    pub fn record_position(&mut self, position: Position) {
        self.knowledge.position = self.knowledge.position.max(position);
    }

    pub fn knowledge(&self) -> Knowledge {
        self.knowledge.clone()
    }

    /// Checks the answer to a linearizable read of a fencing token that a client had got. `before` is what was known
    /// when the read began.
    pub fn check_fence(
        &mut self,
        before: &Knowledge,
        lock: &str,
        token: u64,
        verdict: &str,
        position: Position,
    ) {
        let is_superseded = before.newest_token(lock) > Some(token);
        let is_held = self.holds.values().any(|(hold, is_forced)| {
            !is_forced
                && hold.until > now()
                && hold.grant.as_ref().is_some_and(|grant| grant.0 == token)
        });
        let promise = match verdict {
            _ if position < before.position => "stale read",
            "current" if !is_superseded => return,
            "superseded" if is_superseded || !is_held => return,
            "superseded" => "hold ends early",
            _ => "stale read",
        };
        self.fail(format!(
            "{promise}: {token} of {lock} is {verdict} at {position:?}, after {before:?}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft_core::testbed::clock::advance_clock;

    const SECOND: Duration = Duration::from_secs(1);

    fn hold(token: u64, mode: Mode) -> Hold {
        Hold {
            lock: "a",
            mode,
            grant: Some((token, String::new())),
            until: now() + SECOND,
        }
    }

    /// Returns the promise that is broken if `steps` follow an exclusive hold of client 0, with fencing token 5.
    fn broken_promise(steps: impl FnOnce(&mut Oracle) + Send + 'static) -> Option<String> {
        let run = move || {
            let mut oracle = Oracle::default();
            oracle.knowledge.tokens.insert("a", 5);
            oracle.begin_hold(0, hold(5, Mode::Exclusive));
            steps(&mut oracle);
            Some(oracle.violation?.split(':').next()?.to_owned())
        };
        std::thread::spawn(run).join().unwrap()
    }

    #[test]
    fn begin_hold_waits_for_deadline_release_or_force() {
        let after = |step: fn(&mut Oracle)| {
            broken_promise(move |oracle| {
                step(oracle);
                oracle.begin_hold(1, hold(6, Mode::Shared));
            })
        };
        assert_eq!(after(|_| {}).unwrap(), "two holders");
        assert_eq!(
            after(|oracle| oracle.force_release("", false)).unwrap(),
            "two holders"
        );
        assert_eq!(after(|oracle| oracle.force_release("", true)), None);
        assert_eq!(after(|oracle| oracle.end_hold(0)), None);
        assert_eq!(after(|_| advance_clock(SECOND)), None);
    }

    #[test]
    fn begin_hold_counts_permits() {
        let beside_two = |permits| {
            broken_promise(move |oracle| {
                oracle.end_hold(0);
                oracle.begin_hold(
                    1,
                    hold(
                        7,
                        Mode::Permits {
                            permits: 2,
                            limit: 3,
                        },
                    ),
                );
                oracle.begin_hold(2, hold(6, Mode::Permits { permits, limit: 3 }));
            })
        };
        assert_eq!(beside_two(1), None);
        assert_eq!(beside_two(2).unwrap(), "two holders");
    }

    #[test]
    fn begin_hold_needs_a_larger_fencing_token() {
        let same_token = broken_promise(|oracle| {
            oracle.end_hold(0);
            oracle.begin_hold(1, hold(5, Mode::Shared));
        });
        assert_eq!(same_token.unwrap(), "fencing token does not rise");
    }

    #[test]
    fn lose_hold_is_wrong_only_before_the_deadline() {
        assert_eq!(
            broken_promise(|oracle| oracle.lose_hold(0)).unwrap(),
            "hold ends early"
        );
        let late = broken_promise(|oracle| {
            advance_clock(SECOND);
            oracle.lose_hold(0);
        });
        assert_eq!(late, None);
    }

    #[test]
    fn check_fence_compares_with_what_clients_knew() {
        let is_wrong = |token, verdict, index| {
            broken_promise(move |oracle| {
                oracle.record_position((7, 0));
                oracle.check_fence(&oracle.knowledge(), "a", token, verdict, (index, 0));
            })
            .is_some()
        };
        assert!(!is_wrong(5, "current", 7) && !is_wrong(4, "superseded", 7));
        assert!(is_wrong(5, "current", 6), "an old position");
        assert!(
            is_wrong(4, "current", 7) && is_wrong(5, "superseded", 7) && is_wrong(5, "unknown", 7)
        );
    }
}

//! A client of the Redis port. It extends and releases with scripts that compare the value. After a timeout, it closes
//! its connection and goes on at the next node.
//!
//! The client keeps its value from hold to hold, so a late command of an earlier hold would match. Like most Redis
//! clients, it does not reset connections. So while an old command can still run, it takes a new value, as
//! `docs/reference/redis.md` advises. Without a TTL it waits instead, because nobody would release the old value.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use raft_core::testbed::clock::{note, now};
use raft_core::testbed::network::SocketState;
use raft_core::testbed::random::{self, chance};
use test_support::new_secret;
use tokio::time::{sleep, timeout};

use super::habits::Habits;
use super::http::{ANSWER_TIMEOUT, may_run_late, until_none_may_run_late};
use super::oracle::{Hold, Mode};
use super::redis::{OBTAIN, RELEASE, RedisConnection};
use super::world::{NODES, RareState, World};

pub const LOCK: &str = "r";
const TTL: Duration = Duration::from_secs(4);
/// Longer than any run.
const FOR_EVER: Duration = Duration::from_secs(3_600);
const EXTEND: &str = "if redis.call('get', KEYS[1]) ~= ARGV[1] then return 0 end \
                      if ARGV[2] == '' then return 1 end return redis.call('pexpire', KEYS[1], ARGV[2])";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Way {
    /// `SET NX PX`.
    OnlyIfFree,
    /// The script that also succeeds if the lock has the client's value.
    Obtain,
    ObtainForEver,
}

pub struct RedisClient {
    world: Arc<World>,
    number: usize,
    habits: Habits,
    way: Way,
    node: usize,
    connection: Option<RedisConnection>,
    value: String,
    /// The connections on which a command may still run.
    unanswered: Vec<SocketState>,
    /// Whether a release was confirmed, and no acquire has been left unanswered since.
    has_released: bool,
}

impl RedisClient {
    pub fn new(world: Arc<World>, number: usize, habits: Habits) -> Self {
        Self {
            world,
            number,
            habits,
            way: random::one_of(&[Way::OnlyIfFree, Way::Obtain, Way::ObtainForEver]),
            node: random::one_of(&NODES),
            connection: None,
            value: new_secret(),
            unanswered: Vec::new(),
            has_released: true,
        }
    }

    pub async fn run(mut self) {
        note(format_args!("c{} acquires by {:?}", self.number, self.way));
        let mut is_exposed = false;
        loop {
            sleep(random::millis(1..200)).await;
            // Connection pools use different connections for the commands of one hold.
            if chance(0.1) {
                self.choose_next_node();
            }
            let unanswered = std::mem::take(&mut self.unanswered);
            if self.way != Way::ObtainForEver && unanswered.iter().any(may_run_late) {
                self.value = new_secret();
            } else {
                is_exposed |= !unanswered.is_empty();
                until_none_may_run_late(&unanswered).await;
            }
            let sent = now();
            if !self.acquire().await {
                continue;
            }
            if is_exposed {
                self.world
                    .reach(RareState::RedisValueIsUsedAgainAfterTimeout);
            }
            let hold_time = self.habits.hold_time(std::mem::take(&mut is_exposed));
            self.keep_lock(hold_time, self.local_deadline(sent)).await;
            self.release().await;
        }
    }

    /// The TTL as the scripts take it.
    fn ttl_ms(&self) -> String {
        match self.way {
            Way::ObtainForEver => String::new(),
            Way::OnlyIfFree | Way::Obtain => TTL.as_millis().to_string(),
        }
    }

    fn local_deadline(&self, sent: Duration) -> Duration {
        match self.way {
            Way::ObtainForEver => FOR_EVER,
            Way::OnlyIfFree | Way::Obtain => sent + TTL * 99 / 100,
        }
    }

    async fn acquire(&mut self) -> bool {
        let (value, ttl_ms) = (self.value.clone(), self.ttl_ms());
        let command = match self.way {
            Way::OnlyIfFree => ["SET", LOCK, &value, "NX", "PX", &ttl_ms],
            Way::Obtain | Way::ObtainForEver => ["EVAL", OBTAIN, "1", LOCK, &value, &ttl_ms],
        };
        let Some(reply) = self.send(&command).await else {
            self.has_released = false;
            return false;
        };
        if reply == ":2" && self.has_released {
            self.world.oracle().find_released_lock(self.number, &LOCK);
        } else if reply == ":2" {
            self.world.reach(RareState::RedisLockIsObtainedAgain);
        }
        ["+OK", ":1", ":2"].contains(&reply.as_str())
    }

    /// Like many programs, the client does not always repeat a release.
    async fn release(&mut self) {
        let value = self.value.clone();
        // A fault can begin right now.
        self.world.redis_releases.send_replace(self.node);
        sleep(Duration::from_millis(2)).await;
        loop {
            let reply = self.send(&["EVAL", RELEASE, "1", LOCK, &value]).await;
            self.has_released = reply.is_some();
            if self.has_released || chance(0.5) {
                return;
            }
        }
    }

    async fn keep_lock(&mut self, hold_time: Duration, mut deadline: Duration) {
        let hold = Hold {
            lock: LOCK,
            mode: Mode::Exclusive,
            grant: None,
            until: deadline,
        };
        note(format_args!("c{} holds {hold:?}", self.number));
        self.world.oracle().begin_hold(self.number, hold);
        let done_at = now() + hold_time;
        let (value, ttl_ms) = (self.value.clone(), self.ttl_ms());
        let extend = ["EVAL", EXTEND, "1", LOCK, &value, &ttl_ms];
        while now() < done_at {
            sleep((TTL / 3).min(done_at - now())).await;
            // A last extension at the end of the work shows whether the lock was held all the time.
            if now() >= done_at && chance(0.7) {
                break;
            }
            let extended = timeout(
                deadline.saturating_sub(now()),
                self.send_until_answered(&extend),
            );
            match extended.await {
                Ok((reply, sent)) if reply == ":1" && now() < deadline => {
                    deadline = self.local_deadline(sent);
                    self.world.oracle().extend_hold(self.number, deadline);
                }
                _ => {
                    self.world.oracle().lose_hold(self.number);
                    break;
                }
            }
        }
        self.world.oracle().end_hold(self.number);
        if chance(0.3) {
            self.choose_next_node();
        }
    }

    fn choose_next_node(&mut self) {
        self.node = (self.node + 1) % NODES.len();
        self.connection = None;
    }

    /// Returns the reply, and when the command that got it was sent.
    async fn send_until_answered(&mut self, command: &[&str]) -> (String, Duration) {
        loop {
            let sent = now();
            if let Some(reply) = self.send(command).await {
                return (reply, sent);
            }
            sleep(random::millis(0..100)).await;
        }
    }

    /// Returns `None` after an error or a timeout.
    async fn send(&mut self, command: &[&str]) -> Option<String> {
        match timeout(ANSWER_TIMEOUT, self.exchange(command)).await {
            Ok(Ok(reply)) => return Some(reply),
            failed => note(format_args!(
                "c{} at n{}: {failed:?}",
                self.number, self.node
            )),
        }
        self.choose_next_node();
        None
    }

    async fn exchange(&mut self, command: &[&str]) -> io::Result<String> {
        let name = format!("c{}", self.number);
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => RedisConnection::open(&self.world, &name, self.node).await?,
        };
        self.unanswered.push(connection.state());
        let reply = connection.call(command).await?;
        self.unanswered.pop();
        self.connection = Some(connection);
        Ok(reply)
    }
}

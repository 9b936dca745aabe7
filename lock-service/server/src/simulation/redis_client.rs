//! A client of the Redis port. It acquires with `SET NX PX`, and extends and releases with scripts that compare the
//! value. After a timeout, it closes its connection and repeats the command on the next node.
//!
//! The client keeps its value from hold to hold, so a late command of an earlier hold would match. It takes a new value
//! only where `docs/recipes/from-redis.md` promises nothing: while a node cannot know that an old connection is closed.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::time::{sleep, timeout};

use super::habits::Habits;
use super::http::ANSWER_TIMEOUT;
use super::judge::Hold;
use super::network::{Host, Port, Socket, SocketState};
use super::random;
use super::system_calls::now;
use super::world::{ADMIN_TOKEN, NODES, RareState, World, note};

const LOCK: &str = "r";
const TTL: Duration = Duration::from_secs(4);
const EXTEND: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) \
                      else return 0 end";
const RELEASE: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end";

pub struct RedisClient {
    world: Arc<World>,
    number: usize,
    habits: Habits,
    node: usize,
    connection: Option<BufReader<Socket>>,
    value: String,
    /// The connections on which a command with the current value may still run.
    unanswered: Vec<SocketState>,
}

impl RedisClient {
    pub fn new(world: Arc<World>, number: usize, habits: Habits) -> Self {
        Self {
            world,
            number,
            habits,
            node: random::one_of(&NODES),
            connection: None,
            value: random::hex(),
            unanswered: Vec::new(),
        }
    }

    pub async fn run(mut self) {
        let ttl_ms = TTL.as_millis().to_string();
        loop {
            sleep(random::millis(1..200)).await;
            // Connection pools use different connections for the commands of one hold.
            if random::chance(0.1) {
                self.choose_next_node();
            }
            if self.unanswered.iter().any(SocketState::looks_open_to_peer) {
                self.value = random::hex();
                self.unanswered.clear();
            }
            let (value, sent) = (self.value.clone(), now());
            let reply = self.send(&["SET", LOCK, &value, "NX", "PX", &ttl_ms]).await;
            if reply.as_deref() == Some("+OK") {
                let is_exposed = !std::mem::take(&mut self.unanswered).is_empty();
                if is_exposed {
                    self.world
                        .reach(RareState::RedisValueIsUsedAgainAfterTimeout);
                }
                self.keep_lock(self.habits.hold_time(is_exposed), sent + TTL * 99 / 100)
                    .await;
                let release = ["EVAL", RELEASE, "1", LOCK, &value];
                // If this times out, the lock has expired anyway.
                let _ = timeout(TTL, self.send_until_answered(&release)).await;
            }
        }
    }

    async fn keep_lock(&mut self, hold_time: Duration, mut deadline: Duration) {
        let hold = Hold {
            lock: LOCK,
            is_shared: false,
            grant: None,
            until: deadline,
        };
        note(format_args!("c{} holds {hold:?}", self.number));
        self.world.judge().begin_hold(self.number, hold);
        let done_at = now() + hold_time;
        let (value, ttl_ms) = (self.value.clone(), TTL.as_millis().to_string());
        let extend = ["EVAL", EXTEND, "1", LOCK, &value, &ttl_ms];
        while now() < done_at {
            sleep((TTL / 3).min(done_at - now())).await;
            // A last extension at the end of the work shows whether the lock was held all the time.
            if now() >= done_at && random::chance(0.7) {
                break;
            }
            let extended = timeout(
                deadline.saturating_sub(now()),
                self.send_until_answered(&extend),
            );
            match extended.await {
                Ok((reply, sent)) if reply == ":1" && now() < deadline => {
                    deadline = sent + TTL * 99 / 100;
                    self.world.judge().extend_hold(self.number, deadline);
                }
                _ => {
                    self.world.judge().lose_hold(self.number);
                    break;
                }
            }
        }
        self.world.judge().end_hold(self.number);
        if random::chance(0.3) {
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

    /// Returns the reply, which must have one line. Returns `None` after an error or a timeout.
    async fn send(&mut self, command: &[&str]) -> Option<String> {
        let (number, node) = (self.number, self.node);
        note(format_args!("c{number} -> n{node}: {command:?}"));
        let reply = timeout(ANSWER_TIMEOUT, self.exchange(command)).await;
        note(format_args!("c{number} <- n{node}: {reply:?}"));
        let reply = reply.ok().and_then(Result::ok);
        if reply.is_none() {
            self.choose_next_node();
        }
        reply
    }

    async fn exchange(&mut self, command: &[&str]) -> io::Result<String> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let network = &self.world.network;
                let socket = network.connect(Host::Clients, Host::Node(self.node), Port::Redis);
                let mut connection = BufReader::new(socket.await?);
                call(&mut connection, &["AUTH", ADMIN_TOKEN]).await?;
                connection
            }
        };
        self.unanswered.push(connection.get_ref().state());
        let reply = call(&mut connection, command).await?;
        self.unanswered.pop();
        self.connection = Some(connection);
        Ok(reply)
    }
}

async fn call(connection: &mut BufReader<Socket>, command: &[&str]) -> io::Result<String> {
    let words = command
        .iter()
        .map(|word| format!("${}\r\n{word}\r\n", word.len()));
    let text = format!("*{}\r\n{}", command.len(), words.collect::<String>());
    connection.write_all(text.as_bytes()).await?;
    let mut reply = String::new();
    connection.read_line(&mut reply).await?;
    match reply.strip_suffix("\r\n") {
        Some(error) if error.starts_with('-') => Err(io::Error::other(error)),
        Some(reply) => Ok(reply.to_owned()),
        None => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

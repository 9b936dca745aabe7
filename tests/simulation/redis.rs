//! A connection to the Redis port of one node. It shares no types with the server.

use std::io;

use raft_core::testbed::clock::note;
use raft_core::testbed::network::{Host, Socket, SocketState};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};

use super::world::{ADMIN_TOKEN, REDIS_PORT, World};

/// Acquires a lock with a value and a TTL, or with `''` for ever. Returns 1 if the lock was free, and 2 if it had this
/// value already. Spring's locks do this, with one value for all threads of a process.
pub const OBTAIN: &str = "local holder = redis.call('get', KEYS[1]) \
                          if holder and holder ~= ARGV[1] then return 0 end \
                          if ARGV[2] == '' then redis.call('set', KEYS[1], ARGV[1]) \
                          else redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2]) end \
                          if holder then return 2 end return 1";
pub const RELEASE: &str =
    "return redis.call('get', KEYS[1]) ~= ARGV[1] and 0 or redis.call('del', KEYS[1])";

/// Dropping it closes the connection.
pub struct RedisConnection {
    socket: BufReader<Socket>,
    name: String,
}

impl RedisConnection {
    pub async fn open(world: &World, client: &str, node: usize) -> io::Result<Self> {
        let socket = world
            .testbed
            .network
            .connect(Host::Clients, Host::Node(node), REDIS_PORT);
        let mut connection = Self {
            socket: BufReader::new(socket.await?),
            name: format!("{client} at n{node}"),
        };
        connection.call(&["AUTH", ADMIN_TOKEN]).await?;
        Ok(connection)
    }

    pub fn state(&self) -> SocketState {
        self.socket.get_ref().state()
    }

    pub async fn send(&mut self, command: &[&str]) -> io::Result<()> {
        note(format_args!("{} sends {command:?}", self.name));
        let words = command
            .iter()
            .map(|word| format!("${}\r\n{word}\r\n", word.len()));
        let text = format!("*{}\r\n{}", command.len(), words.collect::<String>());
        self.socket.write_all(text.as_bytes()).await
    }

    /// Returns the reply, such as `+OK`, `:1` or `$-1`, or the text of a string. It must not be an array.
    pub async fn call(&mut self, command: &[&str]) -> io::Result<String> {
        self.send(command).await?;
        let mut reply = self.read_line().await?;
        if reply.starts_with('$') && reply != "$-1" {
            reply = self.read_line().await?;
        }
        note(format_args!("{} gets {reply}", self.name));
        if reply.starts_with('-') {
            return Err(io::Error::other(reply));
        }
        Ok(reply)
    }

    async fn read_line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        self.socket.read_line(&mut line).await?;
        let line = line.strip_suffix("\r\n");
        Ok(line.ok_or(io::ErrorKind::UnexpectedEof)?.to_owned())
    }
}

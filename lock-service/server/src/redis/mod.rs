//! Serves clients that speak the Redis protocol. Programs that acquire locks with `SET NX` and small scripts get
//! replicated locks through this port. A command passes through these steps:
//!
//! ```text
//! protocol -> session -> operation -> commands, script -> Service::change_locks -> Operation::CompareAndChange
//! ```
//!
//! A Redis client has no lease secret. It proves that it holds a lock by knowing the key's value. So a command or
//! script runs on the locks that this node has read. Its changes are committed only if these locks are still unchanged.

mod arguments;
mod command_error;
mod commands;
mod database;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod operation;
mod own_holds;
mod pattern;
mod port;
mod protocol;
mod scan;
mod script;
mod script_cache;
mod session;
mod subscriptions;
mod transaction;
mod unanswered;

use std::io;
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Once};
use std::time::Duration;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufWriter, copy, sink};
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

pub use self::port::{Listen, Port};
use self::protocol::{Reply, read_command};
use self::script_cache::ScriptCache;
pub use self::session::TtlPolicy;
use self::session::{Session, Shared};
use self::unanswered::UnansweredLeases;
use crate::auth::Auth;
use crate::connections::client_connections::{Accepted, Listener, Stream};
use crate::connections::presence::Presence;
use crate::service::Service;

/// A command must arrive completely within this time. There is no such limit for the pause between commands.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// After an invalid command, input is discarded within these two limits, so that the client can read the error.
const MAX_DISCARDED_BYTES: u64 = 1 << 20;
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of each connection's reply buffer. Replies to pipelined commands are sent when the buffer is full.
const BUFFER_BYTES: usize = 4 * 1_024;
/// How much further input is read while a command runs.
const READ_AHEAD_BYTES: usize = 64 * 1_024;
/// When a command has run for this long, a closed connection means that the client has stopped waiting. Earlier, the
/// client may only have closed its sending side after its last command, and may still read the reply.
const DISCONNECT_CHECK_DELAY: Duration = Duration::from_millis(500);

/// Serves until `stop` is cancelled, then finishes the commands in progress.
pub async fn run(
    port: Port<impl Listener>,
    service: Arc<Service>,
    auth: Arc<Auth>,
    ttl_policy: TtlPolicy,
    stop: CancellationToken,
) {
    let is_unavailable = service.node().watch_unavailability();
    let shared = Arc::new(Shared {
        service,
        auth,
        scripts: ScriptCache::default(),
        unanswered: UnansweredLeases::default(),
        ttl_policy,
        password_ignored: Once::new(),
        next_session_id: AtomicI64::new(1),
    });
    let serve = |listener, close| serve_connections(listener, shared.clone(), close);
    port.run(is_unavailable, stop, serve).await;
}

async fn serve_connections(listener: impl Listener, shared: Arc<Shared>, stop: CancellationToken) {
    let stopping = stop.clone();
    let serve = move |Accepted {
                          stream,
                          activity,
                          state,
                          visitor,
                      }| {
        let connection = Connection {
            stream: BufWriter::with_capacity(BUFFER_BYTES, stream),
            session: Session::new(
                shared.clone(),
                activity,
                Arc::new(Presence::new(state)),
                visitor,
            ),
            stop: stopping.clone(),
        };
        connection.serve()
    };
    listener.run(stop, serve).await;
}

struct Connection {
    stream: BufWriter<Box<dyn Stream>>,
    session: Session,
    stop: CancellationToken,
}

impl Connection {
    async fn serve(mut self) -> io::Result<()> {
        if let Err(loading) = self.session.wait_until_ready().await {
            // The connection ends, because some clients would go on after a failed SELECT.
            self.reply(&loading).await?;
            self.stream.flush().await?;
            return self.close().await;
        }
        let (mut input, mut command_deadline) = (BytesMut::new(), None);
        loop {
            let command = match read_command(&mut input, self.session.command_limits()) {
                Ok(command) => command,
                Err(error) => {
                    self.reply(&Reply::Error(error.to_string())).await?;
                    self.stream.flush().await?;
                    return self.close().await;
                }
            };
            if let Some(command) = command {
                command_deadline = None;
                let Some(in_progress) = self.session.activity.begin_request() else {
                    return Ok(());
                };
                let Some(reply) = self.run(command, &mut input).await? else {
                    return Ok(());
                };
                self.reply(&reply).await?;
                if self.session.has_quit {
                    self.stream.flush().await?;
                    drop(in_progress);
                    return self.close().await;
                }
                if self.stop.is_cancelled() {
                    return self.stream.flush().await;
                }
                continue;
            }
            self.stream.flush().await?;
            let deadline = (!input.is_empty())
                .then(|| *command_deadline.get_or_insert_with(|| Instant::now() + COMMAND_TIMEOUT));
            let read = async {
                let read = self.stream.read_buf(&mut input);
                match deadline {
                    None => read.await,
                    Some(deadline) => timeout_at(deadline, read).await?,
                }
            };
            let read = tokio::select! {
                read = read => read?,
                messages = self.session.messages() => {
                    let Some(messages) = messages else {
                        return Ok(());
                    };
                    self.reply(&messages).await?;
                    continue;
                }
                () = self.stop.cancelled() => return Ok(()),
            };
            if read == 0 {
                return Ok(());
            }
        }
    }

    /// Runs a command. Returns `None` if the client closes the connection before the reply is ready.
    async fn run(
        &mut self,
        command: Vec<Vec<u8>>,
        input: &mut BytesMut,
    ) -> io::Result<Option<Reply>> {
        let run = self.session.run(command);
        tokio::pin!(run);
        if let Ok(reply) = timeout(DISCONNECT_CHECK_DELAY, &mut run).await {
            return Ok(Some(reply));
        }
        self.stream.flush().await?;
        loop {
            tokio::select! {
                biased;
                reply = &mut run => return Ok(Some(reply)),
                read = self.stream.read_buf(input), if input.len() < READ_AHEAD_BYTES => {
                    if read? == 0 {
                        return Ok(None);
                    }
                }
            }
        }
    }

    /// Closes the connection, but lets the client read the last reply first. Closing while more input arrives would
    /// reset the connection, and the reply would be lost.
    async fn close(mut self) -> io::Result<()> {
        self.stream.shutdown().await?;
        let mut rest = self.stream.take(MAX_DISCARDED_BYTES);
        let _ = timeout(CLOSE_TIMEOUT, copy(&mut rest, &mut sink())).await;
        Ok(())
    }

    /// Writes a reply into the buffer of the stream.
    async fn reply(&mut self, reply: &Reply) -> io::Result<()> {
        let mut text = Vec::new();
        reply.write(self.session.version, &mut text);
        self.stream.write_all(&text).await
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;

    use lock_model::ModelVersion;
    use tempfile::TempDir;
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::auth::{Role, make_token};
    use crate::connections::client_connections::ClientListener;
    use crate::replica::model_raise::raise_old_model;
    use crate::service::tests::cluster;

    /// Starts a cluster of one node in a temporary folder, and serves on a free port.
    async fn serve(auth: Auth) -> (TempDir, Arc<Service>, SocketAddr) {
        let folder = tempfile::tempdir().unwrap();
        let service = cluster(folder.path(), ModelVersion::LATEST).await;
        service.read(|table| auth.update_from(table));
        let address = serve_on(&service, Arc::new(auth)).await;
        (folder, service, address)
    }

    pub async fn serve_on(service: &Arc<Service>, auth: Arc<Auth>) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut listener = Some(ClientListener {
            listener,
            certificate: None,
            max_connections: 8,
            idle_timeout: None,
            open_connections: metrics::Gauge::noop(),
            clients: Arc::default(),
            protocol: "redis",
        });
        let stop = CancellationToken::new();
        tokio::spawn(run(
            Port::open(Box::new(move || Ok(listener.take().unwrap()))).unwrap(),
            service.clone(),
            auth,
            TtlPolicy::default(),
            stop,
        ));
        address
    }

    /// Sends commands at once, and returns all replies.
    async fn send(address: SocketAddr, commands: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let sent = format!("{commands}QUIT\r\n");
        stream.write_all(sent.as_bytes()).await.unwrap();
        let mut replies = String::new();
        stream.read_to_string(&mut replies).await.unwrap();
        replies
    }

    /// Sends commands at once. Returns their replies on one line, without the reply to QUIT.
    pub async fn replies(address: SocketAddr, commands: &str) -> String {
        let replies = send(address, &commands.replace("; ", "\r\n")).await;
        let replies = replies.strip_suffix("+OK\r\n").unwrap();
        replies.trim_end().replace("\r\n", " ")
    }

    #[tokio::test]
    async fn exec_replies_like_redis() {
        let (_folder, service, address) = serve(Auth::default()).await;
        let too_long = format!("MULTI; {}EXEC\r\n", "DEL a; ".repeat(2_100));
        // StackExchange.Redis extends a lock as in case 2. Case 3 changes its own lock after WATCH. A command that
        // fails while it runs (`SET a you`) does not abort the transaction, but a rejected command (`LPUSH`) does.
        let cases = "
            MULTI; SET a me NX PX 60000; PING; GET a; EXEC | +OK +QUEUED +QUEUED +QUEUED *3 +OK +PONG $2 me
            WATCH a; GET a; MULTI; PEXPIRE a 50000; EXEC | +OK $2 me +OK +QUEUED *1 :1
            WATCH a; PEXPIRE a 40000; MULTI; DEL a; EXEC; GET a | +OK :1 +OK +QUEUED *-1 $2 me
            WATCH a; PEXPIRE a 40000; UNWATCH; MULTI; UNWATCH; EXEC | +OK :1 +OK +OK +QUEUED *1 +OK
            MULTI; SET a you; SET b me NX; EXEC; GET b | +OK +QUEUED +QUEUED *2 -ERR +OK $2 me
            MULTI; DEL a b; LPUSH a 1; EXEC; EXISTS a b | +OK +QUEUED -ERR -EXECABORT :2
            MULTI; DEL a b; GET; EXEC; EXISTS a b | +OK +QUEUED -ERR -EXECABORT :2
            WATCH a x@redis-db1; MULTI; DEL a b; EXEC; EXISTS a b | -ERR +OK +QUEUED -EXECABORT :2
            MULTI; DEL a b; DISCARD; EXISTS a b; EXEC; DISCARD | +OK +QUEUED +OK :2 -ERR -ERR
            MULTI; MULTI; WATCH a; DEL a b; EXEC | +OK -ERR -ERR +QUEUED *1 :2
            MULTI; EXEC; RESET | +OK *0 +RESET
            PUBLISH orders 17; PSUBSCRIBE orders:* | -ERR -ERR
            MULTI; PUBLISH free:a a; EXEC | +OK +QUEUED *1 :0
            MULTI; SET a me; RESET; EXEC | +OK +QUEUED +RESET -ERR";
        for case in cases.trim().lines() {
            let (commands, expected) = case.trim().split_once(" | ").unwrap();
            // Only the code of an error is compared.
            let replies = replies(address, &format!("{commands}\r\n")).await;
            let mut words = replies.split(' ').peekable();
            let mut codes = Vec::new();
            while let Some(word) = words.next() {
                codes.push(word);
                let is_text = |line: &&str| !line.starts_with(['+', '-', ':', '*', '$']);
                while word.starts_with('-') && words.next_if(is_text).is_some() {}
            }
            assert_eq!(codes.join(" "), expected, "{commands}: {replies}");
        }
        let replies = replies(address, &too_long).await;
        let is_aborted = replies.contains("too long") && replies.contains("EXECABORT");
        assert!(is_aborted, "{replies}");
        service.node().stop().await.unwrap();
    }

    /// Reads until the received text ends with `end`.
    pub async fn receive(stream: &mut TcpStream, end: &str) -> String {
        let mut text = String::new();
        while !text.ends_with(end) {
            let mut buffer = [0; 1_024];
            let count = stream.read(&mut buffer).await.unwrap();
            assert!(count > 0, "{text}");
            text.push_str(std::str::from_utf8(&buffer[..count]).unwrap());
        }
        text.replace("\r\n", " ")
    }

    #[tokio::test]
    async fn subscribers_learn_that_a_lock_is_free() {
        let (_folder, service, address) = serve(Auth::default()).await;
        tokio::spawn(service.events.clone().run(service.node().clone()));
        assert_eq!(
            replies(address, "SELECT 1; SET job me NX PX 60000\r\n").await,
            "+OK +OK"
        );
        let mut subscriber = TcpStream::connect(address).await.unwrap();
        let subscribe = "SUBSCRIBE news\r\nPSUBSCRIBE free:*\r\nGET job\r\n";
        subscriber.write_all(subscribe.as_bytes()).await.unwrap();
        let confirmed = receive(&mut subscriber, "RESET\r\n").await;
        let expected = "*3 $9 subscribe $4 news :1 *3 $10 psubscribe $6 free:* :2 -ERR";
        assert!(confirmed.starts_with(expected), "{confirmed}");
        assert_eq!(replies(address, "SELECT 1; DEL job\r\n").await, "+OK :1");
        let messages = receive(&mut subscriber, "$3\r\njob\r\n").await;
        let expected = "*4 $8 pmessage $6 free:* $8 free:job $3 job ";
        assert!(messages.starts_with(expected), "{messages}");
        service.node().stop().await.unwrap();
    }

    #[tokio::test]
    async fn connection_waits_until_an_old_model_is_raised() {
        let folder = tempfile::tempdir().unwrap();
        let service = cluster(folder.path(), ModelVersion::V11).await;
        let auth = Arc::new(Auth::default());
        service.read(|table| auth.update_from(table));
        let address = serve_on(&service, auth).await;
        let too_early = send(address, "SET job me NX\r\n").await;
        let loading = "-LOADING this node has model version 11";
        assert!(too_early.starts_with(loading), "{too_early}");
        let mut waiting = TcpStream::connect(address).await.unwrap();
        waiting.write_all(b"GET job\r\n").await.unwrap();
        raise_old_model(service.node().clone()).await;
        assert_eq!(receive(&mut waiting, "\r\n").await, "$-1 ");
        service.node().stop().await.unwrap();
    }

    #[tokio::test]
    async fn long_commands_need_authentication() {
        let (token, entry) = make_token("ci", Role::Lock, &[]);
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, entry).unwrap();
        let auth = Auth::open(Some(file.path()), None).unwrap();
        let (_folder, service, address) = serve(auth).await;

        let long = format!("*2\r\n$4\r\nECHO\r\n$20000\r\n{}\r\n", "a".repeat(20_000));
        let many = format!("*11\r\n{}", "$3\r\nDEL\r\n".repeat(11));
        for command in [long, many] {
            for (first, is_accepted) in [
                ("PING\r\n".to_owned(), false),
                (format!("AUTH {token}\r\n"), true),
                ("AUTH wrong\r\n".to_owned(), false),
                // As in Redis, the connection keeps the access token that was accepted.
                (format!("AUTH {token}\r\nAUTH wrong\r\n"), true),
            ] {
                let replies = send(address, &format!("{first}{command}")).await;
                let is_rejected =
                    replies.contains("too long for a client that has not authenticated");
                assert_eq!(is_rejected, !is_accepted, "{replies}");
                assert_eq!(replies.ends_with("+OK\r\n"), is_accepted, "{replies}");
            }
        }
        service.node().stop().await.unwrap();
    }
}

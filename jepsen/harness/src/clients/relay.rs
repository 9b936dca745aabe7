//! An HTTP proxy between one program and one node. It remembers the last grant, and can deliver this grant again as the
//! answer to another request.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value as Json;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Dropping the relay ends it.
pub(super) struct Relay {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
    _accepting: JoinSet<()>,
}

#[derive(Default)]
struct State {
    last_grant: Option<Message>,
    /// Replaces the answer to the next acquire.
    false_answer: Option<Message>,
}

/// An HTTP request or response.
#[derive(Clone)]
struct Message {
    head: String,
    body: Vec<u8>,
}

impl Relay {
    pub(super) async fn start(node: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let mut accepting = JoinSet::new();
        accepting.spawn(async move {
            // If a connection fails, it is closed, and the program repeats its request.
            let mut connections = JoinSet::new();
            while let Ok((program, _)) = listener.accept().await {
                connections.spawn(forward(program, node, shared.clone()));
            }
        });
        Ok(Relay {
            address,
            state,
            _accepting: accepting,
        })
    }

    /// The body of the last grant that the node has sent.
    pub(super) fn last_grant(&self) -> Option<Json> {
        serde_json::from_slice(&self.state.lock().last_grant.as_ref()?.body).ok()
    }

    /// Answers the next acquire with the last grant, whatever the node answers.
    pub(super) fn repeat_last_grant(&self) {
        let state = &mut *self.state.lock();
        state.false_answer.clone_from(&state.last_grant);
    }

    pub(super) fn has_repeated_grant(&self) -> bool {
        self.state.lock().false_answer.is_none()
    }
}

async fn forward(program: TcpStream, node: SocketAddr, state: Arc<Mutex<State>>) -> io::Result<()> {
    let mut program = BufReader::new(program);
    let mut node = BufReader::new(TcpStream::connect(node).await?);
    loop {
        let request = Message::read(&mut program).await?;
        request.write(&mut node).await?;
        let mut answer = Message::read(&mut node).await?;
        if request.head.starts_with("POST /v1/acquire ") {
            let mut state = state.lock();
            if let Some(false_answer) = state.false_answer.take() {
                answer = false_answer;
            } else if answer.head.starts_with("HTTP/1.1 200") {
                state.last_grant = Some(answer.clone());
            }
        }
        answer.write(&mut program).await?;
    }
}

impl Message {
    /// Reads a message that has a `content-length` or no body.
    async fn read(from: &mut BufReader<TcpStream>) -> io::Result<Self> {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if from.read_line(&mut head).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
        let length = head
            .lines()
            .filter_map(|line| line.split_once(':'))
            .find(|(name, _)| name.eq_ignore_ascii_case("content-length"))
            .map_or(Ok(0), |(_, length)| length.trim().parse::<usize>())
            .map_err(io::Error::other)?;
        let mut body = vec![0; length];
        from.read_exact(&mut body).await?;
        Ok(Message { head, body })
    }

    async fn write(&self, to: &mut BufReader<TcpStream>) -> io::Result<()> {
        let bytes = [self.head.as_bytes(), &self.body].concat();
        to.write_all(&bytes).await
    }
}

//! Asks the leader's machine whether the leader is gone. If its process has ended, its kernel refuses new connections. If
//! its machine or network has failed, not even the kernel answers.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::time::Duration;

use futures::future::join_all;
use raft_core_shared::host_names::HostNames;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use crate::simulated_host;

/// How many times to try to connect. The kernel closes the sockets of an ended process one after the other, so the
/// first attempt may still succeed.
const ATTEMPTS: u32 = 5;
const ATTEMPT_PAUSE: Duration = Duration::from_millis(10);

/// The result of [`probe`]. If a host has several IP addresses, the result that is listed last here counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Probe {
    /// The machine answers that no process listens on the port.
    NoListener,
    /// The machine does not answer.
    Silence,
    /// This node cannot tell, for example because the host name does not resolve.
    Unknown,
    Listener,
}

/// Opens a connection, and closes it again.
async fn try_to_connect(address: SocketAddr) -> io::Result<()> {
    match simulated_host::current() {
        Some(host) => host.connect(&address.to_string()).await.map(drop),
        None => TcpStream::connect(address).await.map(drop),
    }
}

/// Checks whether a process listens at `address`. `limit` applies to resolving the name, and to each attempt to
/// connect.
pub(super) async fn probe(names: &HostNames, address: &str, limit: Duration) -> Probe {
    let Ok(Ok(addresses)) = timeout(limit, names.resolve(address)).await else {
        return Probe::Unknown;
    };
    let mut found = Probe::Unknown;
    for _ in 0..ATTEMPTS {
        let connects = addresses.iter().copied().map(try_to_connect);
        let answers = join_all(connects.map(|connect| timeout(limit, connect)))
            .await
            .into_iter()
            .map(|answer| match answer {
                Ok(Ok(())) => Probe::Listener,
                Err(_) => Probe::Silence,
                Ok(Err(error)) => match error.kind() {
                    ErrorKind::ConnectionRefused => Probe::NoListener,
                    ErrorKind::HostUnreachable => Probe::Silence,
                    _ => Probe::Unknown,
                },
            });
        found = answers.max().unwrap_or(Probe::Unknown);
        if found != Probe::Listener {
            break;
        }
        sleep(ATTEMPT_PAUSE).await;
    }
    found
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;

    use super::*;

    #[tokio::test]
    async fn probe_distinguishes_listener_refusal_and_silence() {
        // Only silence needs the limit to pass.
        let (long, limit) = (Duration::from_secs(60), Duration::from_millis(500));
        let names = HostNames::with_resolver(|_| Err(ErrorKind::NotFound.into()));
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let address = socket.local_addr().unwrap();
        let text = address.to_string();
        assert_eq!(probe(&names, &text, long).await, Probe::NoListener);

        // This listener never accepts, so its queue fills up. Then the kernel does not answer.
        let _busy = socket.listen(16).unwrap();
        assert_eq!(probe(&names, &text, long).await, Probe::Listener);
        let mut waiting = Vec::new();
        while let Ok(connected) = timeout(limit, TcpStream::connect(address)).await {
            waiting.push(connected.unwrap());
        }
        assert_eq!(probe(&names, &text, limit).await, Probe::Silence);

        assert_eq!(
            probe(&names, "nobody.invalid:1", limit).await,
            Probe::Unknown
        );
    }
}

//! Asks the kernel about a client's connection. After a pause of this process, only the kernel knows how old a
//! connection is, and that the client has closed it behind the data that has not been read yet.

use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::time::{Duration, Instant};

use tokio::net::TcpStream;

/// The value of `tcpi_state` while neither side has begun to close the connection.
const ESTABLISHED: u8 = 1;

/// What a node knows about a client's connection, apart from its data.
pub trait ConnectionState: Send + Sync {
    /// The time since the client connected.
    fn age(&self) -> Duration;

    /// Whether the client has neither closed its sending side nor reset the connection. `false` if this is not known.
    fn is_open(&self) -> bool;
}

/// The state of an accepted connection. It means nothing once the connection's stream is dropped.
#[derive(Clone, Copy, Debug)]
pub struct TcpState {
    socket: RawFd,
    accepted_at: Instant,
    /// How long the connection had waited to be accepted.
    waited: Duration,
}

impl TcpState {
    /// Call this before anything is written to the stream.
    pub fn of(stream: &TcpStream) -> io::Result<Self> {
        let (socket, accepted_at) = (stream.as_raw_fd(), Instant::now());
        // Until data is sent, the kernel counts this time from the handshake.
        let waited = Duration::from_millis(tcp_info(socket)?.tcpi_last_data_sent.into());
        Ok(Self {
            socket,
            accepted_at,
            waited,
        })
    }
}

impl ConnectionState for TcpState {
    fn age(&self) -> Duration {
        self.waited + self.accepted_at.elapsed()
    }

    fn is_open(&self) -> bool {
        tcp_info(self.socket).is_ok_and(|info| info.tcpi_state == ESTABLISHED)
    }
}

#[expect(
    unsafe_code,
    reason = "neither socket2, rustix nor nix offers TCP_INFO"
)]
fn tcp_info(socket: RawFd) -> io::Result<libc::tcp_info> {
    // SAFETY: `tcp_info` consists of integers, for which zero is a valid value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = size_of::<libc::tcp_info>() as libc::socklen_t;
    let (level, name, buffer) = (libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast());
    // SAFETY: the kernel writes at most `length` bytes to `info`, and both outlive the call.
    match unsafe { libc::getsockopt(socket, level, name, buffer, &raw mut length) } {
        0 => Ok(info),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn of_counts_the_time_before_the_accept() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut client = TcpStream::connect(address).await.unwrap();
        tokio::time::sleep(Duration::from_millis(200)).await;
        let (mut server, _) = listener.accept().await.unwrap();
        let state = TcpState::of(&server).unwrap();
        assert!(state.age() >= Duration::from_millis(180), "{state:?}");
        assert!(state.is_open());
        client.shutdown().await.unwrap();
        assert_eq!(server.read(&mut [0]).await.unwrap(), 0);
        assert!(!state.is_open());
    }
}

//! Reserves loopback ports for nodes. A port stays reserved while its node is down.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::time::Duration;

const LOWEST: u16 = 10_000;
const ATTEMPTS: u32 = 10_000;

/// Ports that no one listened on when they were chosen. Other users of this type do not get them while this value
/// exists, even if the node that uses them is down.
///
/// They are below the range of outgoing connections. Otherwise a peer that keeps dialling a stopped node could get
/// that node's port for its own end.
#[derive(Debug, Default)]
pub struct Ports {
    numbers: Vec<u16>,
    /// UDP sockets that are bound to the same port numbers. They reserve the numbers without interfering with TCP.
    claims: Vec<UdpSocket>,
}

impl Ports {
    pub fn free(count: usize) -> io::Result<Self> {
        let mut ports = Self::default();
        for _ in 0..count {
            ports.add(1)?;
        }
        Ok(ports)
    }

    /// Chooses `count` more ports, which are consecutive, and returns the address of the first.
    pub(crate) fn add(&mut self, count: u16) -> io::Result<SocketAddr> {
        let more = Self::consecutive(count)?;
        let first = SocketAddr::from((Ipv4Addr::LOCALHOST, more.numbers[0]));
        self.numbers.extend(more.numbers);
        self.claims.extend(more.claims);
        Ok(first)
    }

    pub fn consecutive(count: u16) -> io::Result<Self> {
        let range =
            std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
        let end = range
            .split_whitespace()
            .next()
            .and_then(|port| port.parse().ok())
            .unwrap_or(32_768)
            .max(LOWEST + 1_000)
            - count;
        for _ in 0..ATTEMPTS {
            let first = rand::random_range(LOWEST..end);
            let numbers: Vec<u16> = (first..first + count).collect();
            if let Ok(claims) = numbers.iter().copied().map(claim).collect() {
                return Ok(Self { numbers, claims });
            }
        }
        let why = format!("there are no {count} free ports from {LOWEST} to {end} on loopback");
        Err(io::Error::other(why))
    }

    pub fn numbers(&self) -> &[u16] {
        &self.numbers
    }
}

/// Reserves a port. Fails if the port is already reserved, or if a program listens on it.
///
/// This function connects to the port instead of listening on it. If another thread started a process at that moment,
/// that process would hold a copy of the listener for a while, and the node could not listen.
fn claim(port: u16) -> io::Result<UdpSocket> {
    let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
    let claim = UdpSocket::bind(address)?;
    match TcpStream::connect_timeout(&address, Duration::from_secs(1)) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => Ok(claim),
        _ => Err(io::ErrorKind::AddrInUse.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;
    use std::process::Command;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread;

    use super::*;

    #[test]
    fn ports_stay_reserved_while_a_node_is_down() {
        let (one, other) = (Ports::free(50).unwrap(), Ports::consecutive(10).unwrap());
        let all: BTreeSet<u16> = one.numbers.iter().chain(&other.numbers).copied().collect();
        assert_eq!(all.len(), 60);
        let bind_again = || UdpSocket::bind((Ipv4Addr::LOCALHOST, one.numbers[0]));
        assert!(bind_again().is_err());
    }

    #[test]
    fn ports_can_be_used_at_once() {
        let done = AtomicBool::new(false);
        thread::scope(|scope| {
            scope.spawn(|| {
                while !done.load(Ordering::Relaxed) {
                    Command::new("true").status().unwrap();
                }
            });
            let bound = (0..1_000).all(|_| {
                let ports = Ports::free(1).unwrap();
                TcpListener::bind((Ipv4Addr::LOCALHOST, ports.numbers[0])).is_ok()
            });
            done.store(true, Ordering::Relaxed);
            assert!(bound, "a port was still in use");
        });
    }
}

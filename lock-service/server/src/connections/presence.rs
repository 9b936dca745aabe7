//! Tells whether a client still waits for its answer. A client that has closed its connection has given up, and may
//! have repeated its request on another node long ago.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::tcp_state::ConnectionState;

/// Programs such as `nc -N` connect, send, close their sending side, and then read the replies. A node cannot tell this
/// from a client that has given up. It assumes that no client gives up this soon after it has connected.
const HALF_CLOSE_TIME: Duration = Duration::from_millis(100);

/// The client of one connection. Ask only from the task that serves this connection.
pub struct Presence {
    connection: Arc<dyn ConnectionState>,
    /// Until the connection has this age, its client counts as there even if it has closed its sending side.
    half_close_until: Mutex<Duration>,
}

impl Presence {
    pub fn new(connection: Arc<dyn ConnectionState>) -> Self {
        Self {
            connection,
            half_close_until: Mutex::new(HALF_CLOSE_TIME),
        }
    }

    pub fn is_there(&self) -> bool {
        self.connection.is_open() || self.connection.age() < *self.half_close_until.lock()
    }

    /// Call this after each reply. A client that has closed its sending side at once may have sent many commands before,
    /// so it gets time for the next one.
    pub fn record_reply(&self) {
        let (age, mut until) = (self.connection.age(), self.half_close_until.lock());
        if age < *until && !self.connection.is_open() {
            *until = age + HALF_CLOSE_TIME;
        }
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    #[derive(Default)]
    struct Connection {
        age_ms: Mutex<u64>,
        is_closed: Mutex<bool>,
    }

    impl ConnectionState for Connection {
        fn age(&self) -> Duration {
            Duration::from_millis(*self.age_ms.lock())
        }

        fn is_open(&self) -> bool {
            !*self.is_closed.lock()
        }
    }

    pub fn patient_client() -> Arc<Presence> {
        Arc::new(Presence::new(Arc::new(Connection::default())))
    }

    /// Whether a client is there at `asked_ms`. It has closed its sending side at `closed_ms`.
    fn is_there(closed_ms: u64, replies_ms: &[u64], asked_ms: u64) -> bool {
        let connection = Arc::new(Connection::default());
        let presence = Presence::new(connection.clone());
        let go_to = |ms| {
            *connection.age_ms.lock() = ms;
            *connection.is_closed.lock() = ms >= closed_ms;
        };
        for ms in replies_ms {
            go_to(*ms);
            presence.record_reply();
        }
        go_to(asked_ms);
        presence.is_there()
    }

    #[test]
    fn client_that_closes_at_once_is_there_while_replies_follow_each_other() {
        assert!(is_there(0, &[], 99) && !is_there(0, &[], 100));
        assert!(is_there(0, &[90, 180, 270], 360));
        assert!(!is_there(0, &[90, 300], 310), "after a pause");
    }

    #[test]
    fn client_that_closes_later_is_gone() {
        assert!(is_there(200, &[90, 180], 199));
        assert!(!is_there(200, &[90, 180], 200));
    }
}

//! Ports for programs that a test starts without a [`crate::Cluster`].

use faults::Ports;
use parking_lot::Mutex;

/// Ports that stay claimed until this process ends.
static CLAIMED: Mutex<Vec<Ports>> = Mutex::new(Vec::new());

/// Returns the first of `count` consecutive free ports.
pub fn free_in_a_row(count: u16) -> u16 {
    let ports = Ports::consecutive(count).expect("free ports");
    let first = ports.numbers()[0];
    CLAIMED.lock().push(ports);
    first
}

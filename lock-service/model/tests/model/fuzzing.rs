//! What must hold for any bytes in the snapshot of a lock table. `tests/campaigns/fuzz` compiles this file too.

use allocation_counter::measure;
use lock_model::LockTable;

/// The memory must depend on the bytes that are there, and not on the lengths that they announce. A state that is
/// accepted must be valid, and must be accepted again after it was written.
pub fn check_lock_table(input: &[u8]) {
    let mut read = None;
    let used = measure(|| read = LockTable::read(&mut &input[..]).ok()).bytes_max;
    // A lock takes a few bytes in the snapshot, and has several maps of its own in memory.
    assert!(used <= 65_536 + 512 * input.len() as u64, "{used} bytes");
    if let Some(table) = read {
        table.check().unwrap();
        let mut written = Vec::new();
        table.freeze().write(&mut written).unwrap();
        LockTable::read(&mut written.as_slice()).unwrap();
    }
}

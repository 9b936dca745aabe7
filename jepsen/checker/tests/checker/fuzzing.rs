//! What must hold for any bytes in a history. `tests/campaigns/fuzz` compiles this file too.

use allocation_counter::measure;
use jepsen_checker::format::Format;
use jepsen_checker::lock_operation::LockReader;
use jepsen_checker::{FailMeaning, Malformed};

/// Reading must not take much more memory than the format estimates, and an error must name a line of the input.
pub fn check_history(format: Format, input: &[u8]) {
    let mut read = Ok(());
    let used = measure(|| read = read_operations(format, input)).bytes_max;
    // The estimate is made for real histories. A header with nothing but commas takes ten times as much.
    let limit = 65_536 + 12 * format.memory_bytes_for(input);
    assert!(used <= limit, "{used} bytes, and the limit is {limit}");
    if let Err(error) = read {
        let lines = input.split(|byte| *byte == b'\n').count() as u64;
        assert!((1..=lines).contains(&error.line), "{error}");
    }
}

fn read_operations(format: Format, input: &[u8]) -> Result<(), Malformed> {
    let history = format
        .read_with(input, FailMeaning::DidNotHappen, None, None)?
        .history;
    let mut reader = LockReader::new(&history);
    history
        .operations()
        .iter()
        .try_for_each(|operation| reader.read(operation).map(drop))
}

//! Writes the messages of `redis.log` to the node's log. They come from clients, so their number and length are
//! limited, and they can neither begin a new line nor control a terminal.

use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::{Level, debug, enabled, info};

use super::Problem;

const MAX_MESSAGE_BYTES: usize = 512;
const MAX_MESSAGES_PER_PERIOD: u32 = 60;
const PERIOD: Duration = Duration::from_secs(60);

/// For all scripts together, because a process has one log.
static ALLOWANCE: Mutex<Allowance> = Mutex::new(Allowance::NEW);

struct Allowance {
    period_start: Option<Instant>,
    written: u32,
    dropped: u64,
}

impl Allowance {
    const NEW: Self = Self {
        period_start: None,
        written: 0,
        dropped: 0,
    };

    /// If a message may be written now, returns how many were dropped since the last one.
    fn admit(&mut self, now: Instant) -> Option<u64> {
        if self.period_start.is_none_or(|start| now >= start + PERIOD) {
            self.period_start = Some(now);
            self.written = 0;
        }
        if self.written == MAX_MESSAGES_PER_PERIOD {
            self.dropped += 1;
            return None;
        }
        self.written += 1;
        Some(std::mem::take(&mut self.dropped))
    }
}

/// `level` is between `redis.LOG_DEBUG` and `redis.LOG_WARNING`. A client's warning is only information for the node.
pub fn write(level: i32, words: impl Iterator<Item = Vec<u8>>) -> Result<(), Problem> {
    let is_detail = match level {
        0 | 1 => true,
        2 | 3 => false,
        _ => return Err(Problem::failed("the level of `redis.log` must be 0 to 3")),
    };
    if is_detail && !enabled!(Level::DEBUG) {
        return Ok(());
    }
    let Some(dropped_before) = ALLOWANCE.lock().admit(Instant::now()) else {
        return Ok(());
    };
    let mut message = words.collect::<Vec<_>>().join(&b' ');
    message.truncate(MAX_MESSAGE_BYTES);
    let text = String::from_utf8_lossy(&message);
    if is_detail {
        debug!(?text, dropped_before, "a client's script called redis.log");
    } else {
        info!(?text, dropped_before, "a client's script called redis.log");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn admit_counts_what_it_drops_until_the_next_period() {
        let (mut allowance, start) = (Allowance::NEW, Instant::now());
        for _ in 0..MAX_MESSAGES_PER_PERIOD {
            assert_eq!(allowance.admit(start), Some(0));
        }
        assert_eq!(allowance.admit(start), None);
        assert_eq!(allowance.admit(start + PERIOD / 2), None);
        assert_eq!(allowance.admit(start + PERIOD), Some(2));
        assert_eq!(allowance.admit(start + PERIOD), Some(0));
    }
}

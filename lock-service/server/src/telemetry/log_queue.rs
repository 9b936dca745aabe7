//! Keeps a node working while nobody reads its standard error. Log lines wait in a queue, from which a thread of its own
//! writes them. If the queue is full, new lines are dropped and counted.

use std::io::Write;
use std::sync::mpsc;
use std::time::Duration;

use metrics::counter;
use tracing_appender::non_blocking::{ErrorCounter, NonBlocking, NonBlockingBuilder, WorkerGuard};

use crate::telemetry::metrics::DROPPED_LOG_LINES;

/// The log target for messages that every filter lets through, such as the reason why the process ends.
pub const ALWAYS: &str = "palisaded";
const MAX_LINES: usize = 10_000;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// When the process ends, the lines in the queue have this long to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

pub struct LogQueue {
    pub writer: NonBlocking,
    thread: WorkerGuard,
}

impl LogQueue {
    /// Starts the thread that writes to `output`. From now on, panics are logged, because Rust's own panic message would
    /// wait for standard error.
    pub fn start(output: impl Write + Send + 'static) -> Self {
        let (writer, thread) = NonBlockingBuilder::default()
            .buffered_lines_limit(MAX_LINES)
            .lossy(true)
            .thread_name("palisade-log")
            .finish(output);
        std::panic::set_hook(Box::new(|panic| {
            let backtrace = std::backtrace::Backtrace::capture();
            tracing::error!(target: ALWAYS, %backtrace, "{panic}");
        }));
        Self { writer, thread }
    }

    /// Writes the remaining lines, unless that takes too long.
    pub fn flush(self) {
        // Dropping the guard flushes. If that fails, the guard prints to standard output, which may be blocked too.
        let (done, wait) = mpsc::sync_channel::<()>(0);
        std::thread::spawn(move || drop((self.thread, done)));
        // The channel closes when the guard is gone. There is nothing else to do, whichever happens first.
        let _ = wait.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Publishes the number of dropped lines as a metric. Also logs it, when the log works again. Never returns.
pub async fn count_dropped_lines(dropped: ErrorCounter) {
    let metric = counter!(DROPPED_LOG_LINES);
    let (mut seen, mut logged) = (0, 0);
    loop {
        let total = dropped.dropped_lines();
        metric.absolute(total as u64);
        // Wait until the total stops rising. If this line is dropped too, the total rises, and the line is tried again.
        if total > logged && total == seen {
            tracing::warn!(
                total,
                "log lines were dropped, because standard error was not read in time"
            );
            logged = total;
        }
        seen = total;
        tokio::time::sleep(COUNT_INTERVAL).await;
    }
}

//! A thread for IO that can block for ever, such as a write to a stalled disk or to a full pipe.
//!
//! Its owner starts it before the work, because the work may use up the limit of threads that it shares with us.

use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use nix::sys::signal::{SigSet, SigmaskHow};

const MAX_QUEUED_JOBS: usize = 1_024;

#[derive(Debug, Clone)]
pub(crate) struct IoThread(SyncSender<Box<dyn FnOnce() + Send>>);

impl IoThread {
    pub(crate) fn start() -> io::Result<Self> {
        let (jobs, queue) = sync_channel::<Box<dyn FnOnce() + Send>>(MAX_QUEUED_JOBS);
        // The thread inherits this mask. A signal for a thread that is stuck in the kernel would never be handled.
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
        let thread = std::thread::Builder::new().spawn(|| queue.into_iter().for_each(|job| job()));
        mask.thread_set_mask()?;
        thread.map(|_| Self(jobs))
    }

    /// Queues a job. Drops it, and returns false, if the queue is full.
    pub(crate) fn submit(&self, job: impl FnOnce() + Send + 'static) -> bool {
        self.0.try_send(Box::new(job)).is_ok()
    }

    /// Waits for the jobs that were submitted so far. Returns whether they have finished in time.
    pub(crate) fn wait_for_jobs(&self, timeout: Duration) -> bool {
        let (sender, finished) = sync_channel(1);
        // Sending fails after the timeout.
        self.submit(move || _ = sender.send(())) && finished.recv_timeout(timeout).is_ok()
    }
}

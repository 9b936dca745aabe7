//! Standard error of a process that must stop work in time. After [`start`], a thread writes the messages, so a stalled
//! disk or a full pipe blocks only that thread.

use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::process::Stdio;
use std::sync::OnceLock;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rustix::fs::{AtFlags, FileType, StatxFlags, statx};

use crate::io_thread::IoThread;

/// A file that takes longer than this for a small change counts as stalled. It is well within a lease's safety margin.
pub(crate) const STALL_TIME: Duration = Duration::from_millis(100);
/// How long the last messages may delay the exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static THREAD: OnceLock<IoThread> = OnceLock::new();

pub(crate) fn start() -> io::Result<()> {
    let thread = IoThread::start()?;
    THREAD.get_or_init(|| thread);
    Ok(())
}

/// Queues the text, or drops it if the queue is full. Returns false before [`start`].
pub(crate) fn queue(text: &[u8]) -> bool {
    let Some(thread) = THREAD.get() else {
        return false;
    };
    let text = text.to_vec();
    // There is nowhere else to report a failure.
    thread.submit(move || _ = io::stderr().write_all(&text));
    true
}

/// Lets the queued messages come before the output of a command that is about to start.
pub(crate) fn catch_up() {
    wait_for_thread(STALL_TIME);
}

/// Call this before the process exits.
pub(crate) fn flush() {
    wait_for_thread(FLUSH_TIMEOUT);
}

fn wait_for_thread(timeout: Duration) -> bool {
    THREAD.get().is_none_or(|it| it.wait_for_jobs(timeout))
}

/// Standard output and standard error for a hook that stops work. They are ours, unless a write would block the hook.
pub(crate) fn outputs_for_hook() -> [Stdio; 2] {
    let (stdout, stderr) = (io::stdout(), io::stderr());
    let outputs = [stdout.as_fd(), stderr.as_fd()];
    // poll(2) calls every file writable. But on a stalled file system, even an empty write blocks.
    if let Some(thread) = THREAD.get() {
        for file in outputs.into_iter().filter(|output| is_file(*output)) {
            if let Ok(file) = file.try_clone_to_owned() {
                thread.submit(move || _ = nix::unistd::write(file, &[]));
            }
        }
    }
    let is_stalled = !wait_for_thread(STALL_TIME);
    outputs.map(|output| {
        let mut ready = [PollFd::new(output, PollFlags::POLLOUT)];
        // A pipe without a reader has POLLERR, and would kill the hook with SIGPIPE.
        let is_writable = poll(&mut ready, PollTimeout::ZERO).is_ok()
            && ready[0].revents() == Some(PollFlags::POLLOUT);
        if is_writable && !(is_stalled && is_file(output)) {
            Stdio::inherit()
        } else {
            Stdio::null()
        }
    })
}

/// fstat(2) could wait for a file server, and lseek(2) for a blocked write.
fn is_file(output: BorrowedFd) -> bool {
    let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
    let status = statx(output, "", flags, StatxFlags::TYPE);
    status.is_ok_and(|it| FileType::from_raw_mode(it.stx_mode.into()).is_file())
}

/// The writer for `PALISADE_LOG`.
pub(crate) struct Writer;

impl Write for Writer {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        if queue(text) {
            return Ok(text.len());
        }
        io::stderr().write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

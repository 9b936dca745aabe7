//! Tells whether a call has waited for the disk. A copy of the files cannot show that, because it includes the page cache.
//!
//! Nothing becomes durable unless a thread sleeps until the disk or another thread has finished, and Linux counts the sleeps.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A single call may sleep for another reason, or find the disk finished before it sleeps.
pub(super) const CALLS: usize = 16;

/// Compares [`CALLS`] calls with as many real syncs.
pub(super) struct DiskWaits {
    file: File,
    calls_that_slept: usize,
    syncs_that_slept: usize,
}

impl DiskWaits {
    pub fn new(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            file: tempfile::tempfile_in(directory)?,
            calls_that_slept: 0,
            syncs_that_slept: 0,
        })
    }

    pub fn observe(&mut self, call: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.calls_that_slept += usize::from(sleeps(call)?);
        self.file.write_all_at(&[1], 0)?;
        self.syncs_that_slept += usize::from(sleeps(|| self.file.sync_data())?);
        Ok(())
    }

    /// `false` if a real sync does not wait either, as on a tmpfs.
    pub fn calls_skip_the_disk(&self) -> bool {
        self.syncs_that_slept >= CALLS - 1 && self.calls_that_slept <= CALLS / 2
    }
}

fn sleeps(call: impl FnOnce() -> io::Result<()>) -> io::Result<bool> {
    let count = || {
        let status = fs::read_to_string("/proc/thread-self/status")?;
        let line = status.lines().find(|it| it.starts_with("voluntary_ctxt"));
        io::Result::Ok(line.map(str::to_owned))
    };
    let before = count()?;
    call()?;
    Ok(count()? != before)
}

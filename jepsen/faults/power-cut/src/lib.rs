//! Simulates power cuts: a process loses what it did not sync.
//!
//! After `kill -9`, everything that the process wrote is still in the kernel's page cache. Only a
//! power cut loses it, so only a power cut shows whether a program synced what it acknowledged.
//! This crate simulates one. The kernel holds back the system calls with which the program under
//! test changes or syncs files (seccomp, without root) until this process has noted what is durable.
//! After the program was killed, [`Cut::apply`] restores the directory to that state.
//! This works for every program: C, Go, Java, static ones.
//!
//! ```no_run
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! use power_cut::Cut;
//! use std::process::Command;
//!
//! let cut = Cut::begin("/tmp/run/data", "/tmp/run/kept")?;
//! let mut command = Command::new("palisaded");
//! cut.env_for(&mut command);
//! let mut child = command.spawn()?;
//! // ... have it acknowledge something ...
//! child.kill()?; // SIGKILL
//! child.wait()?;
//! println!("{}", cut.apply()?); // and start it again on what is left
//! # Ok(())
//! # }
//! ```
//!
//! # What survives a cut
//!
//! Only what POSIX guarantees:
//!
//! * Everything that was there at [`Cut::begin`], or after the last [`Cut::apply`].
//! * Of a file: its length and content when its last successful `fsync` or `fdatasync` **began**.
//!   What was appended since is cut off; what was overwritten in place, truncated, zeroed or punched
//!   out since is put back. A file that was never synced is empty.
//! * Of a directory: its entries when its last successful `fsync` began. What was created since is
//!   gone (even if the file itself was synced), what was renamed since has its old name, what was
//!   unlinked since is back. A directory that was never synced is empty. The top directory itself
//!   always survives. [`Cut::keeping_names`] is more lenient, as today's file systems are.
//! * After an `fsync` that failed with `EIO`, `ENOSPC` or `EDQUOT`, no later sync of that file counts, although it
//!   returns 0: the kernel marks the pages clean and forgets them.
//!
//! A write is durable when it ends if the file was opened with `O_SYNC` or `O_DSYNC`, or the call has `RWF_SYNC` or
//! `RWF_DSYNC`. `msync` with `MS_SYNC` counts as a `fdatasync` of the file, `sync` and `syncfs` as a sync of everything.
//! `sync_file_range` and `MS_ASYNC` do not count, because they promise nothing. What a program wrote through `mmap` since
//! the last sync is put back.
//!
//! # A full disk
//!
//! After [`Cut::set_full`], writes to files under the directory, and reservations of space for them, fail
//! with `ENOSPC` and change nothing. That includes writes over existing bytes, which need new blocks on
//! file systems that copy on write. Files can be created, because a disk runs out of blocks long before its
//! directories are full.
//!
//! # What this does not model
//!
//! * **Most partial losses.** A real cut may keep any part of what was not synced. Examples are the first part of each
//!   file's changes and the names of new files (which [`Cut::apply_torn`] models), the second of two pages, or an unlink
//!   without the rename before it. [`Cut::apply`] keeps nothing that was not synced, and a plain `kill -9` keeps everything.
//! * **Some writes through `mmap`.** `apply` fails if a mapped file is larger than 256 MiB, or if
//!   [`Cut::check_mappings`] has found a mapping that only `mprotect` made writable.
//! * **Rare calls.** `io_uring` and `io_submit` fail with `ENOSYS`, as in many containers. If the program collapses or
//!   inserts a range of a durable file (`fallocate`), `apply` fails.
//! * Owners, extended attributes, times and modes of files are not restored (modes of directories are). Hard links
//!   count as one file. Sockets, pipes and devices in the directory vanish.
//! * One program at a time may change one file. Its children count as the program itself. 32-bit
//!   programs are not watched.
//! * On btrfs RocksDB leaves out directory syncs that btrfs does not need; this model needs them.
//!
//! Hard links in another folder keep the durable files alive. That folder must be on the same file system as the
//! directory. The crate needs Linux 5.9 or later on x86-64 or aarch64. If the watching process ends, the program's
//! writes fail with `ENOSYS`.
#![allow(
    missing_docs,
    reason = "only tests and the harness use this crate: comments say what the names do not"
)]

mod cut;
mod disk;
mod durable;
mod error;
mod hard_links;
mod report;
mod sys;
mod watch;

pub use cut::{Cut, Tear};
pub use disk::Fsync;
pub use error::{Error, Result};
pub use report::Report;
pub use watch::check_support;

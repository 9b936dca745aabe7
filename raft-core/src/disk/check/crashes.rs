//! Finds the files that a crash in the middle of a call would leave.
//!
//! No code of ours runs between two commits of a machine, so there are three ways to get the files of that instant:
//!
//! | the commits | the files between them |
//! |---|---|
//! | go to different files | follow from the order in which the files were written: [`Call::between_files`] |
//! | are appended to one file | are those at the end, with the last commit torn: [`Call::torn`] |
//! | overwrite one file | are copied by another thread: [`Call::sampled`] |
//!
//! Only the last depends on timing, so it is repeated with many batches.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::panic::resume_unwind;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use itertools::Itertools;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use rustix::io::Errno;

use super::files::{Content, Files};
use crate::disk::directory;
use crate::error::with_context;

/// The pause of a thread that looks at a machine during a call.
pub(super) const SAMPLE_PAUSE: Duration = Duration::from_micros(20);
/// Each costs a start of the machine.
const MAX_SAMPLES: usize = 2;
/// More than a separator, without which the last record might still be valid.
const TORN_BYTES: usize = 8;

/// What a call has done to the machine's files.
pub(super) struct Call {
    before: Files,
    pub after: Files,
    /// The copies in between that have lasted longest.
    pub sampled: Vec<Files>,
    /// The paths that each operation has changed, in order. A rename has two.
    operations: Vec<Vec<PathBuf>>,
}

impl Call {
    pub fn watch<T>(root: &Path, call: impl FnOnce() -> io::Result<T>) -> io::Result<(T, Self)> {
        let watcher = Watcher::new(root).map_err(|error| with_context("inotify", error))?;
        let before = Files::read(root)?;
        let (result, sampled) = thread::scope(|scope| {
            let (is_running, has_returned) = mpsc::sync_channel(0);
            let before = &before;
            let sampler = scope.spawn(move || sample(root, before, &has_returned));
            let result = call();
            drop(is_running);
            let sampled = sampler.join().unwrap_or_else(|panic| resume_unwind(panic));
            io::Result::Ok((result?, sampled?))
        })?;
        let after = Files::read(root)?;
        let call = Self {
            sampled: sampled.into_iter().filter(|it| *it != after).collect(),
            operations: watcher.operations()?,
            before,
            after,
        };
        Ok((result, call))
    }

    /// The files at each instant at which some were finished, and the others were still untouched.
    pub fn between_files(&self) -> Vec<Files> {
        let paths = |operations: &'_ [Vec<PathBuf>]| -> BTreeSet<PathBuf> {
            operations.iter().flatten().cloned().collect()
        };
        // A write to mapped memory is not reported, so its place in the order is unknown.
        let reported = paths(&self.operations);
        if !self
            .before
            .changed(&self.after)
            .all(|it| reported.contains(it))
        {
            return Vec::new();
        }
        let at = |operation| {
            let (earlier, later) = self.operations.split_at(operation);
            let (finished, untouched) = (paths(earlier), paths(later));
            finished.is_disjoint(&untouched).then(|| {
                let mut files = self.before.clone();
                for path in finished {
                    match self.after.0.get(&path) {
                        Some(content) => files.0.insert(path, content.clone()),
                        None => files.0.remove(&path),
                    };
                }
                files
            })
        };
        (1..self.operations.len()).filter_map(at).collect()
    }

    /// If the call has only extended one file, returns the files without the last bytes that it has written. A crash leaves
    /// the first if the machine appends, and the second if it sets the file's length before it writes.
    pub fn torn(&self) -> Option<[Files; 2]> {
        let path = self.before.changed(&self.after).exactly_one().ok()?;
        let (
            Content::File {
                bytes: old,
                length: old_length,
            },
            Content::File { bytes, length },
        ) = (self.before.0.get(path)?, self.after.0.get(path)?)
        else {
            return None;
        };
        let old_length = *old_length as usize;
        if bytes.len() <= old_length || !bytes.starts_with(old) {
            return None;
        }
        let kept = &bytes[..bytes.len().saturating_sub(TORN_BYTES).max(old_length)];
        Some([kept.len() as u64, *length].map(|length| {
            let (mut files, bytes) = (self.after.clone(), kept.to_vec());
            files
                .0
                .insert(path.clone(), Content::File { bytes, length });
            files
        }))
    }
}

/// Copies the files until the call has returned. A copy counts if the next one is equal.
fn sample(
    root: &Path,
    before: &Files,
    has_returned: &mpsc::Receiver<()>,
) -> io::Result<Vec<Files>> {
    let mut longest = Vec::<(Duration, Files)>::new();
    let (mut last, mut since, mut lasted) = (None, Instant::now(), None);
    loop {
        let is_running = has_returned.recv_timeout(SAMPLE_PAUSE) == Err(RecvTimeoutError::Timeout);
        let files = Files::read_once(root)?;
        if files == last {
            lasted = Some(since.elapsed());
        } else {
            let ended = std::mem::replace(&mut last, files).filter(|it| it != before);
            longest.extend(lasted.take().zip(ended));
            longest.sort_by_key(|(lasted, _)| Reverse(*lasted));
            longest.truncate(MAX_SAMPLES);
            since = Instant::now();
        }
        if !is_running {
            return Ok(longest.into_iter().map(|(_, files)| files).collect());
        }
    }
}

/// Records the order of the changes in a directory and its subdirectories.
struct Watcher {
    inotify: OwnedFd,
    /// The relative paths, by watch descriptor.
    directories: BTreeMap<i32, PathBuf>,
}

impl Watcher {
    fn new(root: &Path) -> io::Result<Self> {
        let inotify = inotify::init(CreateFlags::CLOEXEC | CreateFlags::NONBLOCK)?;
        let changes =
            WatchFlags::CREATE | WatchFlags::MODIFY | WatchFlags::DELETE | WatchFlags::MOVE;
        let mut directories = BTreeMap::new();
        directory::walk(root, &mut |path, metadata| {
            if metadata.is_dir() {
                let name = path.strip_prefix(root).map_err(io::Error::other)?;
                directories.insert(
                    inotify::add_watch(&inotify, path, changes)?,
                    name.to_owned(),
                );
            }
            Ok(())
        })?;
        Ok(Self {
            inotify,
            directories,
        })
    }

    /// Returns none if the order is unknown, because there were too many or a directory has changed.
    fn operations(self) -> io::Result<Vec<Vec<PathBuf>>> {
        let mut buffer = [MaybeUninit::uninit(); 4096];
        let mut events = inotify::Reader::new(&self.inotify, &mut buffer);
        let mut operations = Vec::<Vec<PathBuf>>::new();
        loop {
            let event = match events.next() {
                Err(Errno::AGAIN) => return Ok(operations),
                event => event?,
            };
            let place = self.directories.get(&event.wd()).zip(event.file_name());
            let Some((directory, name)) =
                place.filter(|_| !event.events().contains(ReadFlags::ISDIR))
            else {
                return Ok(Vec::new());
            };
            let path = directory.join(OsStr::from_bytes(name.to_bytes()));
            match operations.last_mut() {
                Some(rename) if event.events().contains(ReadFlags::MOVED_TO) => rename.push(path),
                _ => operations.push(vec![path]),
            }
        }
    }
}

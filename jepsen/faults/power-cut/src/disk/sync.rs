//! Notes what each sync makes durable, and makes syncs slow or fail if the test asks for it.

use super::{Disk, own_descriptor};
use crate::durable::{DirectoryId, Durable, DurableFile, Entry, EntryKind, Inode, files_among};
use crate::hard_links::directory_id;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// If a program has this in its environment, its syncs act as [`Fsync::Lie`], unless the test asked for another fault.
const LIE_VARIABLE: &[u8] = b"POWER_CUT_FSYNC=lie";

/// What `fsync` and `fdatasync` do for files and directories under the cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Fsync {
    #[default]
    Honest,
    /// They return 0 immediately, and nothing becomes durable, as on a disk that ignores flushes of
    /// its cache.
    Lie,
    /// After this many more syncs, all further ones fail with `EIO`.
    FailAfter(u64),
    /// They work after a pause, as on a slow disk.
    Slow(Duration),
    /// They do not return until something else is set, as on a disk that has stopped answering. Then they work.
    Hang,
}

#[derive(Debug, Clone, Copy)]
enum Target {
    File(Inode),
    Directory(DirectoryId),
}

/// The moment at which a sync began, and what the sync covers.
type Begun = (u64, Covered);

enum Covered {
    File(Inode, u64),
    Directory(DirectoryId, Vec<Entry>),
}

impl Disk {
    /// Syncs an open file or directory for the program's `thread`, or injects the fault that the test asked for.
    pub(crate) fn sync(&self, file: &File, only_data: bool, thread: u32) -> io::Result<()> {
        let descriptor = own_descriptor(file);
        let mut begun = None;
        if let Some(target) = self.sync_target(&descriptor) {
            if let Some(answer) = self.disturb(&descriptor, target, thread) {
                return answer;
            }
            let noted = self.begin_sync(&descriptor, target);
            begun = self.unwrap_or_give_up("noting what a sync covers", noted);
        }
        let result = if only_data {
            file.sync_data()
        } else {
            file.sync_all()
        };
        if let Some(Some(begun)) = begun {
            let noted = self.end_sync(&descriptor, begun, &result);
            self.unwrap_or_give_up("noting what was synced", noted);
        }
        result
    }

    pub(crate) fn sync_tree(&self, directory: &Path, thread: u32) -> io::Result<()> {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            let synced = match kind {
                _ if kind.is_dir() => self.sync_tree(&entry.path(), thread),
                _ if kind.is_file() => {
                    File::open(entry.path()).and_then(|file| self.sync(&file, false, thread))
                }
                _ => Ok(()),
            };
            // The program may remove files meanwhile.
            if let Err(error) = synced
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        self.sync(&File::open(directory)?, false, thread)
    }

    /// The file or directory that a descriptor refers to, if it is under the directory.
    fn sync_target(&self, descriptor: &Path) -> Option<Target> {
        let metadata = fs::metadata(descriptor).ok()?;
        let durable = self.durable.lock();
        let (target, is_known) = match metadata.dev() == self.device {
            true if metadata.is_file() => {
                let file = Inode(metadata.ino());
                (Target::File(file), durable.files.contains_key(&file))
            }
            true if metadata.is_dir() => {
                let id = directory_id(&metadata);
                let is_known = durable.directories.contains_key(&id);
                (Target::Directory(id), is_known)
            }
            _ => return None,
        };
        (is_known || self.is_in_directory(descriptor)).then_some(target)
    }

    /// Injects the requested fault into a synchronous write. The result has the same meaning as that of `disturb`.
    pub(crate) fn disturb_write(&self, descriptor: &Path, thread: u32) -> Option<io::Result<()>> {
        let target = self.sync_target(descriptor)?;
        self.disturb(descriptor, target, thread)
    }

    /// Injects the fault that the test asked for. Returns the result of a faked sync, or `None` if the sync must run.
    fn disturb(&self, descriptor: &Path, target: Target, thread: u32) -> Option<io::Result<()>> {
        let fsync = match &mut *self.fsync.lock() {
            Fsync::FailAfter(more @ 1..) => {
                *more -= 1;
                Fsync::Honest
            }
            fsync => *fsync,
        };
        // A thread that has just been killed has no environment.
        let environment = || fs::read(format!("/proc/{thread}/environ")).unwrap_or_default();
        let lies = || {
            environment()
                .split(|byte| *byte == 0)
                .any(|variable| variable == LIE_VARIABLE)
        };
        let fsync = match fsync {
            Fsync::Honest if lies() => Fsync::Lie,
            Fsync::Honest => return None,
            fsync => fsync,
        };
        self.disturbed_syncs.fetch_add(1, Ordering::Relaxed);
        match fsync {
            Fsync::Honest => None,
            Fsync::Slow(pause) => {
                std::thread::sleep(pause);
                None
            }
            Fsync::Hang => {
                while *self.fsync.lock() == Fsync::Hang {
                    std::thread::sleep(Duration::from_millis(10));
                }
                None
            }
            Fsync::Lie => {
                self.durable.lock().report.lied_syncs += 1;
                Some(Ok(()))
            }
            Fsync::FailAfter(_) => {
                let noted = self.mark_failed(descriptor, target);
                self.unwrap_or_give_up("keeping a file", noted);
                Some(Err(io::Error::from_raw_os_error(libc::EIO)))
            }
        }
    }

    /// Starts to track a file if necessary, and returns its state. `None` if it has no name, so that it cannot survive.
    pub(super) fn track_file<'d>(
        &self,
        durable: &'d mut Durable,
        descriptor: &Path,
        file: Inode,
    ) -> io::Result<Option<&'d mut DurableFile>> {
        if !durable.files.contains_key(&file) && !self.hard_links.pin_open(descriptor, file)? {
            return Ok(None);
        }
        Ok(Some(durable.files.entry(file).or_default()))
    }

    /// Lists an open directory, and starts to track its files. Returns `None` if the directory was removed.
    fn track_entries(
        &self,
        durable: &mut Durable,
        descriptor: &Path,
    ) -> io::Result<Option<Vec<Entry>>> {
        let entries = match self.hard_links.list(descriptor) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            entries => entries?,
        };
        for file in files_among(&entries) {
            durable.files.entry(file).or_default();
        }
        Ok(Some(entries))
    }

    /// Records that a sync begins. Returns `None` if nothing that the sync covers can survive.
    fn begin_sync(&self, descriptor: &Path, target: Target) -> io::Result<Option<Begun>> {
        let mut durable = self.durable.lock();
        let covers = match target {
            Target::File(file) => {
                let Some(known) = self.track_file(&mut durable, descriptor, file)? else {
                    return Ok(None);
                };
                let length_bytes = fs::metadata(descriptor)?.len();
                known.protected_bytes = known.protected_bytes.max(length_bytes);
                known.syncs_running += 1;
                Covered::File(file, length_bytes)
            }
            Target::Directory(directory) => {
                let Some(entries) = self.track_entries(&mut durable, descriptor)? else {
                    return Ok(None);
                };
                durable.directory_syncs_running += 1;
                Covered::Directory(directory, entries)
            }
        };
        let at = durable.next_moment();
        if let Covered::File(file, _) = covers {
            // The sync does not cover what the program writes through `mmap` from now on, so save the file.
            let now = durable.next_moment();
            let known = durable.files.get_mut(&file);
            if let Some(known) = known.filter(|known| known.is_mapped) {
                self.save_mapped(known, file, now)?;
            }
        }
        Ok(Some((at, covers)))
    }

    fn end_sync(
        &self,
        descriptor: &Path,
        (began, covers): Begun,
        result: &io::Result<()>,
    ) -> io::Result<()> {
        let mut guard = self.durable.lock();
        let durable = &mut *guard;
        let keeps_names = self.keeps_names.load(Ordering::Relaxed);
        let errno = result.as_ref().err().and_then(io::Error::raw_os_error);
        let target = match covers {
            Covered::File(file, length_bytes) => {
                // The entry exists: a file is not forgotten while one of its syncs runs.
                let known = durable.files.entry(file).or_default();
                known.syncs_running -= 1;
                if result.is_ok() && !known.failed {
                    known.synced(length_bytes, began);
                    durable.report.syncs += 1;
                }
                if result.is_ok() && keeps_names {
                    self.keep_names(durable, descriptor)?;
                }
                Target::File(file)
            }
            Covered::Directory(directory, mut entries) => {
                durable.directory_syncs_running -= 1;
                if result.is_ok() && keeps_names {
                    // List the directory again, or the names of files that were synced meanwhile would be lost.
                    let now = self.track_entries(durable, descriptor)?;
                    entries = now.unwrap_or(entries);
                }
                let known = durable.directories.entry(directory).or_default();
                if result.is_ok() && !known.failed && began > known.synced_at {
                    known.synced_at = began;
                    let before = std::mem::replace(&mut known.entries, entries);
                    durable.report.syncs += 1;
                    for file in files_among(&before) {
                        self.forget_if_gone(durable, file)?;
                    }
                }
                Target::Directory(directory)
            }
        };
        drop(guard);
        match errno {
            Some(libc::EIO | libc::ENOSPC | libc::EDQUOT) => self.mark_failed(descriptor, target),
            _ => Ok(()),
        }
    }

    /// Makes the names that lead to a synced file durable.
    pub(super) fn keep_names(&self, durable: &mut Durable, descriptor: &Path) -> io::Result<()> {
        let path = fs::read_link(descriptor)?;
        for (child, folder) in path.ancestors().zip(path.ancestors().skip(1)) {
            if !folder.starts_with(&self.directory) {
                break;
            }
            // The file may have been renamed or removed meanwhile.
            let (Ok(metadata), Some(name), Some(kind)) = (
                fs::metadata(folder),
                child.file_name(),
                self.hard_links.entry(child)?,
            ) else {
                break;
            };
            if let EntryKind::File(file) = kind {
                durable.files.entry(file).or_default();
            }
            let id = directory_id(&metadata);
            let known = durable.directories.entry(id).or_default();
            if !known.failed {
                let name = name.to_owned();
                known.entries.retain(|other| other.name != name);
                known.entries.push(Entry { name, kind });
            }
        }
        Ok(())
    }

    /// Forgets a file that no durable directory lists and that has no name left.
    fn forget_if_gone(&self, durable: &mut Durable, file: Inode) -> io::Result<()> {
        let known = durable.files.get(&file);
        let mut directories = durable.directories.values();
        // A running sync of another directory may be about to list the file.
        if known.is_none_or(|known| known.syncs_running > 0)
            || durable.directory_syncs_running > 0
            || directories.any(|known| files_among(&known.entries).any(|listed| listed == file))
            || self.hard_links.has_other_names(file)?
        {
            return Ok(());
        }
        durable.files.remove(&file);
        self.hard_links.remove(file)
    }

    /// Records that a sync failed. Later syncs of the same file or directory make nothing durable.
    fn mark_failed(&self, descriptor: &Path, target: Target) -> io::Result<()> {
        let mut durable = self.durable.lock();
        match target {
            Target::File(file) => match self.track_file(&mut durable, descriptor, file)? {
                Some(known) => known.failed = true,
                None => return Ok(()),
            },
            Target::Directory(directory) => {
                durable.directories.entry(directory).or_default().failed = true;
            }
        }
        durable.report.failed_syncs += 1;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Cut;
    use crate::disk::Span;
    use std::os::unix::fs::FileExt;

    /// Calls the disk directly, to change a file during a sync of this file. A process could only do that by chance.
    struct ByHand {
        folder: tempfile::TempDir,
        cut: Cut,
    }

    impl ByHand {
        fn begin() -> ByHand {
            let folder = tempfile::tempdir().unwrap();
            let cut = Cut::begin(folder.path().join("data"), folder.path().join("kept")).unwrap();
            cut.disk.attach();
            ByHand { folder, cut }
        }

        /// Begins with a file `log` whose name is durable, and whose content `AAAA` is not.
        fn with_log() -> (ByHand, File) {
            let by_hand = ByHand::begin();
            let file = by_hand.create("log");
            by_hand.write_at(&file, 0, "AAAA");
            by_hand.sync(&File::open(by_hand.cut.directory()).unwrap());
            (by_hand, file)
        }

        fn create(&self, name: &str) -> File {
            File::create(self.folder.path().join("data").join(name)).unwrap()
        }

        fn begin_sync(&self, file: &File) -> Begun {
            let descriptor = own_descriptor(file);
            let target = self.cut.disk.sync_target(&descriptor).unwrap();
            let begun = self.cut.disk.begin_sync(&descriptor, target);
            begun.unwrap().unwrap()
        }

        fn end_sync(&self, file: &File, begun: Begun, result: &io::Result<()>) {
            let ended = self.cut.disk.end_sync(&own_descriptor(file), begun, result);
            ended.unwrap();
        }

        fn sync(&self, file: &File) {
            self.end_sync(file, self.begin_sync(file), &Ok(()));
        }

        fn write_at(&self, file: &File, offset: u64, text: &str) {
            let span = Span::At(offset, text.len() as u64);
            self.cut.disk.before_change(&own_descriptor(file), span);
            file.write_all_at(text.as_bytes(), offset).unwrap();
        }

        fn content_after_cut(&self, name: &str) -> String {
            self.cut.apply().unwrap();
            fs::read_to_string(self.folder.path().join("data").join(name)).unwrap()
        }
    }

    #[test]
    fn cut_restores_writes_during_the_first_sync() {
        let (by_hand, file) = ByHand::with_log();
        let begun = by_hand.begin_sync(&file);
        by_hand.write_at(&file, 1, "BB");
        by_hand.write_at(&file, 4, "CC");
        by_hand.end_sync(&file, begun, &Ok(()));
        assert_eq!(by_hand.content_after_cut("log"), "AAAA");
    }

    #[test]
    fn sync_that_began_later_counts() {
        for first_ends_first in [true, false] {
            let (by_hand, file) = ByHand::with_log();
            let first = by_hand.begin_sync(&file);
            by_hand.write_at(&file, 4, "BBBB");
            let second = by_hand.begin_sync(&file);
            let (one, other) = if first_ends_first {
                (first, second)
            } else {
                (second, first)
            };
            by_hand.end_sync(&file, one, &Ok(()));
            by_hand.write_at(&file, 4, "CC");
            by_hand.end_sync(&file, other, &Ok(()));
            by_hand.write_at(&file, 6, "DD");
            assert_eq!(by_hand.content_after_cut("log"), "AAAABBBB");
        }
    }

    #[test]
    fn failed_sync_makes_nothing_durable() {
        let (by_hand, file) = ByHand::with_log();
        by_hand.sync(&file);
        by_hand.write_at(&file, 4, "BBBB");
        let begun = by_hand.begin_sync(&file);
        let failed = Err(io::Error::from_raw_os_error(libc::EIO));
        by_hand.end_sync(&file, begun, &failed);
        by_hand.sync(&file);
        assert_eq!(by_hand.content_after_cut("log"), "AAAA");
    }

    #[test]
    fn sync_misses_names_made_while_it_runs() {
        let by_hand = ByHand::begin();
        let data = by_hand.folder.path().join("data");
        let folder = File::open(&data).unwrap();
        let kept = by_hand.create("kept");
        by_hand.sync(&kept);
        let begun = by_hand.begin_sync(&folder);
        by_hand.create("late");
        by_hand.end_sync(&folder, begun, &Ok(()));
        assert_eq!(by_hand.content_after_cut("kept"), "");
        assert!(!data.join("late").exists());
    }
}

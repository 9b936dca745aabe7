//! Replaces a user's file atomically, so that the same users and links reach it.

use std::ffi::OsStr;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{self, Path, PathBuf};

use rustix::fs::{Mode, OFlags, XattrFlags, fsetxattr, getxattr, open, readlinkat};
use rustix::io::Errno;
use rustix::process::geteuid;
use tempfile::NamedTempFile;

const ACL: &str = "system.posix_acl_access";
/// The tag of an ACL's entry for other users.
const ACL_OTHER: [u8; 2] = 0x20_u16.to_le_bytes();
/// The permissions of users who are neither the owner nor in the group.
const OTHERS: u8 = 0o7;
const MAX_ATTRIBUTE_BYTES: usize = 64 << 10;
/// The mode of a directory such as /tmp: sticky, and writable by all.
const SHARED_DIRECTORY: u32 = 0o1002;
/// The same limit as in Linux.
const MAX_LINKS: usize = 40;

/// The permissions of a file that does not exist yet.
#[derive(Clone, Copy, Debug)]
pub enum NewMode {
    /// Whatever the umask allows.
    Umask,
    /// These, whatever the umask is. If they give other users no access, then these also lose it in an existing file.
    Exactly(u32),
}

/// A complete file under a temporary name, beside the path that it will get. If it is dropped, it is removed.
#[derive(Debug)]
pub struct Replacement {
    partial: NamedTempFile,
    path: PathBuf,
    keeps_owner: bool,
}

impl Replacement {
    /// Writes the new file, with the owner, group, mode and ACL of the one at `path`. A link at `path` is itself
    /// replaced: see [`follow_links`]. Blocking.
    ///
    /// # Errors
    /// Fails if the file cannot be written, or its permissions cannot be set.
    pub fn write(path: &Path, mode: NewMode, content: &str) -> io::Result<Self> {
        let folder = path.parent().unwrap_or(path);
        let (mut partial, for_others) = match mode {
            NewMode::Umask => {
                let all = Permissions::from_mode(0o666);
                (
                    tempfile::Builder::new()
                        .permissions(all)
                        .tempfile_in(folder)?,
                    OTHERS,
                )
            }
            NewMode::Exactly(mode) => {
                // It begins as private. A file that another user had opened meanwhile would stay readable.
                let partial = NamedTempFile::new_in(folder)?;
                // Some file systems have no modes, and reject even a call that changes nothing.
                if mode != 0o600 {
                    partial
                        .as_file()
                        .set_permissions(Permissions::from_mode(mode))?;
                }
                let is_secret = mode & u32::from(OTHERS) == 0;
                (partial, if is_secret { 0 } else { OTHERS })
            }
        };
        let keeps_owner = copy_access(path, partial.as_file(), for_others)?;
        partial.write_all(content.as_bytes())?;
        Ok(Self {
            partial,
            path: path.to_owned(),
            keeps_owner,
        })
    }

    /// `false` if this process may not give it the old file's owner or group, or if any user could have planted that
    /// file. It then has the permissions of a new file.
    pub fn keeps_owner(&self) -> bool {
        self.keeps_owner
    }

    /// Writes the content to the disk, so that a crash cannot leave a partial file. Blocking.
    ///
    /// # Errors
    /// Fails if the disk does.
    pub fn synced(self) -> io::Result<Self> {
        self.partial.as_file().sync_all()?;
        Ok(self)
    }

    /// Renames the file to its path. Blocking.
    ///
    /// # Errors
    /// After a failure, the old file stays.
    pub fn finish(self) -> io::Result<()> {
        self.partial.persist(&self.path)?;
        Ok(())
    }
}

/// Returns the path to replace in order to write to `path`: the target of a symbolic link, or else `path` itself. The
/// target need not exist. Blocking.
///
/// # Errors
/// Fails if a link belongs neither to root nor to this user, because its owner could choose which file is overwritten.
/// Also fails for a loop of links, and for a device, pipe or socket, which a rename would destroy.
pub fn follow_links(path: &Path) -> io::Result<PathBuf> {
    let mut target = path.to_owned();
    for _ in 0..=MAX_LINKS {
        let Some(next) = read_trusted_link(&target)? else {
            // This examines `path`, because the links in /proc that lead to pipes contain no real path.
            if fs::metadata(path).is_ok_and(|it| !it.is_file() && !it.is_dir()) {
                return Err(io::Error::other("it is not a regular file"));
            }
            return Ok(target);
        };
        target.pop();
        target.push(next);
    }
    Err(Errno::LOOP.into())
}

/// Returns `None` if there is no link at `path`.
fn read_trusted_link(path: &Path) -> io::Result<Option<PathBuf>> {
    // The owner and the target come from one descriptor, so that nobody can swap the link in between.
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let link = match open(path, flags, Mode::empty()) {
        // If the directory is unusable, the write reports that.
        Err(Errno::NOENT | Errno::NOTDIR | Errno::ACCESS) => return Ok(None),
        opened => File::from(opened?),
    };
    let metadata = link.metadata()?;
    if !metadata.is_symlink() {
        return Ok(None);
    }
    let owner = metadata.uid();
    if owner != 0 && owner != geteuid().as_raw() {
        let message = format!(
            "{} is a symbolic link of another user (uid {owner}). Run this command as that user, or use the link's target",
            path.display()
        );
        return Err(io::Error::new(ErrorKind::PermissionDenied, message));
    }
    let target = readlinkat(&link, "", Vec::new())?;
    Ok(Some(OsStr::from_bytes(target.as_bytes()).into()))
}

/// Takes other users' access to an open file away, before a secret is written to it. Returns whether they could read
/// it. Does nothing to a pipe or a terminal. Blocking.
///
/// # Errors
/// Fails if everybody can read the file, and this process cannot change that.
pub fn close_to_others(file: &File) -> io::Result<bool> {
    let metadata = file.metadata()?;
    if !metadata.is_file() || metadata.mode() & 0o004 == 0 {
        return Ok(false);
    }
    file.set_permissions(Permissions::from_mode(metadata.mode() & !u32::from(OTHERS)))
        .map_err(|error| {
            let message = format!(
                "everybody can read the file, and its mode cannot be changed: {error}. Use a file of your own, or a pipe"
            );
            io::Error::new(error.kind(), message)
        })?;
    Ok(true)
}

/// Gives `new` the owner, group, mode and ACL of the file at `path`, if there is one. `for_others` is the most that other
/// users may keep of their permissions. Returns `false`, and changes nothing, if this process may not give it that owner
/// or group, or if any user could have planted the file.
fn copy_access(path: &Path, new: &File, for_others: u8) -> io::Result<bool> {
    let old = match fs::metadata(path) {
        Ok(old) if old.is_file() => old,
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => return Ok(true),
    };
    let own = new.metadata()?;
    if may_be_planted(path, own.uid())? {
        return Ok(false);
    }
    // Some file systems have no owners or modes, and reject even calls that change nothing.
    let is_owner_kept = (old.uid(), old.gid()) == (own.uid(), own.gid())
        || fchown(new, Some(old.uid()), Some(old.gid())).is_ok()
        // After `chown USER FILE`, the group is still root's. That is irrelevant if the group has no access.
        || (old.uid() == own.uid() && old.mode() & 0o070 == 0);
    if !is_owner_kept {
        return Ok(false);
    }
    if old.mode() != own.mode() {
        let mode = old.mode() & (0o770 | u32::from(for_others));
        new.set_permissions(Permissions::from_mode(mode))?;
    }
    // This fails if the file has no ACL, or if its file system has none.
    let mut acl = vec![0; MAX_ATTRIBUTE_BYTES];
    if let Ok(length) = getxattr(path, ACL, &mut acl[..]) {
        // An ACL also sets the mode. After four bytes, each entry has a tag, permissions and an id.
        for entry in acl[..length].rchunks_exact_mut(8) {
            if entry.starts_with(&ACL_OTHER) {
                entry[2] &= for_others;
            }
        }
        fsetxattr(new, ACL, &acl[..length], XattrFlags::empty())?;
    }
    Ok(true)
}

/// Whether a stranger has made the file in a directory such as /tmp, perhaps to get a secret. This is the rule of
/// Linux's `fs.protected_regular`.
fn may_be_planted(path: &Path, user: u32) -> io::Result<bool> {
    let path = path::absolute(path)?;
    let directory = fs::metadata(path.parent().unwrap_or(&path))?;
    let owner = fs::symlink_metadata(&path)?.uid();
    let is_shared = directory.mode() & SHARED_DIRECTORY == SHARED_DIRECTORY;
    Ok(is_shared && owner != user && owner != directory.uid())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{chown, lchown, symlink};
    use std::os::unix::net::UnixListener;

    use nix::unistd::geteuid;

    use super::*;

    #[test]
    fn follow_links_finds_the_target_or_says_why_not() {
        let directory = tempfile::tempdir().unwrap();
        let at = |name: &str| directory.path().join(name);
        fs::create_dir(at("sub")).unwrap();
        fs::write(at("sub/file"), "").unwrap();
        let _socket = UnixListener::bind(at("socket")).unwrap();
        for (link, target) in [
            ("sub/relative", "file".into()),
            ("chain", at("sub/relative")),
            ("dangling", "missing".into()),
            ("loop", "loop".into()),
            ("special", "socket".into()),
        ] {
            symlink(target, at(link)).unwrap();
        }
        for (path, target) in [
            ("sub/file", "sub/file"),
            ("missing/file", "missing/file"),
            ("sub/relative", "sub/file"),
            ("chain", "sub/file"),
            ("dangling", "missing"),
        ] {
            assert_eq!(follow_links(&at(path)).unwrap(), at(target), "{path}");
        }
        let error = |path| follow_links(&at(path)).unwrap_err().to_string();
        assert!(error("loop").contains("Too many levels"));
        assert!(error("special").contains("not a regular file"));
        if geteuid().is_root() {
            lchown(at("sub/relative"), Some(65_534), None).unwrap();
            assert!(error("chain").contains("sub/relative is a symbolic link of another user"));
        }
    }

    #[test]
    fn file_with_a_secret_keeps_all_access_but_that_of_others() {
        let [old, new] = [(); 2].map(|()| NamedTempFile::new().unwrap());
        let replace = || {
            assert!(copy_access(old.path(), new.as_file(), 0).unwrap());
            new.as_file().metadata().unwrap().mode() & 0o777
        };
        fs::set_permissions(&old, Permissions::from_mode(0o664)).unwrap();
        assert_eq!(replace(), 0o660);
        let acl = |others: u8| {
            let me = geteuid().as_raw();
            let entries = [
                (1, 6, !0),
                (2, 4, me),
                (4, 0, !0),
                (16, 4, !0),
                (32, others, !0),
            ];
            let encode = |(tag, access, id): (u8, u8, u32)| [[tag, 0, access, 0], id.to_le_bytes()];
            let entries = entries.into_iter().flat_map(encode).flatten();
            Vec::from_iter([2, 0, 0, 0].into_iter().chain(entries))
        };
        match fsetxattr(old.as_file(), ACL, &acl(4), XattrFlags::empty()) {
            Err(Errno::NOTSUP) => return,
            set => set.unwrap(),
        }
        assert_eq!(replace(), 0o640);
        let mut found = [0; 44];
        getxattr(new.path(), ACL, &mut found[..]).unwrap();
        assert_eq!(found[..], acl(0));
    }

    #[test]
    fn new_file_gets_the_owner_and_mode_unless_the_old_one_may_be_planted() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        let replace = || {
            let new = NamedTempFile::new_in(&directory).unwrap();
            let is_kept = copy_access(&path, new.as_file(), OTHERS).unwrap();
            let new = new.as_file().metadata().unwrap();
            (is_kept, new.uid(), new.mode() & 0o7777)
        };
        let me = geteuid().as_raw();
        assert_eq!(replace(), (true, me, 0o600));
        fs::write(&path, "").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
        fs::set_permissions(&directory, Permissions::from_mode(0o1777)).unwrap();
        assert_eq!(replace(), (true, me, 0o640));
        if geteuid().is_root() {
            chown(&path, Some(65_534), Some(65_533)).unwrap();
            assert_eq!(replace(), (false, me, 0o600));
            fs::set_permissions(&directory, Permissions::from_mode(0o755)).unwrap();
            assert_eq!(replace(), (true, 65_534, 0o640));
        }
    }
}

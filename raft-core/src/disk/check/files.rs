//! Copies the files of an open machine. Such a copy is what a crash of the process would leave.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use crate::disk::directory;

const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);
const ZEROS: [u8; 4096] = [0; 4096];

/// Everything in a directory at one instant, by relative path.
#[derive(Clone, PartialEq)]
pub(super) struct Files(pub BTreeMap<PathBuf, Content>);

#[derive(Clone, PartialEq)]
pub(super) enum Content {
    Directory,
    /// Zeros follow `bytes` up to `length`. Some databases reserve much more space than they use.
    File {
        bytes: Vec<u8>,
        length: u64,
    },
}

impl Files {
    /// The machine's threads may be writing, so this reads until two passes agree.
    pub fn read(root: &Path) -> io::Result<Self> {
        let (began, mut last) = (Instant::now(), None);
        while began.elapsed() < SETTLE_TIMEOUT {
            match Self::read_once(root)? {
                Some(files) if last.as_ref() == Some(&files) => return Ok(files),
                files => last = files,
            }
        }
        Err(io::Error::other(format!(
            "the machine's files cannot be copied, because they have kept changing for {SETTLE_TIMEOUT:?}"
        )))
    }

    /// The result may mix several instants. `None` if a file has vanished meanwhile.
    pub fn read_once(root: &Path) -> io::Result<Option<Self>> {
        let mut files = BTreeMap::new();
        let walked = directory::walk(root, &mut |path, metadata| {
            let name = path.strip_prefix(root).map_err(io::Error::other)?;
            if metadata.is_dir() {
                files.insert(name.to_owned(), Content::Directory);
            } else if metadata.is_file() {
                files.insert(name.to_owned(), Content::of(fs::read(path)?));
            }
            Ok(())
        });
        match walked {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            walked => walked.map(|()| Some(Self(files))),
        }
    }

    pub fn write(&self, root: &Path) -> io::Result<()> {
        for (name, content) in &self.0 {
            match content {
                Content::Directory => fs::create_dir_all(root.join(name))?,
                Content::File { bytes, length } => {
                    let mut file = File::create(root.join(name))?;
                    file.write_all(bytes)?;
                    file.set_len(*length)?;
                }
            }
        }
        Ok(())
    }

    /// The paths that differ. Leaves out the shared memory of SQLite and LMDB, which they rebuild after a crash.
    pub fn changed<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a PathBuf> {
        let new = other.0.keys().filter(|name| !self.0.contains_key(*name));
        self.0.keys().chain(new).filter(|name| {
            let is_shared_memory =
                name.to_string_lossy().ends_with("-shm") || name.ends_with("lock.mdb");
            !is_shared_memory && self.0.get(*name) != other.0.get(*name)
        })
    }
}

impl Content {
    fn of(mut bytes: Vec<u8>) -> Self {
        let length = bytes.len() as u64;
        while bytes.ends_with(&ZEROS) {
            bytes.truncate(bytes.len() - ZEROS.len());
        }
        while bytes.pop_if(|byte| *byte == 0).is_some() {}
        bytes.shrink_to_fit();
        Self::File { bytes, length }
    }
}

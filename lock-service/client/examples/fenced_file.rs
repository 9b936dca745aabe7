//! Guards a file against programs that have lost their lock. Copy this code: it needs only the standard library.
//!
//! A second file stores the largest fencing token that the guard has accepted. The guard compares the fencing token,
//! stores it, and reads or writes, all under one exclusive file lock (`flock`). So a stale holder cannot act between
//! the check and the write of another holder, however long it was paused. Reads need the fencing token too: see
//! docs/how-it-works/fencing.md. A network file system must support `flock` across its clients and honour fsync.
//!
//! ```text
//! palisade lock jobs/report -- sh -c 'date | fenced_file write report.txt "$PALISADE_FENCING_TOKEN"'
//! ```

use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How often to try again while another process has the file lock.
const RETRY_EVERY: Duration = Duration::from_millis(10);

/// Why the guard did not let an operation through. Nothing was read or changed.
#[derive(Debug)]
enum Refusal {
    /// The guard has accepted a larger fencing token, so somebody else holds the lock. Do not retry.
    Stale { newest: u64 },
    /// Another process had the file lock during the whole wait.
    Busy,
    /// The file system failed, or the remembered fencing token cannot be read. The guard never guesses.
    Io(io::Error),
}

impl From<io::Error> for Refusal {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

struct FencedFile {
    path: PathBuf,
}

impl FencedFile {
    fn new(path: impl Into<PathBuf>) -> Self {
        Self { path: path.into() }
    }

    /// Replaces the contents, durably and atomically.
    fn write(&self, token: u64, contents: &[u8], wait: Duration) -> Result<(), Refusal> {
        let _inside = self.pass(token, wait)?;
        Ok(replace(&self.path, contents)?)
    }

    /// Reads the contents; a file that does not exist is empty. From now on smaller fencing tokens are
    /// refused, so what is read stays true until this holder, or a later one, changes it.
    fn read(&self, token: u64, wait: Duration) -> Result<Vec<u8>, Refusal> {
        let _inside = self.pass(token, wait)?;
        match fs::read(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
            other => Ok(other?),
        }
    }

    /// Takes the file lock and checks the fencing token. Stores a larger fencing token durably, before the caller reads
    /// or writes. Other processes wait until the returned file is dropped.
    fn pass(&self, token: u64, wait: Duration) -> Result<File, Refusal> {
        let inside = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(self.path.with_added_extension("fence-lock"))?;
        let until = Instant::now() + wait;
        loop {
            match inside.try_lock() {
                Ok(()) => break,
                Err(TryLockError::Error(error)) => return Err(error.into()),
                Err(TryLockError::WouldBlock) if Instant::now() >= until => {
                    return Err(Refusal::Busy);
                }
                Err(TryLockError::WouldBlock) => sleep(RETRY_EVERY),
            }
        }
        let newest = self.newest()?;
        if token < newest {
            return Err(Refusal::Stale { newest });
        }
        if token > newest {
            replace(
                &self.path.with_added_extension("fence"),
                token.to_string().as_bytes(),
            )?;
        }
        Ok(inside)
    }

    /// Returns the largest fencing token that the guard has accepted, or 0 if there is none yet.
    fn newest(&self) -> io::Result<u64> {
        let path = self.path.with_added_extension("fence");
        match fs::read_to_string(&path) {
            Ok(text) => text.trim().parse().map_err(|error| {
                io::Error::other(format!("{}: not a fencing token: {error}", path.display()))
            }),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(0),
            Err(error) => Err(error),
        }
    }
}

/// Writes a new file and renames it to `path`, so that a crash leaves either the old or the new contents.
fn replace(path: &Path, contents: &[u8]) -> io::Result<()> {
    let partial = path.with_added_extension("partial");
    let mut file = File::create(&partial)?;
    file.write_all(contents)?;
    file.sync_all()?;
    fs::rename(&partial, path)?;
    let folder = match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    };
    File::open(folder)?.sync_all()
}

const USAGE: &str =
    "usage: fenced_file read|write FILE TOKEN (the contents on standard output, or input)";
const WAIT: Duration = Duration::from_secs(10);

fn main() -> Result<(), String> {
    let arguments: Vec<OsString> = std::env::args_os().skip(1).collect();
    let [action, path, token] = arguments.as_slice() else {
        return Err(USAGE.to_owned());
    };
    let token = token
        .to_str()
        .and_then(|token| token.parse().ok())
        .ok_or(USAGE)?;
    let file = FencedFile::new(path);
    let done = match action.to_str() {
        Some("read") => file
            .read(token, WAIT)
            .and_then(|contents| Ok(io::stdout().write_all(&contents)?)),
        Some("write") => {
            let mut contents = Vec::new();
            io::stdin()
                .read_to_end(&mut contents)
                .map_err(|error| error.to_string())?;
            file.write(token, &contents, WAIT)
        }
        _ => return Err(USAGE.to_owned()),
    };
    done.map_err(|refusal| match refusal {
        Refusal::Stale { newest } => format!("fencing token {token} is stale: {newest} has passed"),
        Refusal::Busy => "another process is inside the guard; try again".to_owned(),
        Refusal::Io(error) => error.to_string(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fenced file, in a folder that is removed at the end.
    fn fenced_file() -> (FencedFile, tempfile::TempDir) {
        let folder = tempfile::tempdir().unwrap();
        (FencedFile::new(folder.path().join("guarded")), folder)
    }

    #[test]
    fn write_refuses_a_smaller_fencing_token() {
        let (file, _folder) = fenced_file();
        file.write(7, b"seven", WAIT).unwrap();
        let refused = file.write(6, b"six", WAIT);
        assert!(matches!(refused, Err(Refusal::Stale { newest: 7 })));
        file.write(7, b"seven again", WAIT).unwrap();
        assert_eq!(file.read(7, WAIT).unwrap(), b"seven again");
    }

    #[test]
    fn read_fences_off_older_holders() {
        let (file, _folder) = fenced_file();
        file.write(1, b"0", WAIT).unwrap();
        assert_eq!(file.read(2, WAIT).unwrap(), b"0");
        let refused = file.write(1, b"1", WAIT);
        assert!(matches!(refused, Err(Refusal::Stale { newest: 2 })));
        assert_eq!(file.read(2, WAIT).unwrap(), b"0");
    }

    #[test]
    fn write_fails_if_the_fence_is_damaged() {
        let (file, _folder) = fenced_file();
        file.write(5, b"five", WAIT).unwrap();
        fs::write(file.path.with_added_extension("fence"), "").unwrap();
        assert!(matches!(file.write(9, b"nine", WAIT), Err(Refusal::Io(_))));
    }

    #[test]
    fn pass_gives_up_while_another_is_inside() {
        let (file, _folder) = fenced_file();
        let inside = file.pass(1, WAIT).unwrap();
        let refused = file.write(2, b"two", Duration::from_millis(30));
        assert!(matches!(refused, Err(Refusal::Busy)));
        drop(inside);
        file.write(2, b"two", WAIT).unwrap();
    }

    #[test]
    fn concurrent_increments_are_refused_or_counted() {
        let (file, _folder) = fenced_file();
        const HOLDERS: u64 = 64;
        // All holders run at the same time, as if each had been paused and woken at the worst moment.
        let increment = |token| {
            let seen = file.read(token, WAIT).ok()?;
            let seen = String::from_utf8(seen).unwrap().parse().unwrap_or(0_u64);
            let next = (seen + 1).to_string();
            file.write(token, next.as_bytes(), WAIT).ok()
        };
        let counted: u64 = std::thread::scope(|scope| {
            let increment = &increment;
            let holders: Vec<_> = (1..=HOLDERS)
                .map(|token| scope.spawn(move || increment(token)))
                .collect();
            let done = holders.into_iter().map(|holder| holder.join().unwrap());
            done.map(|done| u64::from(done.is_some())).sum()
        });
        let total = file.read(HOLDERS, WAIT).unwrap();
        assert_eq!(String::from_utf8(total).unwrap(), counted.to_string());
        assert!(counted > 0, "the last holder at least is never refused");
    }
}

//! `palisade backup`: writes a backup of the whole cluster. The file gets its name only when it is complete
//! and on the disk.

use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::ExitCode;

use futures::StreamExt;
use lock_client::Client;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};
use serde_json::json;
use tempfile::NamedTempFile;

use crate::exit::{self, Failure, Outcome};
use crate::output::Output;
use crate::private_file;
use crate::process::signals::{self, END, Signals};

/// Progress is shown each time that this many more bytes have arrived.
const PROGRESS_STEP_BYTES: u64 = 4 * 1024 * 1024;

/// Writes the backup. If a signal interrupts the backup, the incomplete file is removed.
pub(crate) async fn run(client: &Client, path: &Path, output: Output) -> Outcome {
    let mut signals = Signals::catch(&END)?;
    tokio::select! {
        outcome = write(client, path, output) => outcome,
        signal = signals.next() => Ok(signals::die_of(signal)),
    }
}

async fn write(client: &Client, path: &Path, output: Output) -> Outcome {
    let file = path.display();
    let mut target = Target::open(path).map_err(Failure::cannot_write(path))?;
    let mut pieces = client.backup().await?;
    let progress = io::stderr().is_terminal();
    let (mut bytes, mut shown) = (0_u64, 0);
    while let Some(piece) = pieces.next().await {
        let written = piece.and_then(|piece| {
            bytes += piece.len() as u64;
            target.write(&piece).map_err(|error| error.to_string())
        });
        written.map_err(|reason| {
            let message =
                format_args!("the backup failed ({reason}) and was discarded. Try again.");
            Failure::new(exit::UNAVAILABLE, message)
        })?;
        if progress && bytes >= shown + PROGRESS_STEP_BYTES {
            shown = bytes;
            exit::write_to_stderr(&format!("\r{} MiB", bytes >> 20));
        }
    }
    if progress && shown > 0 {
        exit::write_to_stderr("\n");
    }
    let to_stdout = matches!(target, Target::Stdout(_));
    let finished = target.finish(path);
    finished.map_err(Failure::cannot(format_args!("finish {file}")))?;
    if to_stdout {
        return Ok(ExitCode::SUCCESS);
    }
    let file = file.to_string();
    output.show(&json!({"file": file, "bytes": bytes}), |_| {
        format!("{file}: {bytes} bytes. Check it with `palisaded verify --backup`.\n")
    })
}

enum Target {
    Stdout(io::Stdout),
    /// A file that has no name yet (`O_TMPFILE`). The kernel removes it if this process is killed.
    Unnamed(File),
    /// The fallback if the file system does not support `O_TMPFILE`. Dropping this value removes the file.
    Temporary(NamedTempFile),
}

impl Target {
    fn open(path: &Path) -> io::Result<Self> {
        if path == Path::new("-") {
            private_file::protect_stdout()?;
            return Ok(Self::Stdout(io::stdout()));
        }
        if path.try_exists()? {
            return Err(io::Error::new(
                io::ErrorKind::AlreadyExists,
                "the file exists; name a new one",
            ));
        }
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let mode = Mode::from_raw_mode(private_file::MODE);
        match open(folder_of(path), flags, mode) {
            Ok(file) => Ok(Self::Unnamed(file.into())),
            Err(_) => NamedTempFile::new_in(folder_of(path)).map(Self::Temporary),
        }
    }

    fn write(&mut self, piece: &[u8]) -> io::Result<()> {
        match self {
            Self::Stdout(out) => out.write_all(piece),
            Self::Unnamed(file) => file.write_all(piece),
            Self::Temporary(file) => file.write_all(piece),
        }
    }

    /// Syncs the file, then gives it its name.
    fn finish(self, path: &Path) -> io::Result<()> {
        match self {
            Self::Stdout(mut out) => return out.flush(),
            Self::Unnamed(file) => {
                file.sync_all()?;
                let file = format!("/proc/self/fd/{}", file.as_raw_fd());
                linkat(CWD, file, CWD, path, AtFlags::SYMLINK_FOLLOW)?;
            }
            Self::Temporary(file) => {
                file.as_file().sync_all()?;
                rename_to_new(file, path)?;
            }
        }
        match File::open(folder_of(path))?.sync_all() {
            // Some network file systems cannot sync folders.
            Err(error) if error.kind() == io::ErrorKind::InvalidInput => Ok(()),
            synced => synced,
        }
    }
}

fn folder_of(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

/// Renames a file to `path`, and fails if `path` exists. First reserves the name with an empty file, because not every
/// file system has hard links or can rename without replacing.
fn rename_to_new(file: NamedTempFile, path: &Path) -> io::Result<()> {
    File::create_new(path)?;
    file.persist(path).inspect_err(|_| {
        let _ = std::fs::remove_file(path);
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rename_to_new_replaces_nothing_without_hard_links() {
        let folder = tempfile::tempdir().unwrap();
        let to = folder.path().join("to");
        let file = |text: &str| {
            let mut file = NamedTempFile::new_in(&folder).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            file
        };
        rename_to_new(file("new"), &to).unwrap();
        let error = rename_to_new(file("newer"), &to).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
        assert_eq!(std::fs::read_to_string(&to).unwrap(), "new");
        let removed = file("removed");
        std::fs::remove_file(removed.path()).unwrap();
        let gone = folder.path().join("gone");
        assert!(rename_to_new(removed, &gone).is_err());
        assert!(!gone.exists(), "an empty file is left behind");
    }
}

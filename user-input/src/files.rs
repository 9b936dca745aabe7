//! Files that a program reads whole, such as settings, keys and certificates.
//!
//! People also name pipes, as in `--ca <(vault read ...)`, and by mistake devices such as `/dev/zero`. So there are
//! limits on the size and on the wait.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, poll};

const MAX_MEBIBYTES: u64 = 16;
/// How long a named pipe may be without a writer, in milliseconds.
const WRITER_TIMEOUT_MS: u16 = 2_000;
/// How long the writer of a pipe may take. It may first ask somebody for a password.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads a file or a pipe of at most 16 MiB. Blocking.
///
/// # Errors
/// Fails like [`InputFile`], and with [`ErrorKind::FileTooLarge`].
pub fn read_file(path: &Path) -> io::Result<Vec<u8>> {
    let max_bytes = MAX_MEBIBYTES << 20;
    let mut content = Vec::new();
    InputFile::open(path)?
        .take(max_bytes + 1)
        .read_to_end(&mut content)?;
    if content.len() as u64 > max_bytes {
        let why = format!("it is longer than {MAX_MEBIBYTES} MiB");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(content)
}

/// A file or a pipe that cannot block its reader for ever. A read fails with [`ErrorKind::TimedOut`] if a named pipe
/// has no writer for 2 s, or if a pipe has not ended after a minute.
#[derive(Debug)]
pub struct InputFile {
    file: File,
    deadline: Instant,
}

impl InputFile {
    /// Opens a file, without waiting for the writer of a pipe.
    pub fn open(path: &Path) -> io::Result<Self> {
        let file = File::options()
            .read(true)
            .custom_flags(OFlag::O_NONBLOCK.bits())
            .open(path)?;
        Ok(Self {
            file,
            deadline: Instant::now() + READ_TIMEOUT,
        })
    }
}

impl Read for InputFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let timed_out = |why: String| Err(io::Error::new(ErrorKind::TimedOut, why));
        while Instant::now() < self.deadline {
            let mut files = [PollFd::new(self.file.as_fd(), PollFlags::POLLIN)];
            let is_ready = match poll(&mut files, WRITER_TIMEOUT_MS) {
                Err(Errno::EINTR) => continue,
                ready => ready? > 0,
            };
            match self.file.read(buffer) {
                // A pipe that has never had a writer reads as empty, but `poll` does not report an end.
                Ok(0) if !is_ready => {
                    return timed_out("it is a pipe, and nobody writes to it".to_owned());
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                read => return read,
            }
        }
        timed_out(format!(
            "it has not ended after {} s",
            READ_TIMEOUT.as_secs()
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;
    use std::path::PathBuf;

    use nix::sys::stat::Mode;

    use super::*;

    /// The name under which a shell passes `<(...)`.
    fn path_of(pipe: &io::PipeReader) -> PathBuf {
        format!("/dev/fd/{}", pipe.as_raw_fd()).into()
    }

    #[test]
    fn read_file_refuses_an_endless_file() {
        let error = read_file(Path::new("/dev/zero")).unwrap_err();
        assert_eq!(error.to_string(), "it is longer than 16 MiB");
    }

    #[test]
    fn read_file_refuses_a_pipe_without_a_writer() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("pipe");
        nix::unistd::mkfifo(&path, Mode::S_IRWXU).unwrap();
        let error = read_file(&path).unwrap_err();
        assert!(error.to_string().contains("nobody writes"), "{error}");
    }

    #[test]
    fn read_file_waits_for_a_slow_writer() {
        let (reader, mut writer) = io::pipe().unwrap();
        let writing = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(u64::from(WRITER_TIMEOUT_MS) + 200));
            writer.write_all(b"late").unwrap();
        });
        assert_eq!(read_file(&path_of(&reader)).unwrap(), b"late");
        writing.join().unwrap();
        // Programs read some files again, such as that of the access token.
        assert_eq!(read_file(&path_of(&reader)).unwrap(), b"");
    }

    #[test]
    fn read_gives_up_on_a_writer_that_never_ends() {
        let (reader, _writer) = io::pipe().unwrap();
        let mut file = InputFile::open(&path_of(&reader)).unwrap();
        file.deadline = Instant::now() + Duration::from_millis(10);
        let error = file.read(&mut [0]).unwrap_err();
        assert!(error.to_string().contains("has not ended"), "{error}");
    }
}

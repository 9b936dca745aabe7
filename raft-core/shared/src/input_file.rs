//! Reads a file that may be a pipe, with limits on the wait.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, poll};

/// How long a named pipe may be without a writer, in milliseconds.
pub const WRITER_TIMEOUT_MS: u16 = 2_000;
/// How long the writer of a pipe may take. It may first ask somebody for a password.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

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
        timed_out(format!("no end of file after {} s", READ_TIMEOUT.as_secs()))
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd;

    use super::*;

    #[test]
    fn read_gives_up_on_a_writer_that_never_ends() {
        let (reader, _writer) = io::pipe().unwrap();
        let path = format!("/dev/fd/{}", reader.as_raw_fd());
        let mut file = InputFile::open(Path::new(&path)).unwrap();
        file.deadline = Instant::now() + Duration::from_millis(10);
        let error = file.read(&mut [0]).unwrap_err();
        assert!(error.to_string().contains("no end of file"), "{error}");
    }
}

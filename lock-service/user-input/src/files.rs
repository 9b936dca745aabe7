//! Files that a program reads whole, such as settings, keys and certificates.
//!
//! People also name pipes, as in `--ca <(vault read ...)`, and by mistake devices such as `/dev/zero`. So there are
//! limits on the size and on the wait.

use std::io::{self, ErrorKind, Read};
use std::path::Path;

use raft_core_shared::input_file::InputFile;

const MAX_MEBIBYTES: u64 = 16;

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

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::os::fd::AsRawFd;
    use std::path::PathBuf;
    use std::time::Duration;

    use nix::sys::stat::Mode;
    use raft_core_shared::input_file::WRITER_TIMEOUT_MS;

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
}

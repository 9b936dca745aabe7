//! Finds out why a program that exists cannot be started. The kernel reports the same error for a missing interpreter
//! as for a missing program.

use std::ffi::OsStr;
use std::fs::File;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The kernel reads at most this many bytes of a script's first line.
const MAX_LINE_BYTES: u64 = 256;

/// Describes what is wrong with a script's first line or a binary's loader. `None` if the program does not exist.
pub(super) fn find_problem(program: &OsStr) -> Option<String> {
    let path = find(program)?;
    let mut start = Vec::new();
    let file = File::open(&path).ok()?;
    file.take(MAX_LINE_BYTES).read_to_end(&mut start).ok()?;
    let Some(line) = start.strip_prefix(b"#!") else {
        return Some("its dynamic loader is missing; was it built for another system?".to_owned());
    };
    let line = line.split(|byte| *byte == b'\n').next()?;
    if line.ends_with(b"\r") {
        return Some(
            "it has Windows line endings (CRLF); convert it, for example with dos2unix".to_owned(),
        );
    }
    let interpreter = line
        .split(u8::is_ascii_whitespace)
        .find(|word| !word.is_empty())?;
    let interpreter = String::from_utf8_lossy(interpreter);
    Some(format!("its interpreter {interpreter} does not exist"))
}

/// Finds a program as `execvp` does.
fn find(program: &OsStr) -> Option<PathBuf> {
    if program.as_bytes().contains(&b'/') {
        return Some(Path::new(program).to_owned()).filter(|path| path.is_file());
    }
    let folders = std::env::var_os("PATH")?;
    let mut paths = std::env::split_paths(&folders).map(|folder| folder.join(program));
    paths.find(|path| path.is_file())
}

//! Runs the machine's code for snapshots, and tells its errors from those of the file.
//!
//! Both are an `io::Error`, and of any kind: serde_json reports a wrong type as `InvalidData`, like a wrong checksum.

use std::io::{self, ErrorKind, Read, Write};

use super::failure::{MachineFailure, catch_panic};
use super::{SnapshotWriter, StateMachine, read_completely};

/// Calls [`StateMachine::restore`] with a snapshot whose checksum is right.
pub(crate) fn restore_machine<M: StateMachine>(
    replaced: &M,
    snapshot: &mut dyn Read,
) -> io::Result<M> {
    let restore = |file: &mut Watched<_>| read_completely(file, |file| replaced.restore(file));
    blame(snapshot, "restore", MachineFailure::Restore, restore)
}

/// Calls [`StateMachine::freeze`]. If that panics, the writer fails.
pub(crate) fn freeze_machine<M: StateMachine>(machine: &M) -> SnapshotWriter {
    let frozen = catch_panic(|| machine.freeze());
    let write = frozen.unwrap_or_else(|message| {
        Box::new(move |_| Err(io::Error::other(panicked("freeze", &message))))
    });
    guard_writer(write, MachineFailure::Freeze)
}

/// Turns the errors and panics of a machine's writer into a [`MachineFailure`].
pub(crate) fn guard_writer(
    write: SnapshotWriter,
    failure: fn(String) -> MachineFailure,
) -> SnapshotWriter {
    Box::new(move |out| blame(out, "freeze", failure, |file| write(file)))
}

/// Lets `work` use `file`. If it fails although the file has worked, the error is a [`MachineFailure`].
fn blame<F, T>(
    file: F,
    method: &str,
    failure: fn(String) -> MachineFailure,
    work: impl FnOnce(&mut Watched<F>) -> io::Result<T>,
) -> io::Result<T> {
    let mut file = Watched { file, error: None };
    let message = match catch_panic(|| work(&mut file)) {
        Ok(Ok(result)) => return Ok(result),
        Ok(Err(error)) => error.to_string(),
        Err(message) => panicked(method, &message),
    };
    Err(file.error.unwrap_or_else(|| failure(message).into()))
}

fn panicked(method: &str, message: &str) -> String {
    format!("it panicked in `{method}`: {message}")
}

/// A file that keeps its first error, and passes on a copy.
struct Watched<F> {
    file: F,
    error: Option<io::Error>,
}

impl<F> Watched<F> {
    fn keep(&mut self, error: io::Error) -> io::Error {
        let copy = io::Error::new(error.kind(), error.to_string());
        if error.kind() != ErrorKind::Interrupted {
            self.error.get_or_insert(error);
        }
        copy
    }
}

impl<F: Read> Read for Watched<F> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.file.read(buffer).map_err(|error| self.keep(error))
    }
}

impl<F: Write> Write for Watched<F> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes).map_err(|error| self.keep(error))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush().map_err(|error| self.keep(error))
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;
    use crate::node::tests::Register;

    #[test]
    fn machine_is_blamed_only_if_the_file_works() {
        let machine = Register::default();
        let error = restore_machine(&machine, &mut io::empty()).unwrap_err();
        assert!(matches!(
            MachineFailure::of(&error),
            Some(MachineFailure::Restore(_))
        ));

        let folder = tempfile::tempdir().unwrap();
        let mut unusable = File::open(folder.path()).unwrap();
        let unread = restore_machine(&machine, &mut unusable).unwrap_err();
        let unwritten = freeze_machine(&machine)(&mut unusable).unwrap_err();
        for error in [unread, unwritten] {
            assert!(error.raw_os_error().is_some(), "{error:?}");
        }
    }
}

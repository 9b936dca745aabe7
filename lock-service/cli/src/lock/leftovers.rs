//! Describes the processes that still run when the command has ended and `--linger` is over.

use itertools::Itertools;
use nix::unistd::{Pid, getpid};

use crate::process::process_table::{name, pipe};

const MAX_NAMES: usize = 5;

/// Returns a list such as `xz (12), sleep (13)`.
pub(super) fn list(processes: &[Pid]) -> String {
    let named = processes.iter().take(MAX_NAMES);
    let mut list = named.map(|id| format!("{} ({id})", name(*id))).join(", ");
    if processes.len() > MAX_NAMES {
        list += &format!(" and {} more", processes.len() - MAX_NAMES);
    }
    list
}

/// Whether one of them still works on the output of a process that has ended, as after `>(xz >file)`. A process that a
/// script has put into the background reads nothing, or a pipe to which another of them writes.
pub(super) fn has_unfinished_reader(processes: &[Pid]) -> bool {
    let outputs = processes
        .iter()
        .cartesian_product([libc::STDOUT_FILENO, libc::STDERR_FILENO]);
    let outputs = outputs.filter_map(|(id, descriptor)| pipe(*id, descriptor));
    let open: Vec<_> = outputs.chain(pipe(getpid(), libc::STDIN_FILENO)).collect();
    let mut inputs = processes
        .iter()
        .filter_map(|id| pipe(*id, libc::STDIN_FILENO));
    inputs.any(|input| !open.contains(&input))
}

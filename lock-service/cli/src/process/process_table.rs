//! Reads from /proc which processes exist, and whose children they are.
//!
//! /proc can belong to an outer PID namespace, as after `unshare --pid --fork`. It then has other ids for the same
//! processes. The public functions take and return the ids of our own namespace.

use std::fs;
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::LazyLock;

use itertools::Itertools;
use nix::unistd::{Pid, getpid};
use rustix::process::{PidfdFlags, pidfd_open};

/// The id of a process as /proc shows it.
type ProcId = i32;

/// How many levels our PID namespace lies below that of /proc.
static DEPTH: LazyLock<usize> = LazyLock::new(|| {
    read_ids("/proc/self/status", "NSpid:")
        .len()
        .saturating_sub(1)
});

/// Fails if /proc does not show our processes.
pub(crate) fn check() -> io::Result<()> {
    let shown = fs::read_link("/proc/self").ok();
    if proc_id(getpid()).is_none_or(|id| shown != Some(id.to_string().into())) {
        let why = "/proc does not show the processes of this PID namespace; mount it again";
        return Err(io::Error::other(why));
    }
    Ok(())
}

/// Whether this is the first process of a container. It then inherits all orphans, gets only the signals that it catches,
/// and takes all other processes with it when it exits.
pub(crate) fn is_first_process() -> bool {
    std::process::id() == 1
}

/// The ids of all processes. With the /proc of an outer namespace, some may be repeated or not exist.
pub(crate) fn all() -> impl Iterator<Item = Pid> {
    ids_in("/proc").filter_map(own_id)
}

pub(crate) fn children(parent: Pid) -> Vec<Pid> {
    let Some(parent) = proc_id(parent) else {
        return Vec::new();
    };
    let children = if Path::new("/proc/thread-self/children").exists() {
        children_of_threads(parent)
    } else {
        children_by_search(parent)
    };
    children.into_iter().filter_map(own_id).collect()
}

pub(crate) fn is_zombie(id: Pid) -> bool {
    state(id) == Some('Z')
}

/// Whether a process waits in the kernel where no signal reaches it, as for a stalled disk.
pub(crate) fn is_uninterruptible(id: Pid) -> bool {
    state(id) == Some('D')
}

fn state(id: Pid) -> Option<char> {
    Some(state_and_parent(proc_id(id)?)?.0)
}

/// The name of a process's program. It is empty if the process has ended.
pub(crate) fn name(id: Pid) -> String {
    let name = proc_id(id).and_then(|id| fs::read(format!("/proc/{id}/comm")).ok());
    String::from_utf8_lossy(name.unwrap_or_default().trim_ascii_end()).into_owned()
}

/// Identifies the pipe that a process has open with this descriptor, if it is one.
pub(crate) fn pipe(id: Pid, descriptor: i32) -> Option<u64> {
    let file = fs::metadata(format!("/proc/{}/fd/{descriptor}", proc_id(id)?)).ok()?;
    file.file_type().is_fifo().then(|| file.ino())
}

fn children_of_threads(parent: ProcId) -> Vec<ProcId> {
    let threads = format!("/proc/{parent}/task");
    ids_in(&threads)
        .filter_map(|thread| fs::read_to_string(format!("{threads}/{thread}/children")).ok())
        .join(" ")
        .split_whitespace()
        .filter_map(|id| id.parse().ok())
        .collect()
}

/// The slow way, for kernels without `CONFIG_PROC_CHILDREN`.
fn children_by_search(parent: ProcId) -> Vec<ProcId> {
    ids_in("/proc")
        .filter(|id| state_and_parent(*id).is_some_and(|(_, found)| found == parent))
        .collect()
}

fn proc_id(id: Pid) -> Option<ProcId> {
    if *DEPTH == 0 {
        return Some(id.as_raw());
    }
    let process = pidfd_open(
        rustix::process::Pid::from_raw(id.as_raw())?,
        PidfdFlags::empty(),
    )
    .ok()?;
    let description = format!("/proc/self/fdinfo/{}", process.as_raw_fd());
    read_ids(&description, "Pid:").first().copied()
}

fn own_id(id: ProcId) -> Option<Pid> {
    if *DEPTH == 0 {
        return Some(Pid::from_raw(id));
    }
    let ids = read_ids(&format!("/proc/{id}/status"), "NSpid:");
    ids.get(*DEPTH).copied().map(Pid::from_raw)
}

/// The numbers in the line that begins with `label`. The file is gone if its process has ended.
fn read_ids(file: &str, label: &str) -> Vec<i32> {
    let bytes = fs::read(file).unwrap_or_default();
    String::from_utf8_lossy(&bytes)
        .lines()
        .filter_map(|line| line.strip_prefix(label))
        .flat_map(str::split_whitespace)
        .filter_map(|id| id.parse().ok())
        .collect()
}

/// Reads two fields of proc_pid_stat(5). They follow the name, which may contain any bytes.
fn state_and_parent(id: ProcId) -> Option<(char, ProcId)> {
    let bytes = fs::read(format!("/proc/{id}/stat")).ok()?;
    let text = String::from_utf8_lossy(&bytes);
    let (state, parent) = text.rsplit_once(") ")?.1.split(' ').next_tuple()?;
    Some((state.parse().ok()?, parent.parse().ok()?))
}

/// The ids of the processes or threads that a folder of /proc lists. The folder is gone if its process has ended.
fn ids_in(folder: &str) -> impl Iterator<Item = ProcId> + use<> {
    fs::read_dir(folder)
        .into_iter()
        .flatten()
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    #[test]
    fn children_are_found_in_both_ways() {
        let folder = tempfile::tempdir().unwrap();
        let program = folder.path().join("a) Z 1 (b");
        std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
        let mut child = Command::new(program).stdin(Stdio::piped()).spawn().unwrap();
        let id = Pid::from_raw(child.id().cast_signed());
        assert!(children(getpid()).contains(&id));
        let [parent, id] = [getpid(), id].map(|id| proc_id(id).unwrap());
        assert!(children_by_search(parent).contains(&id));
        assert!(children_by_search(id).is_empty());
        child.wait().unwrap();
    }
}

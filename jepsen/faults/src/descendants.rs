//! Finds and signals the descendants of a process. A signal to its process group misses those that have left the group,
//! as all children of PostgreSQL do. A daemon whose parent has ended is no descendant any more.

use std::fs;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// How long a process may take to end after SIGKILL.
const KILL_LIMIT: Duration = Duration::from_secs(20);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Descendant {
    pub(crate) pid: u32,
    pub(crate) group: u32,
    /// The time of its start tells the process from a later one with the same id.
    start_ticks: u64,
}

impl Descendant {
    /// Returns `None` if the process has ended.
    fn read(pid: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        // The fields follow the name, which is in brackets and may contain anything. proc_pid_stat(5) counts from 1.
        let fields: Vec<&str> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let field = |number: usize| fields.get(number - 3).copied();
        // The first thread is a zombie while the others still end.
        if field(3)? == "Z" && field(20)? == "1" {
            return None;
        }
        Some(Descendant {
            pid,
            group: field(5)?.parse().ok()?,
            start_ticks: field(22)?.parse().ok()?,
        })
    }

    pub(crate) fn is_alive(&self) -> bool {
        Self::read(self.pid).is_some_and(|now| now.start_ticks == self.start_ticks)
    }

    pub(crate) fn signal(&self, signal: Signal) {
        if self.is_alive() {
            // This fails if the process has just ended.
            let _ = kill(Pid::from_raw(self.pid.cast_signed()), signal);
        }
    }
}

/// Lists the descendants of a process. `visit` gets each of them before its children are read.
pub(crate) fn visit_descendants(root: u32, visit: impl Fn(&Descendant)) -> Vec<Descendant> {
    let (mut found, mut parents) = (Vec::new(), vec![root]);
    while let Some(parent) = parents.pop() {
        // The kernel lists a child under the thread that has started it.
        let listed = Vec::from_iter(read_thread_files(parent, "children")).join(" ");
        let children = listed.split_whitespace().flat_map(str::parse);
        for child in children.filter_map(Descendant::read) {
            visit(&child);
            parents.push(child.pid);
            found.push(child);
        }
    }
    found
}

/// Reads `/proc/PID/task/TID/<file>` for each thread. Skips threads that have ended.
pub(crate) fn read_thread_files(pid: u32, file: &str) -> impl Iterator<Item = String> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    let threads = threads.flatten().flatten();
    threads.filter_map(move |thread| fs::read_to_string(thread.path().join(file)).ok())
}

/// Sends SIGKILL and waits for the end, because a survivor would keep its ports, files and shared memory.
pub(crate) fn kill_all(processes: &[Descendant]) -> Result<()> {
    for process in processes {
        process.signal(Signal::SIGKILL);
    }
    let began = Instant::now();
    while let Some(survivor) = processes.iter().find(|process| process.is_alive()) {
        if began.elapsed() > KILL_LIMIT {
            bail!("its process {} survives SIGKILL", survivor.pid);
        }
        sleep(Duration::from_millis(1));
    }
    Ok(())
}

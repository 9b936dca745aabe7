//! Finds and signals the *work*: a command that runs under a lock, and all its descendants.
//!
//! The work is found from a *root*, the process that has started the command. The root is a subreaper (prctl(2)), so
//! orphans become its children, and no process can leave the tree. Process groups and sessions do not matter while the
//! command runs: `su -c` starts a session for a step, just as a daemon does. Only if the command exits by itself has it
//! shown that it does not wait for such processes. They are then *daemons*, and no longer part of the work, unless their
//! parent still is, as after `su -c STEP &`.
//!
//! A walk through the tree can miss a process that forks and exits meanwhile. But the oldest ancestor of that process
//! stays a child of the root, at least as a zombie, until the root reaps it. So only the root may call
//! [`Work::is_gone`], and whoever kills must repeat it until then.

use std::io;
use std::time::Duration;

use itertools::Itertools;
use nix::errno::Errno;
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill, killpg};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, getpgid, getpgrp, getpid, getsid};
use rustix::process::{WaitOptions, WaitStatus, wait};

use super::process_table::{self, children, is_zombie};

/// How long killed processes may take to disappear.
pub(crate) const KILL_TIMEOUT: Duration = Duration::from_secs(1);
/// How long SIGKILL may take to reach every process of the work.
pub(crate) const KILL_ALLOWANCE: Duration = Duration::from_millis(100);
/// How often to look at work that is ending. Processes that are not our children send us no signal.
pub(crate) const CHECK_INTERVAL: Duration = Duration::from_millis(20);

#[derive(Debug)]
pub(crate) struct Work {
    root: Pid,
    /// Children of this process that have nothing to do with the command.
    strangers: Vec<Pid>,
    /// The sessions whose processes are never daemons: the one that the command was started in, the one that it gets if
    /// it calls `setsid` itself, and those of [`Work::include_session`].
    sessions: Vec<Pid>,
    spares_daemons: bool,
    /// Our own process group when the work began. It may contain both the work and whoever has called us.
    shared_group: Pid,
}

#[derive(Debug, Clone, Copy)]
struct Process {
    id: Pid,
    group: Pid,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Parent {
    Root,
    Work,
    Daemon,
}

impl Work {
    /// The work of `command`, which was started in the session of this process.
    pub(crate) fn new(root: Pid, command: Pid) -> io::Result<Self> {
        Ok(Self {
            root,
            strangers: Vec::new(),
            sessions: vec![getsid(None)?, command],
            spares_daemons: false,
            shared_group: getpgrp(),
        })
    }

    /// Makes this process the root, because the root has died and left its children to us.
    pub(crate) fn adopt(&mut self) {
        self.root = getpid();
    }

    /// Notes a child of this process that stays outside of the work after [`Work::adopt`].
    pub(crate) fn exclude(&mut self, child: Pid) {
        self.strangers.push(child);
    }

    /// Takes the processes in other sessions out of the work, because the command has exited by itself.
    pub(crate) fn spare_daemons(&mut self) {
        self.spares_daemons = true;
    }

    pub(crate) fn spares_daemons(&self) -> bool {
        self.spares_daemons
    }

    /// Keeps the sessions that are part of the work now in the work, and returns the new ones. Call it before a signal
    /// that ends the work, because a step that outlives its parent would look like a daemon.
    pub(crate) fn include_current_sessions(&mut self) -> Vec<Pid> {
        let sessions = self.running().into_iter().flat_map(|id| getsid(Some(id)));
        let new = sessions
            .filter(|it| !self.sessions.contains(it))
            .unique()
            .collect_vec();
        self.sessions.extend(&new);
        new
    }

    pub(crate) fn include_session(&mut self, session: Pid) {
        self.sessions.push(session);
    }

    /// Sends SIGKILL to every process.
    pub(crate) fn kill(&mut self) {
        if self.spares_daemons {
            self.include_current_sessions();
        }
        self.signal(Signal::SIGKILL);
    }

    /// Asks every process to exit.
    pub(crate) fn terminate(&self) {
        self.signal(Signal::SIGTERM);
        // A stopped process handles the signal only after SIGCONT.
        self.signal(Signal::SIGCONT);
    }

    /// Sends a signal to every process.
    pub(crate) fn signal(&self, signal: Signal) {
        self.signal_groups(signal, |_| true);
    }

    /// Sends a signal to the processes whose process group is chosen.
    pub(crate) fn signal_groups(&self, signal: Signal, is_chosen: impl Fn(Pid) -> bool) {
        let processes = self.processes();
        let groups = processes
            .iter()
            .map(|process| process.group)
            .unique()
            .filter(|group| is_chosen(*group));
        // A signal fails if the process has just ended, or if it belongs to another user: see `is_forbidden`.
        for group in groups {
            let is_led_by_stranger = !processes.iter().any(|process| process.id == group)
                && kill(group, None) != Err(Errno::ESRCH);
            if group == self.shared_group || is_led_by_stranger {
                for process in processes.iter().filter(|process| process.group == group) {
                    let _ = kill(process.id, signal);
                }
            } else {
                // This also reaches children that were forked after the walk.
                let _ = killpg(group, signal);
            }
        }
    }

    /// Whether there are processes, and all of them belong to another user, as after `sudo`.
    pub(crate) fn is_forbidden(&self) -> bool {
        let processes = self.processes();
        !processes.is_empty()
            && processes
                .iter()
                .all(|process| kill(process.id, None) == Err(Errno::EPERM))
    }

    /// Whether all processes wait in the kernel. After SIGKILL they do no more work, but may not exit for a long time.
    pub(crate) fn is_blocked(&self) -> bool {
        self.running()
            .into_iter()
            .all(process_table::is_uninterruptible)
    }

    /// The processes that have not ended.
    pub(crate) fn running(&self) -> Vec<Pid> {
        let ids = self.processes().into_iter().map(|process| process.id);
        ids.filter(|id| !is_zombie(*id)).sorted().collect()
    }

    pub(crate) fn contains(&self, id: Pid) -> bool {
        self.processes().iter().any(|process| process.id == id)
    }

    /// Whether no process is left. Call [`reap`] first, because the root's zombies count as processes.
    pub(crate) fn is_gone(&self) -> bool {
        // If a daemon exits during the first walk, only the second finds the work that it leaves to the root.
        self.processes().is_empty() && self.processes().is_empty()
    }

    fn processes(&self) -> Vec<Process> {
        let mut found = Vec::new();
        let mut unvisited: Vec<(Pid, Parent)> = children(self.root)
            .into_iter()
            .filter(|child| self.root != getpid() || !self.strangers.contains(child))
            .map(|child| (child, Parent::Root))
            .collect();
        while let Some((id, parent)) = unvisited.pop() {
            let (Ok(session), Ok(group)) = (getsid(Some(id)), getpgid(Some(id))) else {
                continue;
            };
            let is_daemon =
                self.spares_daemons && parent != Parent::Work && !self.sessions.contains(&session);
            // A daemon may never reap its zombies.
            if !(is_daemon || parent == Parent::Daemon && is_zombie(id)) {
                found.push(Process { id, group });
            }
            // A child that was forked before its parent called `setsid` is still part of the work.
            let parent = if is_daemon {
                Parent::Daemon
            } else {
                Parent::Work
            };
            unvisited.extend(children(id).into_iter().map(|child| (child, parent)));
        }
        found
    }
}

/// Prepares this process to be the root of a [`Work`].
pub(crate) fn become_root() -> io::Result<()> {
    process_table::check()?;
    Ok(prctl::set_child_subreaper(true)?)
}

/// Reaps every child that has ended, without blocking. Also reports the children that were stopped.
pub(crate) fn reap() -> Vec<(Pid, WaitStatus)> {
    std::iter::from_fn(|| wait(WaitOptions::NOHANG | WaitOptions::UNTRACED).ok()?)
        .map(|(pid, status)| (Pid::from_raw(pid.as_raw_nonzero().get()), status))
        .collect()
}

/// Reaps the orphans that the first process of a container inherits. Leaves each zombie alone for a second, so that a
/// task that waits for this child gets its exit status.
pub(crate) async fn reap_orphans() {
    loop {
        let mut zombies = children(getpid());
        zombies.retain(|id| is_zombie(*id));
        tokio::time::sleep(Duration::from_secs(1)).await;
        for id in zombies {
            // This fails if such a task has reaped it.
            let _ = waitpid(id, Some(WaitPidFlag::WNOHANG));
        }
    }
}

/// Sends SIGKILL to the processes of some sessions, and to their descendants, whose sessions it adds to the list. This is
/// for processes without a root. Returns whether there were any. Repeat it until there are none.
pub(crate) fn kill_sessions(sessions: &mut Vec<Pid>) -> bool {
    let mut unvisited: Vec<Pid> = process_table::all()
        .filter(|id| getsid(Some(*id)).is_ok_and(|it| sessions.contains(&it)) && !is_zombie(*id))
        .collect();
    let mut groups = Vec::new();
    while let Some(id) = unvisited.pop() {
        if let (Ok(session), Ok(group)) = (getsid(Some(id)), getpgid(Some(id))) {
            if !sessions.contains(&session) {
                sessions.push(session);
            }
            groups.push(group);
            unvisited.extend(children(id));
        }
    }
    for group in groups.iter().unique() {
        // This fails if the group has just ended, or belongs to another user.
        let _ = killpg(*group, Signal::SIGKILL);
    }
    !groups.is_empty()
}

//! Passes signals on to the command's process group, so that each arrives once. A second SIGINT or SIGTERM makes some
//! programs skip their clean-up.
//!
//! | sender | who gets the signal without our help |
//! |---|---|
//! | the terminal | palisade's process group |
//! | systemd | by default (`KillMode=control-group`) all processes, otherwise only palisade |
//! | any other process | palisade's process group (`kill %1`), or only palisade |
//!
//! Where the sender does not decide it, the [`Decoy`] does.

use std::io;
use std::time::Duration;

use lock_client::BootTime;
use nix::sys::signal::Signal;
use nix::unistd::{Pid, getpgrp};

use super::decoy::Decoy;
use crate::process::signals::{END, Sender};
use crate::process::work::Work;

/// How long to wait for proof that a signal has reached others too.
const DECOY_WAIT: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(super) struct Relay {
    command: Pid,
    /// Whether the command was started in palisade's process group.
    shares_group: bool,
    decoy: Decoy,
    /// Signals that are not passed on yet, each with the end of the wait for the decoy.
    undecided: Vec<(Signal, Sender, BootTime)>,
}

impl Relay {
    pub(super) fn start(command: Pid, shares_group: bool) -> io::Result<Self> {
        Ok(Self {
            command,
            shares_group,
            decoy: Decoy::start()?,
            undecided: Vec::new(),
        })
    }

    /// Notes a signal for [`Relay::pass_on`].
    pub(super) fn receive(&mut self, signal: Signal, sender: Sender) {
        let needs_decoy = match sender {
            Sender::Terminal => false,
            Sender::ServiceManager => true,
            Sender::Other => self.shares_group,
        };
        let wait = if needs_decoy {
            DECOY_WAIT
        } else {
            Duration::ZERO
        };
        self.undecided
            .push((signal, sender, BootTime::now() + wait));
    }

    pub(super) fn has_undecided(&self) -> bool {
        !self.undecided.is_empty()
    }

    /// Whether a process group is that of the command: the one that it began in, or one that it has made for itself.
    pub(super) fn is_group_of_command(&self, group: Pid) -> bool {
        group == self.command || group == getpgrp()
    }

    /// Passes on the signals for which it is known who has already got them.
    pub(super) fn pass_on(&mut self, work: &Work) {
        for (signal, sender, wait_end) in std::mem::take(&mut self.undecided) {
            let has_reached_group = sender == Sender::Terminal || self.decoy.has_seen(signal);
            if !has_reached_group && !wait_end.is_reached() {
                self.undecided.push((signal, sender, wait_end));
                continue;
            }
            self.decoy.forget(signal);
            let is_missed = |group: Pid| match sender {
                _ if !has_reached_group => true,
                Sender::ServiceManager => !self.decoy.shares_cgroup_with(self.command),
                Sender::Terminal | Sender::Other => group != getpgrp(),
            };
            work.signal_groups(signal, |group| {
                self.is_group_of_command(group) && is_missed(group)
            });
            if END.contains(&(signal as i32)) {
                // A stopped process handles the signal only after SIGCONT.
                work.signal_groups(Signal::SIGCONT, |group| self.is_group_of_command(group));
            }
        }
    }
}

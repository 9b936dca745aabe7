//! Lists all faults, with their names, groups, durations and requirements.

use anyhow::{Result, bail};
use faults::find_faketime;
use itertools::Itertools;
use strum::IntoStaticStr;

use crate::system::Feature;

/// A library that must be preloaded into the nodes before a fault can be injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Library {
    Faketime,
    /// The crate `power-cut`, which is part of the harness. It decides which data survive on disk.
    Disk,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Class {
    Network,
    /// The nodes' processes and disks.
    Processes,
    Clients,
    /// What an operator does, and other faults that leave the nodes running.
    Operations,
    NetworkAndProcesses,
    /// Replaces the whole cluster.
    Everything,
}

impl Class {
    /// Whether faults of both classes can be active at the same time. While some clients are paused, the other clients
    /// must be able to work. Otherwise the pause tests nothing.
    pub(super) fn is_compatible_with(self, other: Class) -> bool {
        match (self, other) {
            (Class::Everything, _) | (_, Class::Everything) => false,
            (Class::Clients | Class::NetworkAndProcesses, other)
            | (other, Class::Clients | Class::NetworkAndProcesses) => other == Class::Operations,
            _ => self != other,
        }
    }
}

macro_rules! faults {
    ($($name:ident $group:literal $class:ident $least:literal..$most:literal [$($need:ident),*] $description:literal;)*) => {
        #[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[strum(serialize_all = "kebab-case", const_into_str)]
        pub(crate) enum Fault {
            $($name,)*
        }

        impl Fault {
            pub(crate) const ALL: &'static [Fault] = &[$(Fault::$name),*];

            /// The name of the group, by which related faults are chosen together.
            pub(crate) fn group(self) -> &'static str {
                match self { $(Fault::$name => $group,)* }
            }

            pub(super) fn class(self) -> Class {
                match self { $(Fault::$name => Class::$class,)* }
            }

            pub(super) fn duration_ms(self) -> (u64, u64) {
                match self { $(Fault::$name => ($least, $most),)* }
            }

            pub(crate) fn needed_features(self) -> &'static [Feature] {
                match self { $(Fault::$name => &[$(Feature::$need),*],)* }
            }

            pub(crate) fn description(self) -> &'static str {
                match self { $(Fault::$name => $description,)* }
            }
        }
    };
}

// Columns: name, group, class, duration in milliseconds, needed features, description.
faults! {
    PartitionHalves "partition" Network 1500..5000 [Peers] "splits the nodes into two halves";
    PartitionOne "partition" Network 1500..5000 [Peers] "isolates one node";
    PartitionLeader "partition" Network 1500..5000 [Peers, Leader] "isolates the leader";
    PartitionMajorityRing "partition" Network 1500..5000 [Peers] "every node reaches a majority, but each a different one";
    PartitionOneWay "partition" Network 1500..5000 [Peers] "one node receives nothing from the others, or they receive nothing from it";
    PartitionBridge "partition" Network 1500..5000 [Peers] "two halves that are connected only through one node";
    LinksDelayed "links" Network 1500..5000 [] "delays everything between nodes and to clients, by up to 150 ms";
    LinksReset "links" Network 300..2000 [] "resets connections to some nodes, and new ones too";
    LinksHalfOpen "links" Network 1500..5000 [] "some nodes lose connections without their peers and clients noticing";
    LinksClients "links" Network 1500..4000 [] "clients reach only some of the nodes";
    LateReplies "late" Network 300..600 [Peers] "cuts off a node, mostly the leader, while replies are on their way; connections come back one by one";
    LateRequests "late" Network 1000..3000 [] "requests to some nodes arrive up to 6 s late, long after their clients gave up";
    LateStop "late" NetworkAndProcesses 500..2500 [Peers] "SIGTERM to a node whose messages to the others take up to 2.5 s, then a restart";
    KillOne "kill" Processes 300..4000 [] "SIGKILL to one node";
    KillLeader "kill" Processes 300..4000 [Leader] "SIGKILL to the leader";
    KillMinority "kill" Processes 300..4000 [Peers] "SIGKILL to a minority of the nodes";
    KillAll "kill" Processes 100..1500 [] "SIGKILL to all nodes at once";
    PauseOne "pause" Processes 500..4500 [] "SIGSTOP to one node";
    PauseLeader "pause" Processes 500..4500 [Leader] "SIGSTOP to the leader";
    PauseMinority "pause" Processes 500..4500 [Peers] "SIGSTOP to a minority of the nodes";
    PauseClients "clients" Clients 3000..5500 [] "SIGSTOP to some clients, for longer than their leases live";
    RestartOne "restart" Processes 0..1000 [] "SIGTERM to one node, then a restart";
    RestartRolling "restart" Processes 0..0 [Peers] "restarts all nodes, one after the other";
    TokensRemoved "tokens" Operations 300..2000 [AccessTokens] "removes the access tokens of some clients, and gives them new ones later";
    TokensReplaced "tokens" Operations 0..0 [AccessTokens] "replaces the access tokens of some clients, without an overlap";
    Transfer "transfer" Operations 0..0 [Transfer] "transfers the leadership";
    ReplaceMember "membership" Processes 0..0 [Membership] "adds a new node and removes a member";
    SnapshotStorm "snapshot" Operations 1000..4000 [Snapshots] "takes snapshots on all nodes, again and again";
    // libfaketime takes up to 2 s to notice a new offset.
    ClockJump "clock" Operations 3000..5000 [LibcClocks] "wall clocks jump by up to a day, forwards or backwards";
    ClockRate "clock" Processes 2000..6000 [LibcClocks] "some nodes restart with clocks that are up to 0.45% fast or slow, which leases must tolerate";
    ClockDrift "drift" Processes 3000..8000 [LibcClocks] "some nodes restart with clocks that are 5 to 50% fast or slow: leases may fail, tokens may not (not in `all`)";
    PowerCutOne "power" Processes 100..1500 [Durable] "one node loses power, and with it data that was not synced";
    PowerCutAll "power" Processes 100..1000 [Durable] "all nodes lose power at once";
    FsyncSlow "disk" Operations 1000..4000 [Durable] "syncs are slow on some nodes";
    FsyncFails "disk" Processes 1000..3000 [Durable] "syncs fail on one node, which then loses power";
    DiskFull "disk" Processes 1000..4000 [Durable] "the disks of some nodes are full";
    BitFlip "disk" Processes 0..3000 [Durable] "flips a bit of a node's data while it is down, and restores it later";
    FsyncHangs "stall" Processes 1500..5000 [Durable] "syncs do not return on one node, often the leader";
    SmallMessages "stall" Network 1500..5000 [Peers] "the links of one node, often the leader, pass only small messages";
    Restore "restore" Everything 6000..9000 [Backups] "makes a backup, destroys all nodes, and restores the backup: later writes are lost (not in `all`)";
    DiskRollback "rollback" Processes 1000..4000 [Durable] "one node restarts from an older copy of its data, which Raft does not survive (not in `all`)";
}

impl Fault {
    /// `all` leaves out the faults under which a correct system may break some of its usual promises.
    pub(crate) fn is_in_all(self) -> bool {
        !matches!(
            self,
            Fault::ClockDrift | Fault::Restore | Fault::DiskRollback
        )
    }

    /// Whether this is the name of the fault, or of its group.
    pub(crate) fn has_name(self, name: &str) -> bool {
        self.into_str() == name || self.group() == name
    }

    pub(crate) fn least_nodes(self) -> usize {
        match self {
            Fault::PartitionMajorityRing => 4,
            Fault::PartitionBridge | Fault::ReplaceMember => 3,
            Fault::LateReplies | Fault::LateStop | Fault::SmallMessages => 2,
            _ if self.group() == "partition" => 2,
            _ => 1,
        }
    }

    pub(crate) fn library(self) -> Option<Library> {
        match self {
            Fault::ClockJump | Fault::ClockRate | Fault::ClockDrift => Some(Library::Faketime),
            Fault::PowerCutOne
            | Fault::PowerCutAll
            | Fault::FsyncSlow
            | Fault::FsyncFails
            | Fault::FsyncHangs
            | Fault::DiskFull => Some(Library::Disk),
            _ => None,
        }
    }

    pub(crate) fn check_library(self) -> Result<()> {
        match self.library() {
            None => Ok(()),
            Some(Library::Disk) => Ok(power_cut::check_support()?),
            Some(Library::Faketime) => find_faketime().map(|_| ()),
        }
    }
}

/// Returns the faults that `--nemesis` selects. Each name is a single fault, a group, `all` or `none`.
pub(crate) fn select(names: &[String]) -> Result<Vec<Fault>> {
    if names.len() > 1 && names.iter().any(|name| name == "none") {
        bail!("`none` cannot be combined with other faults");
    }
    let mut selected: Vec<Fault> = Vec::new();
    for name in names {
        let is_chosen = |fault: &&Fault| match &**name {
            "all" => fault.is_in_all(),
            name => fault.has_name(name),
        };
        let before = selected.len();
        selected.extend(Fault::ALL.iter().filter(is_chosen));
        if selected.len() == before && name != "none" {
            let groups = Fault::ALL
                .iter()
                .map(|fault| fault.group())
                .dedup()
                .format(", ");
            bail!(
                "unknown fault {name:?}; choose from {groups}, all, none, or the single faults that \
                 `palisade-jepsen list` shows"
            );
        }
    }
    Ok(selected.into_iter().sorted().dedup().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(names: &[&str]) -> Result<Vec<Fault>> {
        let names: Vec<String> = names.iter().map(ToString::to_string).collect();
        select(&names)
    }

    #[test]
    fn select_accepts_names_groups_and_all() {
        let two = chosen(&["transfer", "kill-all"]).unwrap();
        assert_eq!(two, [Fault::KillAll, Fault::Transfer]);
        assert_eq!(chosen(&["kill", "kill-one"]).unwrap().len(), 4);
        let all = chosen(&["all"]).unwrap();
        assert_eq!(all.len(), Fault::ALL.len() - 3);
        for fault in [Fault::ClockDrift, Fault::Restore, Fault::DiskRollback] {
            assert!(!all.contains(&fault));
        }
        assert_eq!(chosen(&["clock-drift"]).unwrap(), [Fault::ClockDrift]);
        assert_eq!(chosen(&["none"]).unwrap(), []);
        assert!(
            chosen(&["kil"])
                .unwrap_err()
                .to_string()
                .contains("partition")
        );
    }

    /// Adapters name groups as a promise, so a group that was released must not grow.
    #[test]
    fn select_keeps_the_groups_that_adapters_name() {
        let sizes = [
            "partition",
            "links",
            "kill",
            "pause",
            "restart",
            "power",
            "disk",
        ]
        .map(|group| chosen(&[group]).unwrap().len());
        assert_eq!(sizes, [6, 4, 4, 3, 2, 2, 4]);
    }

    #[test]
    fn duration_ms_is_a_range() {
        for fault in Fault::ALL {
            let (least, most) = fault.duration_ms();
            assert!(least <= most, "{}", fault.into_str());
        }
    }
}

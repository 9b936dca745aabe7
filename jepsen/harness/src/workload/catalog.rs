//! The list of workloads: their names, the features that they need, and how they are checked.

use anyhow::{Result, bail};
use itertools::Itertools;
use jepsen_checker::models::DataType;
use strum::IntoStaticStr;

use crate::system::Feature;

pub(crate) enum DataCheck {
    /// The history must be linearizable for this data type.
    Linearizable(DataType),
    /// Money does not appear or disappear.
    Bank,
    /// Transactions have no anomaly that their isolation forbids.
    Transactions,
}

macro_rules! workloads {
    ($($name:ident [$($need:ident),*] $description:literal;)*) => {
        /// The name of a workload is a value of `--workload`. It is also the prefix of the workload's keys.
        #[derive(Clone, Copy, Debug, IntoStaticStr, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[strum(serialize_all = "kebab-case", const_into_str)]
        pub(crate) enum Workload {
            $($name,)*
        }

        impl Workload {
            pub(crate) const ALL: &'static [Workload] = &[$(Workload::$name),*];

            pub(crate) fn description(self) -> &'static str {
                match self { $(Workload::$name => $description,)* }
            }

            pub(crate) fn needed_features(self) -> &'static [Feature] {
                match self { $(Workload::$name => &[$(Feature::$need),*],)* }
            }
        }
    };
}

// Columns: name, needed features, description.
workloads! {
    Lock [Lock] "acquire a lock, renew it, and release it or let it expire; read holders";
    LongHolds [Lock] "hold locks across faults, with a TTL of minutes, while others ask for them";
    LateHolders [Lock] "let a wanted lock expire, and renew and release it when another client has it";
    FencedCounter [Lock] "read and write counters under a lock: one that checks fencing tokens, one that does not";
    ReadWrite [Lock, Shared] "shared and exclusive holders of the same locks";
    LeaseChurn [Lock, Renew] "renew leases shortly before or after they expire";
    Semaphore [Lock, Permits] "more clients than a lock has permits";
    Election [Lock, Wait, Read] "candidates lead, change their value, and resign or crash; others read the current leader";
    SeveralLocks [Lock, SeveralLocks, Tokens] "read and write two resources that one request locks";
    OneOf [Lock, OneOf, Tokens] "workers with different lists take any free lock of a pool, retry the request, and use that lock's resource";
    Once [Lock, Once] "candidates for a job succeed, fail or crash, until the cluster says that its run is done";
    BlindRetries [Lock, RequestIds] "retry requests with the same id, after very short timeouts";
    Events [Lock, Events] "subscribe to events, fall behind, and continue at other nodes";
    Failover [Lock, RequestIds, Wait, Renew] "wait for a lock, with or without ids; retry the request on other nodes; hold the lock for a while";
    LongWaits [Lock, RequestIds, Wait, Renew, Shared] "shared and exclusive requests wait for seconds, each at one node";
    FenceChecks [Lock, Fence] "locks change hands, and others ask any node whether a fencing token is current";
    Register [Register] "read and write registers";
    CasRegister [CasRegister] "read, write and compare-and-set registers";
    Set [Set] "add elements to sets, and read the sets";
    List [List] "append elements to lists, and read the lists";
    Counter [Counter] "increment and read counters";
    Queue [Queue] "enqueue and dequeue, first in, first out";
    Bank [Bank] "transfer money between accounts, and read all balances";
    Transactions [Transactions] "append to several lists and read them in one transaction";
}

impl Workload {
    pub(crate) fn missing_feature(self, features: &[Feature]) -> Option<Feature> {
        self.needed_features()
            .iter()
            .copied()
            .find(|feature| !features.contains(feature))
    }

    /// Returns how the workload's data is checked, or `None` for a workload on locks.
    pub(crate) fn data_check(self) -> Option<DataCheck> {
        Some(DataCheck::Linearizable(match self {
            Workload::Register => DataType::Register,
            Workload::CasRegister => DataType::CasRegister,
            Workload::Set => DataType::Set,
            Workload::List => DataType::List,
            Workload::Counter => DataType::Counter,
            Workload::Queue => DataType::Queue,
            Workload::Bank => return Some(DataCheck::Bank),
            Workload::Transactions => return Some(DataCheck::Transactions),
            _ => return None,
        }))
    }
}

/// The value of `--workload` that runs all workloads side by side.
pub(crate) const MIXED: &str = "mixed";

pub(crate) fn by_name(name: &str) -> Result<Vec<Workload>> {
    let mut chosen = Workload::ALL.to_vec();
    chosen.retain(|workload| name == MIXED || name == workload.into_str());
    if chosen.is_empty() {
        let names = Workload::ALL.iter().map(|it| it.into_str()).join(", ");
        bail!("unknown workload {name:?}; choose one of {names}, {MIXED}");
    }
    Ok(chosen)
}

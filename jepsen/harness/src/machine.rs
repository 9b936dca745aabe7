//! Tells whether this machine can carry more clients.

use std::num::NonZero;
use std::time::Instant;

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use procfs::{Current, CurrentSI, KernelStats, Meminfo};

/// Above this share of busy CPUs, processes begin to wait for each other.
const BUSY: f64 = 0.75;
/// Enough for a few more JVMs.
const SPARE_MEMORY_BYTES: u64 = 3 << 29;
/// A container's limit and usage of memory, in versions 2 and 1 of cgroups.
const CGROUP_FILES: [[&str; 2]; 2] = [
    ["memory.max", "memory.current"],
    [
        "memory/memory.limit_in_bytes",
        "memory/memory.usage_in_bytes",
    ],
];

pub(crate) struct Machine {
    measured: Instant,
    busy_ms: Option<u64>,
}

impl Machine {
    pub(crate) fn new() -> Self {
        Machine {
            measured: Instant::now(),
            busy_ms: None,
        }
    }

    /// Whether CPU time was left since the last call, and memory is left now. False if `/proc` does not tell.
    pub(crate) fn has_room(&mut self) -> bool {
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        let allowed_ms = BUSY * cpus as f64 * self.measured.elapsed().as_millis() as f64;
        let before_ms = std::mem::replace(&mut self.busy_ms, read_busy_ms());
        self.measured = Instant::now();
        let used_ms = self
            .busy_ms
            .zip(before_ms)
            .map(|(now, before)| now.saturating_sub(before));
        used_ms.is_some_and(|it| (it as f64) < allowed_ms)
            && read_free_bytes() > Some(SPARE_MEMORY_BYTES)
    }
}

fn read_busy_ms() -> Option<u64> {
    let time = KernelStats::current().ok()?.total;
    let others = [time.irq_ms(), time.softirq_ms(), time.steal_ms()];
    Some(
        time.user_ms()
            + time.nice_ms()
            + time.system_ms()
            + others.into_iter().flatten().sum::<u64>(),
    )
}

fn read_free_bytes() -> Option<u64> {
    let read = |name: &str| -> Option<u64> {
        let text = std::fs::read_to_string(format!("/sys/fs/cgroup/{name}")).ok()?;
        text.trim().parse().ok()
    };
    let in_container = CGROUP_FILES
        .iter()
        .filter_map(|[limit, usage]| Some(read(limit)?.saturating_sub(read(usage)?)));
    Some(in_container.fold(Meminfo::current().ok()?.mem_available?, u64::min))
}

/// Raises this process's limit of open files to `needed`, unless it is higher. Returns whether that has succeeded.
pub(crate) fn allow_open_files(needed: u64) -> bool {
    getrlimit(Resource::RLIMIT_NOFILE).is_ok_and(|(soft, hard)| {
        soft >= needed || setrlimit(Resource::RLIMIT_NOFILE, needed, hard).is_ok()
    })
}

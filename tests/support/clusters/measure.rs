//! Measures the memory, open files and processor time of a process.

use std::time::Duration;

/// Reads a field of `/proc/PID/status`, in KiB: `VmRSS` is resident memory, `VmHWM` its peak.
pub fn memory_kib(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("it runs");
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    let kib = line.and_then(|line| line.trim_matches([':', ' ', '\t', 'k', 'B']).parse().ok());
    kib.unwrap_or_else(|| panic!("no {field} in\n{status}"))
}

pub fn open_files(pid: u32) -> usize {
    let files = std::fs::read_dir(format!("/proc/{pid}/fd"));
    files.expect("it runs").count()
}

/// Returns whether a process exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The process name is in parentheses and may contain any character.
    let state = stat.rsplit(") ").next().and_then(|it| it.chars().next());
    !matches!(state, Some('Z' | 'X') | None)
}

/// The processor time that a process has used, in user and kernel mode.
pub fn processor_time(pid: u32) -> Duration {
    /// Linux has this value on all processors that Palisade supports.
    const TICKS_PER_SECOND: u64 = 100;
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("it runs");
    // The process name is in parentheses and may contain any character. The field after it is field 3.
    let fields = stat.rsplit_once(") ").map(|(_, fields)| fields.split(' '));
    let times = fields.expect("a name").skip(11).take(2);
    let ticks: u64 = times.map(|it| it.parse::<u64>().expect("a number")).sum();
    Duration::from_millis(ticks * 1_000 / TICKS_PER_SECOND)
}

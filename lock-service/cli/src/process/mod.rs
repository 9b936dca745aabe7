//! Processes and signals, mostly for `palisade lock` and `palisade sidecar`.

pub(crate) mod process_table;
pub(crate) mod shell_hook;
pub(crate) mod signals;
pub(crate) mod watchdog;
pub(crate) mod work;

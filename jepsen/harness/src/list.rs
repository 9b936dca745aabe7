//! `palisade-jepsen list`: shows what `run` supports.

use std::io::{self, Write};

use anyhow::{Result, anyhow};

use crate::command;
use crate::nemesis::Fault;
use crate::system;
use crate::workload::{MIXED, Workload};

pub(crate) async fn list() -> Result<u8> {
    let palisade = system::find(system::PALISADE, None, None)
        .await
        .map(|palisade| palisade.version.clone())
        .unwrap_or_else(|why| format!("not available: {why:#}"));
    match print(&palisade, &mut io::stdout().lock()) {
        // A broken pipe is no error: the reader has closed it, as `head` does.
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => {
            Err(anyhow!("cannot print the list: {error}"))
        }
        _ => Ok(command::VALID),
    }
}

fn print(palisade: &str, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "workloads (--workload)")?;
    for workload in Workload::ALL {
        let description = workload.description();
        writeln!(out, "  {:24} {description}", workload.into_str())?;
    }
    let description = "all workloads that the system supports, concurrently";
    writeln!(out, "  {MIXED:24} {description}")?;
    writeln!(out, "\nfaults (--nemesis), by group")?;
    let mut group = "";
    for fault in Fault::ALL {
        if fault.group() != group {
            group = fault.group();
            writeln!(out, "  {group}")?;
        }
        let missing = match fault.check_library() {
            Ok(()) => String::new(),
            Err(why) => format!(" (not available: {why:#})"),
        };
        let description = fault.description();
        writeln!(out, "    {:24} {description}{missing}", fault.into_str())?;
    }
    writeln!(out, "\nsystems (--system)")?;
    writeln!(out, "  {:24} {palisade}", system::PALISADE)?;
    let adapter = "any other system, through an adapter (see `palisade-jepsen new`)";
    writeln!(out, "  {:24} {adapter}", "./my-adapter")?;
    Ok(())
}

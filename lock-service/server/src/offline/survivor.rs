//! `palisaded backup`: writes a backup from the data directory of a stopped node, after the cluster has lost its
//! majority. `palisaded restore` can create a new cluster from this backup.

use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use raft_core::{BackupInfo, Inspection, StartError, back_up_directory};

use crate::cluster_clock::unix_ms;
use crate::files::file_owner::FileOwner;
use crate::files::shell_path;
use crate::replica::machine::LockMachine;
use crate::replica::node_context::NodeContext;
use crate::settings::config::data_directory;
use crate::settings::setting_values as values;

#[derive(Args, Clone, Debug)]
pub struct BackUpArgs {
    /// New file for the backup, which only you can read
    #[arg(value_name = "FILE")]
    backup: PathBuf,

    /// Data directory of the stopped node [default: `data_dir` in --config, or ./palisade-data]
    #[arg(long, env = "PALISADE_DATA_DIR", value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,

    /// Settings of the node, which name its data directory
    #[arg(long, env = "PALISADE_CONFIG", value_name = "FILE", value_parser = values::path())]
    config: Option<PathBuf>,
}

/// Writes the backup, and prints what it contains and what to do next. A failed backup leaves no file. Blocking.
pub fn back_up(args: &BackUpArgs, out: &mut dyn Write) -> Result<(), StartError> {
    let data_dir = data_directory(args.data_dir.as_deref(), args.config.as_deref())
        .map_err(|error| StartError::Configuration(format!("{error:#}")))?;
    let _owner = FileOwner::of(&data_dir);
    let path = &args.backup;
    let named = |error: io::Error| {
        let why = format!("cannot write {}: {error}", path.display());
        io::Error::new(error.kind(), why)
    };
    let file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(named)?;
    let machine = LockMachine::new(NodeContext::default());
    let written = back_up_directory(&data_dir, machine, &file, unix_ms());
    let synced = written.and_then(|written| {
        file.sync_all().map_err(named)?;
        Ok(written)
    });
    match synced {
        Ok((info, seen)) => Ok(explain(args, &data_dir, &info, &seen, out)?),
        Err(error) => {
            // Ignore a failure here, and report the earlier error.
            let _ = fs::remove_file(path);
            Err(error)
        }
    }
}

fn explain(
    args: &BackUpArgs,
    data_dir: &Path,
    info: &BackupInfo,
    seen: &Inspection,
    out: &mut dyn Write,
) -> io::Result<()> {
    let voters = seen.membership.as_ref().map_or(1, |known| {
        known
            .members
            .keys()
            .filter(|node| known.is_voter(**node))
            .count()
    });
    let (path, data_dir) = (shell_path(&args.backup), shell_path(data_dir));
    writeln!(
        out,
        "{path} has all that this node has stored, up to entry {} of term {}.",
        info.index, info.term
    )?;
    if voters > 1 {
        writeln!(
            out,
            "Entries stored only on the other {} voters are missing: the last changes, or all since this node fell \
             behind. If another data directory is left, use the one whose last entry has the larger term, then the \
             larger index.",
            voters - 1
        )?;
    }
    let settings = match &args.config {
        Some(config) => format!("--config {}", shell_path(config)),
        None => format!("--data-dir {data_dir}"),
    };
    writeln!(
        out,
        "\nOnly if a majority is permanently lost, restore a new cluster from it: stop all nodes, move the contents of {data_dir} \
         and of the other data directories aside, and run\n    \
         palisaded restore --backup {path} {settings}"
    )
}

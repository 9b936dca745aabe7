//! `palisade-jepsen new`: writes an adapter to start from, and a small server with a bug to try it on.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail};

use crate::arguments::{Language, NewArguments};
use crate::command;

pub(crate) fn run(arguments: &NewArguments) -> Result<u8> {
    let Language::Python = arguments.language;
    let adapter = &arguments.path;
    let server = adapter.with_file_name("kv_server.py");
    if adapter.exists() {
        bail!("{} exists; choose another name", adapter.display());
    }
    let text = include_str!("../templates/python/kv_server.py");
    create_file(&server, 0o644, text)?;
    let text = include_str!("../templates/python/adapter.py");
    create_file(adapter, 0o755, text)?;
    let (adapter, server) = (adapter.display(), server.display());
    // Show a bare file name as `./NAME`, so that it is not mistaken for the name of a system.
    let is_name = arguments.path.components().count() == 1;
    let folder = if is_name { "./" } else { "" };
    let text = format!(
        "{adapter}  the adapter\n{server}  a replicated key-value server, with a bug\n\n\
         Find the bug:\n  palisade-jepsen run --system {folder}{adapter} --time 10s\n"
    );
    let printed = io::stdout().lock().write_all(text.as_bytes());
    printed.context("cannot print")?;
    Ok(command::VALID)
}

/// Writes a file that does not exist yet.
fn create_file(path: &Path, mode: u32, text: &str) -> Result<()> {
    let mut options = OpenOptions::new();
    let created = options.write(true).create_new(true).mode(mode).open(path);
    let written = created.and_then(|mut file| file.write_all(text.as_bytes()));
    written.map_err(|error| match error.kind() {
        io::ErrorKind::AlreadyExists => {
            anyhow!("{} exists; choose another folder", path.display())
        }
        _ => anyhow!("{} cannot be written: {error}", path.display()),
    })
}

//! `palisade completions` and `palisade man`. They need no cluster.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use clap_mangen::Man;
use serde_json::json;

use crate::exit::{self, Failure, Outcome};
use crate::output::Output;

/// Print a manual page, or write all of them
#[derive(Debug, Args)]
#[command(after_help = "\
After `palisade man --out ~/.local/share/man/man1`, `man palisade-lock` shows the page.")]
pub(crate) struct ManArguments {
    /// Command whose page to print, such as `members promote` [default: the page of palisade itself]
    #[arg(value_name = "COMMAND", conflicts_with = "out")]
    pub(crate) command: Vec<String>,

    /// Write the pages of all commands into this directory
    #[arg(long, value_name = "DIR")]
    pub(crate) out: Option<PathBuf>,
}

pub(crate) fn print_completions(
    mut root: clap::Command,
    shell: clap_complete::Shell,
    output: Output,
) -> Outcome {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut root, "palisade", &mut script);
    output.print(&String::from_utf8_lossy(&script))
}

pub(crate) fn run(root: clap::Command, arguments: &ManArguments, output: Output) -> Outcome {
    let root = with_full_names(root);
    let Some(folder) = &arguments.out else {
        return print(&root, &arguments.command, output);
    };
    let pages = write_all(&root, folder).map_err(|error| {
        let folder = folder.display();
        Failure::usage(format_args!("cannot write into {folder}: {error}"))
    })?;
    output.show(&json!({ "pages": pages }), |_| {
        format!("{} pages in {}\n", pages.len(), folder.display())
    })
}

fn print(root: &clap::Command, names: &[String], output: Output) -> Outcome {
    let mut command = root;
    for name in names {
        let Some(found) = visible(command).find(|command| command.get_name() == name) else {
            let names: Vec<_> = visible(command).map(clap::Command::get_name).collect();
            return Err(Failure::usage(match names.as_slice() {
                [] => format!("{} has no subcommands", command.get_name()),
                names => format!("no command `{name}`, only {}", names.join(", ")),
            }));
        };
        command = found;
    }
    let mut page = Vec::new();
    let rendered = page_of(command).render(&mut page);
    rendered.map_err(|error| Failure::new(exit::UNAVAILABLE, error))?;
    output.print(&String::from_utf8_lossy(&page))
}

/// Writes a page for each command and one for `palisade` itself.
fn write_all(root: &clap::Command, folder: &Path) -> io::Result<Vec<PathBuf>> {
    std::fs::create_dir_all(folder)?;
    let mut pages = Vec::new();
    write(root, folder, &mut pages)?;
    pages.sort();
    Ok(pages)
}

fn write(command: &clap::Command, folder: &Path, pages: &mut Vec<PathBuf>) -> io::Result<()> {
    for command in visible(command) {
        write(command, folder, pages)?;
    }
    pages.push(page_of(command).generate_to(folder)?);
    Ok(())
}

fn page_of(command: &clap::Command) -> Man {
    let source = concat!("palisade ", env!("CARGO_PKG_VERSION"));
    Man::new(command.clone()).source(source).manual("Palisade")
}

fn visible(command: &clap::Command) -> impl Iterator<Item = &clap::Command> {
    command
        .get_subcommands()
        .filter(|command| !command.is_hide_set())
}

/// Returns the tree of commands, in which each command has its full name. Leaves out `help`, which has no page.
fn with_full_names(root: clap::Command) -> clap::Command {
    let mut root = root.disable_help_subcommand(true);
    root.build();
    root
}

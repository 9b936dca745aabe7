//! Groups the commands in `palisade --help`. Clap has only one list of commands, so this module writes further lists
//! before it. A command that no group names stays in clap's own list.

use clap::{Command, CommandFactory};

use crate::arguments::Arguments;

const GROUPS: [(&str, &[&str]); 2] = [
    (
        "Commands for users",
        &[
            "lock",
            "sidecar",
            "acquire",
            "renew",
            "release",
            "history",
            "locks",
            "lock-info",
            "leases",
            "watch",
            "fence-check",
        ],
    ),
    (
        "Commands for operators",
        &[
            "status",
            "members",
            "token",
            "settings",
            "quota",
            "force-release",
            "forget",
            "backup",
            "end-restore-hold",
            "bench",
        ],
    ),
];

/// Returns the parser of the command line. It marks the grouped commands as hidden, so completions and manual pages
/// must use `Arguments::command` instead.
pub(crate) fn parser() -> Command {
    let mut root = Arguments::command();
    let mut lists = String::new();
    for (heading, names) in GROUPS {
        let mut list = Command::new("palisade")
            .subcommand_help_heading(heading)
            .help_template("{all-args}")
            .disable_help_flag(true)
            .disable_help_subcommand(true);
        for &name in names {
            let about = root.find_subcommand(name).and_then(Command::get_about);
            list = list.subcommand(Command::new(name).about(about.cloned().unwrap_or_default()));
            root = root.mut_subcommand(name, |command| command.hide(true));
        }
        lists += &format!("{}\n", list.render_help().ansi());
    }
    root.subcommand_help_heading("Other commands")
        .help_template(format!(
            "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{lists}{{all-args}}"
        ))
}

//! Groups the commands in `palisade --help`. Clap has only one list of commands, so this module writes further lists
//! before it. A command that no group names stays in clap's own list. It also keeps `palisade lock -h` short.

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
            "holds",
            "top",
            "fence-check",
        ],
    ),
    (
        "Commands for operators",
        &[
            "status",
            "members",
            "clients",
            "token",
            "settings",
            "quota",
            "force-release",
            "retire",
            "forget",
            "backup",
            "end-restore-hold",
            "bench",
        ],
    ),
];

/// What `palisade lock -h` shows. `--help` has the rest.
const SHORT_HELP_OF_LOCK: [&str; 10] = [
    "name",
    "command",
    "ttl",
    "wait",
    "try_once",
    "quiet",
    "record",
    "maximum_hold",
    "schedule",
    "once",
];

fn shorten_help(lock: Command) -> Command {
    lock.mut_args(|arg| {
        let is_shown = SHORT_HELP_OF_LOCK.contains(&arg.get_id().as_str());
        arg.hide_short_help(!is_shown)
    })
}

/// Returns the parser of the command line. It marks the grouped commands as hidden, so completions and manual pages
/// must use `Arguments::command` instead.
pub(crate) fn parser() -> Command {
    let mut root = Arguments::command();
    let common = Vec::from_iter(root.get_arguments().cloned());
    root = root.mut_subcommand("lock", |lock| shorten_help(lock.args(common)));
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

//! Finds the environment variables that affect a run, so that the command that repeats the run can pass them too. A
//! variable counts if it selects a planted bug, or if its name occurs in the adapter's file. Any of the adapter's
//! variables may be a secret, so only their names are recorded.

use std::path::Path;

use crate::command::quote_for_shell;
use crate::run_directory::RunDescription;

/// The environment variable that selects the bug in `palisaded-planted`.
pub(crate) const PLANTED_BUG: &str = "PALISADE_PLANTED_BUG";

/// A larger adapter file is not searched for variable names.
const MAX_ADAPTER_BYTES: u64 = 1 << 20;

/// Standard variables of a shell. They do not configure an adapter, even if the adapter mentions them.
const COMMON_VARIABLES: [&str; 17] = [
    "PATH", "HOME", "USER", "LOGNAME", "SHELL", "PWD", "OLDPWD", "LANG", "LANGUAGE", "TERM",
    "TMPDIR", "TEMP", "TMP", "EDITOR", "PAGER", "DISPLAY", "HOSTNAME",
];

/// Returns a shell assignment for the planted bug, and for each set variable that the adapter mentions.
pub(crate) fn assignments(adapter: Option<&Path>) -> Vec<String> {
    let planted = std::env::var(PLANTED_BUG)
        .ok()
        .map(|bug| format!("{PLANTED_BUG}={}", quote_for_shell(&bug)));
    let is_small = |file: &&Path| file.metadata().is_ok_and(|m| m.len() <= MAX_ADAPTER_BYTES);
    let adapter = adapter.filter(is_small);
    let text = adapter
        .and_then(|adapter| std::fs::read(adapter).ok())
        .unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let mut named: Vec<String> = std::env::vars_os()
        .filter_map(|(name, _)| name.into_string().ok())
        .filter(|name| is_configuration(name) && mentions(&text, name))
        .map(|name| pass_on(&name))
        .collect();
    named.sort();
    planted.into_iter().chain(named).collect()
}

fn is_configuration(name: &str) -> bool {
    let is_upper = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || byte == b'_';
    name.len() > 1
        && name.bytes().all(is_upper)
        && !name.starts_with("LC_")
        && name != PLANTED_BUG
        && !COMMON_VARIABLES.contains(&name)
}

/// Whether the text `program` contains `name` as a whole word.
fn mentions(program: &str, name: &str) -> bool {
    let is_part = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    program.match_indices(name).any(|(at, _)| {
        !program[..at].ends_with(is_part) && !program[at + name.len()..].starts_with(is_part)
    })
}

/// If the variable is not set, the shell fails. With an empty value, the command would silently test something else.
fn pass_on(name: &str) -> String {
    format!("{name}=\"${{{name}?}}\"")
}

/// Removes the values that 0.8.0 and earlier releases stored, so that a new report of their runs does not copy them.
pub(crate) fn hide_stored_values(run: &mut RunDescription) {
    let stored = run.environment.join(" ");
    for assignment in &mut run.environment {
        if name_of(assignment) != PLANTED_BUG {
            *assignment = pass_on(name_of(assignment));
        }
    }
    if let Some(rest) = run.command.strip_prefix(&stored) {
        run.command = run.environment.join(" ") + rest;
    }
}

pub(crate) fn name_of(assignment: &str) -> &str {
    assignment.split_once('=').map_or(assignment, |it| it.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_find_whole_words() {
        let adapter = "import os\nos.environ['MODE_2'], os.getenv(\"SYNC\")";
        let found = ["MODE_2", "SYNC", "MODE", "SYN", "OTHER"].map(|name| mentions(adapter, name));
        assert_eq!(found, [true, true, false, false, false]);
        assert!(!is_configuration("PATH") && !is_configuration("lower"));
    }
}

//! Finds the environment variables that affect a run, so that the command that repeats the run can set them too. A
//! variable counts if it selects a planted bug, or if its name occurs in the adapter's file.

use std::path::Path;

use super::{PLANTED_BUG, quote_for_shell};
use crate::system::System;

/// A larger adapter file is not searched for variable names.
const MAX_ADAPTER_BYTES: u64 = 1 << 20;

/// Standard variables of a shell. They do not configure an adapter, even if the adapter mentions them.
const COMMON_VARIABLES: [&str; 17] = [
    "PATH", "HOME", "USER", "LOGNAME", "SHELL", "PWD", "OLDPWD", "LANG", "LANGUAGE", "TERM",
    "TMPDIR", "TEMP", "TMP", "EDITOR", "PAGER", "DISPLAY", "HOSTNAME",
];

/// If the name of a variable contains one of these words, its value is never printed.
const SECRET_WORDS: [&str; 6] = ["PASS", "SECRET", "TOKEN", "KEY", "CREDENTIAL", "AUTH"];

/// Returns a shell assignment `NAME=value` for the planted bug, and for each set variable that the adapter mentions.
pub(super) fn assignments(system: &System) -> Vec<String> {
    let planted = std::env::var(PLANTED_BUG)
        .ok()
        .map(|bug| assignment(PLANTED_BUG, &bug));
    let is_small = |file: &&Path| file.metadata().is_ok_and(|m| m.len() <= MAX_ADAPTER_BYTES);
    let adapter = system.adapter().filter(is_small);
    let text = adapter
        .and_then(|adapter| std::fs::read(adapter).ok())
        .unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let all = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let mut named: Vec<String> = all
        .filter(|(name, _)| is_configuration(name) && mentions(&text, name))
        .map(|(name, value)| assignment(&name, &value))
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

fn assignment(name: &str, value: &str) -> String {
    // A connection string can contain a password: `postgres://me:PASSWORD@db`, `host=db password=PASSWORD`.
    let has_password = value.contains('@') || value.to_lowercase().contains("password=");
    if has_password || SECRET_WORDS.iter().any(|word| name.contains(word)) {
        // Write `NAME="$NAME"` instead of the secret. Whoever repeats the run must set this variable first.
        return format!("{name}=\"${name}\"");
    }
    format!("{name}={}", quote_for_shell(value))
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

    #[test]
    fn assignment_is_quoted_for_a_shell() {
        for (name, value, expected) in [
            ("MODE", "a,b", "MODE=a,b"),
            ("MODE", "a b'c", r"MODE='a b'\''c'"),
            ("DB_URL", "pg://me:x@db", r#"DB_URL="$DB_URL""#),
            ("DB_PASSWORD", "x", r#"DB_PASSWORD="$DB_PASSWORD""#),
        ] {
            assert_eq!(assignment(name, value), expected);
        }
    }
}

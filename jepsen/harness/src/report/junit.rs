//! Writes the results of a run as JUnit XML, which CI systems can show. Each check is a test case.

use std::path::Path;

use anyhow::{Result, anyhow};
use askama::Template;
use itertools::Itertools;

use crate::command::error_text;
use crate::run_directory::{CheckResult, Results, RunVerdict};

#[derive(Template)]
#[template(path = "junit.xml")]
struct JUnit {
    name: String,
    cases: Vec<Case>,
}

struct Case {
    name: String,
    /// The element that says what is wrong: `failure`, `error` or `skipped`.
    problem: Option<&'static str>,
    summary: String,
    text: String,
}

impl JUnit {
    fn count(&self, problem: &str) -> usize {
        self.cases
            .iter()
            .filter(|case| case.problem == Some(problem))
            .count()
    }
}

/// Checks the path of `--junit`, so that a wrong path is reported before the run and not after it.
pub(crate) fn check_junit(path: &Path) -> Result<()> {
    let folder = path.parent().filter(|folder| *folder != Path::new(""));
    match folder {
        Some(folder) if !folder.is_dir() => Err(anyhow!(
            "--junit {}: there is no directory {}",
            path.display(),
            folder.display()
        )),
        _ if path.is_dir() => Err(anyhow!("--junit {} is a directory", path.display())),
        _ => Ok(()),
    }
}

/// Writes the results of a run. `run` names the run, and `command` repeats it. `results` is `Err` if the run failed.
pub(crate) fn write_junit(
    path: &Path,
    run: &str,
    command: &str,
    results: &Result<Results>,
) -> Result<()> {
    let cases = match results {
        Ok(results) => results
            .checks
            .iter()
            .map(|check| new_case(check, command))
            .collect(),
        Err(why) => vec![Case {
            name: "run".to_owned(),
            problem: Some("error"),
            summary: remove_forbidden_characters(&error_text(why)),
            text: String::new(),
        }],
    };
    let name = remove_forbidden_characters(run);
    super::write_page(path, &JUnit { name, cases })
}

fn new_case(check: &CheckResult, command: &str) -> Case {
    let problem = match (check.verdict, check.counts) {
        (RunVerdict::Valid, _) => None,
        (_, false) => Some("skipped"),
        (RunVerdict::Invalid, true) => Some("failure"),
        (RunVerdict::Unknown, true) => Some("error"),
    };
    let mut text = check
        .findings
        .iter()
        .map(|finding| &*finding.words)
        .chain(["To repeat:", command]);
    let note = if check.accepted { "accepted: " } else { "" };
    Case {
        name: check.check.clone(),
        problem,
        summary: remove_forbidden_characters(&format!("{note}{}", check.summary())),
        text: remove_forbidden_characters(&text.join("\n")),
    }
}

/// Removes the control characters that XML forbids.
fn remove_forbidden_characters(text: &str) -> String {
    let is_allowed = |letter: &char| !letter.is_control() || matches!(letter, '\n' | '\t');
    text.chars().filter(is_allowed).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn junit_fails_a_case_for_a_broken_promise() {
        let check = |name: &str, verdict, counts| CheckResult {
            counts,
            ..CheckResult::new(name, "", verdict, "1 < 2 & \u{1b}[1m".to_owned())
        };
        let results = Results {
            trials: Default::default(),
            runs: None,
            states: Default::default(),
            verdict: RunVerdict::Invalid,
            why: String::new(),
            checks: vec![
                check("nodes", RunVerdict::Valid, true),
                check("set", RunVerdict::Invalid, true),
                check("coverage", RunVerdict::Unknown, true),
                check("bank", RunVerdict::Invalid, false),
            ],
            operations: Vec::new(),
            faults: Vec::new(),
            judged_ms: 0,
        };
        let file = tempfile::NamedTempFile::new().unwrap();
        let written = |results| {
            write_junit(file.path(), "set on redis", "run --seed 7", &results).unwrap();
            std::fs::read_to_string(file.path()).unwrap()
        };
        let xml = written(Ok(results));
        for part in [
            r#"tests="4" failures="1" errors="1" skipped="1""#,
            r#"name="nodes"></testcase>"#,
            "run --seed 7</failure>",
        ] {
            assert!(xml.contains(part), "{part}: {xml}");
        }
        assert!(!xml.contains("1 < 2") && !xml.contains('\u{1b}'), "{xml}");
        let xml = written(Err(anyhow!("no port is free")));
        assert!(
            xml.contains(r#"<error message="no port is free">"#),
            "{xml}"
        );
    }
}

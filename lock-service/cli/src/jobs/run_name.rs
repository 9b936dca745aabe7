//! Rejects run names that never change by mistake. The job would run once, and then exit with 0 for ever.

use anyhow::ensure;

use super::schedule::Schedule;
use crate::duration;

/// What `jq`, JavaScript, Python and Go's templates print for a missing value.
const MISSING_VALUES: [&str; 5] = ["null", "undefined", "None", "<nil>", "<no value>"];

/// Fails if the value of `--once` was meant to be replaced, or was meant for another option.
pub(super) fn check(name: &str) -> anyhow::Result<()> {
    ensure!(
        !has_shell_syntax(name),
        "no shell has expanded this name, so the job would run only once. Start palisade with sh -c, and put the name \
         in double quotes. If the name is meant as it is, write it without `$` and backticks"
    );
    ensure!(
        !has_template_field(name) && !has_percent_field(name),
        "nothing has replaced the placeholder in this name, so the job would run only once. For a date, use --schedule. \
         If the name is meant as it is, write it without braces and `%`"
    );
    ensure!(
        !MISSING_VALUES.contains(&name),
        "this is what a program prints for a missing value, so the job would run only once. Check where the name comes from"
    );
    ensure!(
        !is_period(name) && !is_schedule(name),
        "--once takes the name of a single run, so the job would run only once. For a recurring job, write \
         --schedule @daily, --schedule '0 22 * * 1-5' or --once-per 1d"
    );
    Ok(())
}

/// `$NAME`, `$1`, `${NAME}`, `$(date)` or backticks, which systemd, Kubernetes and single quotes pass on as text.
fn has_shell_syntax(name: &str) -> bool {
    let is_expansion = |c: char| c.is_ascii_alphanumeric() || "_{([".contains(c);
    let mut after_dollars = name.split('$').skip(1);
    name.contains('`') || after_dollars.any(|rest| rest.starts_with(is_expansion))
}

/// `{{ ds }}`, `{version}` or `{}`, but not JSON or a GUID.
fn has_template_field(name: &str) -> bool {
    let after_braces = name.split('{').skip(1);
    let mut fields = after_braces.filter_map(|rest| Some(rest.split_once('}')?.0));
    name.contains("{{") || fields.any(is_variable)
}

/// `%F` or `%DATE%`, but not `50%` or the `%2F` of a URL.
fn has_percent_field(name: &str) -> bool {
    let is_conversion = |rest: &str| match rest.as_bytes() {
        [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() => false,
        bytes => bytes.first().is_some_and(u8::is_ascii_alphabetic),
    };
    let mut enclosed = name.split('%');
    enclosed.next_back();
    name.split('%').skip(1).any(is_conversion)
        || enclosed
            .skip(1)
            .any(|field| field.len() > 3 && is_variable(field))
}

fn is_variable(text: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphabetic() || "_.".contains(c))
}

/// `1d` or `90 min`, but not a build number, the version `1.1d` or the commit `12d123d`.
fn is_period(name: &str) -> bool {
    let is_commit = name.len() >= 6 && name.chars().all(|c| c.is_ascii_hexdigit());
    let has_unit = name.contains(char::is_alphabetic);
    has_unit && !is_commit && !name.contains('.') && duration::parse(name).is_ok()
}

/// `0 22 * * *`, `@daily` or `daily`.
fn is_schedule(name: &str) -> bool {
    Schedule::parse(name).is_ok() || Schedule::parse(&format!("@{name}")).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_that_would_never_change_is_rejected() {
        for (names, advice) in [
            (
                "$VERSION|v$1|${BUILD_ID}|$(date +%F)|`date`|${{ github.sha }}",
                "sh -c",
            ),
            (
                "{{ ds }}|v{version}|{}|%F|day-%Y-%m-%d|%DATE%",
                "placeholder",
            ),
            ("null|undefined|<no value>", "missing value"),
            (
                "1d|24h|7h|30s|1w|90 min|1h30m|daily|@weekly|0 22 * * 1-5",
                "--once-per",
            ),
        ] {
            for name in names.split('|') {
                let error = check(name).unwrap_err().to_string();
                assert!(error.contains(advice), "{name}: {error}");
            }
        }
    }

    #[test]
    fn dates_versions_and_ids_are_accepted() {
        let names = "v1|42|1.1d|1.0.2d|12d123d|000012d|2026-12|2026-W52|2026-12-28/7d|2026-12-28T06:00Z/6h|daily-7|\
                     rollout 50%|feature%2Fcaf%C3%A9|5$|{\"day\":3}|{3F2504E0-4F89-11D3-9A0C-0305E82C3301}";
        for name in names.split('|') {
            assert!(check(name).is_ok(), "{name}");
        }
    }
}

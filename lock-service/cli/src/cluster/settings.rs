//! `palisade settings`: shows and changes the limits of the cluster.

use anyhow::{Context, bail};
use lock_api::ChangeSettingsRequest;
use lock_client::Client;
use serde_json::{Map, Value};

use crate::duration;
use crate::exit::{Failure, Outcome};
use crate::output::{Output, time};

/// A setting whose name has this suffix is a duration in milliseconds.
const MILLISECONDS: &str = "_ms";
/// These are shown last, under their own heading.
const RARE: [&str; 4] = [
    "decided_max",
    "expiry_cap",
    "tombstone_ttl_ms",
    "tombstones_max",
];

pub(crate) async fn run(client: &Client, changes: &[String], output: Output) -> Outcome {
    let settings = if changes.is_empty() {
        client.settings().await?
    } else {
        let change = parse(changes).map_err(Failure::usage)?;
        client.change_settings(&change).await?
    };
    let shown = serde_json::to_value(&settings.settings).unwrap_or_default();
    output.show(&settings, |_| {
        let fields = shown.as_object().into_iter().flatten();
        let (rare, usual): (Vec<_>, Vec<_>) = fields
            .map(row)
            .partition(|[name, ..]| RARE.contains(&name.as_str()));
        output.table("SETTING  VALUE  ", usual)
            + "\n"
            + &output.table("RARELY NEEDED  VALUE  ", rare)
    })
}

fn row((name, value): (&String, &Value)) -> [String; 3] {
    let duration = value.as_u64().filter(|_| name.ends_with(MILLISECONDS));
    [
        name.clone(),
        value.to_string(),
        duration.map(time).unwrap_or_default(),
    ]
}

/// Parses `NAME=VALUE` pairs. A duration either has a unit, or is a number of milliseconds as in the API.
fn parse(changes: &[String]) -> anyhow::Result<ChangeSettingsRequest> {
    let mut fields = Map::new();
    for change in changes {
        let (name, text) = change
            .split_once('=')
            .with_context(|| format!("`{change}`: expected NAME=VALUE, such as ttl_max_ms=2h"))?;
        let is_duration = name.ends_with(MILLISECONDS);
        let text = user_input::unquote(text);
        let has_unit = text.contains(char::is_alphabetic);
        let value = match text.parse::<u64>() {
            Ok(number) => number,
            // As a duration, `5000.0` would be in seconds.
            Err(_) if is_duration && !has_unit => {
                bail!(
                    "`{name}`: expected milliseconds without a point or separators, or a number and a unit, such as 2h"
                );
            }
            Err(_) if is_duration => {
                let Ok(duration) = duration::parse(text) else {
                    bail!("`{name}`: expected milliseconds, or a number and a unit, such as 2h");
                };
                u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
            }
            Err(_) => bail!("`{name}`: expected a whole number"),
        };
        fields.insert(name.to_owned(), value.into());
    }
    Ok(serde_json::from_value(Value::Object(fields))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_durations_with_units() {
        let parse = |text: &str| parse(&[text.to_owned()]);
        for text in [
            "ttl_max_ms=7200000",
            "ttl_max_ms=2h",
            "ttl_max_ms='7200000'",
        ] {
            assert_eq!(parse(text).unwrap().ttl_max_ms, Some(7_200_000), "{text}");
        }
        for (text, said) in [
            ("ttl_max", "NAME=VALUE"),
            ("ttl_max_ms=x", "such as 2h"),
            ("ttl_max_ms=5000.0", "without a point"),
            ("locks_max=5.000", "whole number"),
            ("locks_max=2h", "whole number"),
            ("lok_max=2", "locks_max"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(said), "{text}: {error}");
        }
    }
}

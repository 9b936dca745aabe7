//! Finds the unit of the times in a history. Tools write seconds, milliseconds, microseconds or nanoseconds, and always
//! call the field `time`.

use std::collections::HashMap;
use std::time::UNIX_EPOCH;

use itertools::Itertools;
use strum::{Display, EnumString, VariantArray};

use super::recorded::Recorded;
use crate::{EventKind, Malformed, Value};

/// A unit of time. The discriminant is the length of the unit in nanoseconds.
#[derive(Clone, Copy, Debug, Display, EnumString, PartialEq, Eq, Hash, VariantArray)]
#[strum(parse_err_ty = UnknownTimeUnit, parse_err_fn = UnknownTimeUnit::from)]
pub enum TimeUnit {
    #[strum(to_string = "s")]
    Seconds = 1_000_000_000,
    #[strum(to_string = "ms")]
    Milliseconds = 1_000_000,
    #[strum(to_string = "us")]
    Microseconds = 1_000,
    /// The unit that Jepsen writes.
    #[strum(to_string = "ns")]
    Nanoseconds = 1,
}

#[derive(Clone, Debug, PartialEq, Eq, derive_more::From, thiserror::Error)]
#[from(&str)]
#[error("there is no unit {0:?} of time; use s, ms, us or ns")]
pub struct UnknownTimeUnit(String);

/// The range in which the median duration of an operation is plausible.
const OPERATION_SECONDS: std::ops::Range<f64> = 2e-6..100.0;
/// If the median duration is below this number, the unit may also be microseconds instead of nanoseconds.
const SURELY_NANOSECONDS: f64 = 100_000.0;
/// From 2001 to 2100, in seconds since 1970.
const TODAY_SECONDS: std::ops::Range<f64> = 978_307_200.0..4_102_444_800.0;
/// From 2020 to 2035. It is unlikely that a machine's uptime in nanoseconds happens to fall into this range.
const RECENT_SECONDS: std::ops::Range<f64> = 1_577_836_800.0..2_051_222_400.0;
/// The range in which the duration of a whole history is plausible.
const HISTORY_SECONDS: std::ops::Range<f64> = 1.0..1e6;

/// Converts a text to a number. A date such as `2026-12-24T06:00:00.5Z` becomes seconds since 1970. Any other value is
/// returned unchanged.
pub(super) fn read_time(time: &Value) -> Value {
    let Value::Text(text) = time else {
        return time.clone();
    };
    let read = Value::number(text.trim()).or_else(|| {
        let date = text.trim().replace(',', ".");
        let (date, ahead_seconds) = split_offset(&date).unwrap_or((&date, 0));
        let date = humantime::parse_rfc3339_weak(date).ok()?;
        let since = date.duration_since(UNIX_EPOCH).ok()?;
        let seconds = i64::try_from(since.as_secs()).ok()? - ahead_seconds;
        Value::number(&format!("{seconds}.{:09}", since.subsec_nanos()))
    });
    read.unwrap_or_else(|| time.clone())
}

/// Splits an offset such as `+01:00` from a date. Returns the rest, and the offset in seconds ahead of UTC.
fn split_offset(date: &str) -> Option<(&str, i64)> {
    let at = date
        .rfind(['+', '-'])
        .filter(|at| *at > "2026-12-24".len())?;
    let (date, offset) = date.split_at(at);
    let digits = offset[1..].replace(':', "");
    let (hours, minutes) = digits.split_at_checked(2)?;
    let minutes = if minutes.is_empty() { "0" } else { minutes };
    let seconds =
        i64::from(hours.parse::<u8>().ok()?) * 3_600 + i64::from(minutes.parse::<u8>().ok()?) * 60;
    let is_behind = offset.starts_with('-');
    Some((date.trim_end(), if is_behind { -seconds } else { seconds }))
}

pub(super) fn as_number(value: &Value) -> Option<f64> {
    match value {
        Value::Integer(number) => Some(*number as f64),
        Value::Decimal(number) => number.parse().ok(),
        _ => None,
    }
}

/// Sets `time_ns` of all events. Returns the possible units, of which the first was used. Returns no unit if the
/// history has no times.
pub(super) fn set_times(
    recorded: &mut [Recorded],
    unit: Option<TimeUnit>,
) -> Result<Vec<TimeUnit>, Malformed> {
    let mut times: Vec<Option<f64>> = Vec::with_capacity(recorded.len());
    for Recorded { event, time, .. } in recorded.iter_mut() {
        *time = read_time(time);
        let number = as_number(time);
        if !time.is_nil() && number.is_none_or(|number| number < 0.0) {
            let problem = format!(
                "`time` must be a non-negative number, or a timestamp such as 2026-12-24T06:00:00.5Z, not {time}"
            );
            return Err(Malformed::new(event.line, problem));
        }
        times.push(number);
    }
    if times.iter().all(Option::is_none) {
        return Ok(Vec::new());
    }
    let units = match unit {
        Some(unit) => vec![unit],
        None => find_possible_units(recorded, &times),
    };
    for Recorded { event, time, .. } in recorded {
        event.time_ns = in_nanoseconds(time, units[0] as u64);
    }
    Ok(units)
}

/// Converts a time to nanoseconds without floating-point rounding. `factor` is the nanoseconds per unit.
fn in_nanoseconds(time: &Value, factor: u64) -> Option<u64> {
    match time {
        Value::Integer(number) => u64::try_from(*number).ok()?.checked_mul(factor),
        Value::Decimal(number) => {
            let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
            // Fractions of a nanosecond are dropped.
            let digits = format!("{fraction:0<9.9}");
            let (whole, digits): (u64, u64) = (whole.parse().ok()?, digits.parse().ok()?);
            let part = u128::from(digits) * u128::from(factor) / 1_000_000_000;
            whole.checked_mul(factor)?.checked_add(part as u64)
        }
        _ => None,
    }
}

/// The units that these times can have, the most likely unit first.
fn find_possible_units(recorded: &[Recorded], times: &[Option<f64>]) -> Vec<TimeUnit> {
    let usual = median_duration(recorded, times);
    let is_whole = times.iter().flatten().all(|time| time.fract() == 0.0);
    let in_seconds = |unit: TimeUnit, time: f64| time * (unit as u64) as f64 / 1e9;
    let may_be = |unit: &TimeUnit| match (*unit, usual) {
        // Nobody measures fractions of a nanosecond.
        (TimeUnit::Nanoseconds, _) if !is_whole => false,
        (_, None) => true,
        // Most operations take less than one unit, so the unit must be coarse.
        (unit, Some(0.0)) => matches!(unit, TimeUnit::Seconds | TimeUnit::Milliseconds),
        (unit, Some(usual)) => OPERATION_SECONDS.contains(&in_seconds(unit, usual)),
    };
    let mut units: Vec<TimeUnit> = TimeUnit::VARIANTS.iter().copied().filter(may_be).collect();
    // The size of a wall-clock time shows its unit.
    let (first, last) = times
        .iter()
        .flatten()
        .minmax()
        .into_option()
        .unwrap_or((&0.0, &0.0));
    let is_within = |range: &std::ops::Range<f64>, unit: TimeUnit| {
        [first, last]
            .iter()
            .all(|time| range.contains(&in_seconds(unit, **time)))
    };
    let is_today = |unit: &TimeUnit| is_within(&TODAY_SECONDS, *unit);
    if let Some(unit) = units.iter().copied().find(is_today) {
        let takes = |unit| in_seconds(unit, last - first);
        let is_certain = unit == TimeUnit::Nanoseconds
            || !units.contains(&TimeUnit::Nanoseconds)
            || is_within(&RECENT_SECONDS, unit)
                && HISTORY_SECONDS.contains(&takes(unit))
                && !HISTORY_SECONDS.contains(&takes(TimeUnit::Nanoseconds));
        // The times may also be nanoseconds since the machine started.
        return if is_certain {
            vec![unit]
        } else {
            vec![unit, TimeUnit::Nanoseconds]
        };
    }
    // By convention, times are in nanoseconds, so prefer that unit.
    if units.is_empty() || units.contains(&TimeUnit::Nanoseconds) {
        units.retain(|unit| *unit != TimeUnit::Nanoseconds);
        units.insert(0, TimeUnit::Nanoseconds);
        if usual.is_none_or(|usual| usual >= SURELY_NANOSECONDS) {
            units.truncate(1);
        }
    } else if is_whole {
        // Nanoseconds are unlikely here, but remain possible because they are the convention.
        units.push(TimeUnit::Nanoseconds);
    }
    units
}

/// The median duration of the operations. `None` if all completions repeat the time of their invocation.
fn median_duration(recorded: &[Recorded], times: &[Option<f64>]) -> Option<f64> {
    let mut began = HashMap::new();
    let mut durations = Vec::new();
    for (Recorded { event, .. }, time) in recorded.iter().zip(times) {
        let Some(time) = *time else { continue };
        if event.kind == EventKind::Invoke {
            began.insert(&event.process, time);
        } else if let Some(began) = began.remove(&event.process)
            && time >= began
        {
            durations.push(time - began);
        }
    }
    if durations.iter().all(|duration| *duration == 0.0) {
        return None;
    }
    durations.sort_unstable_by(f64::total_cmp);
    durations.get(durations.len() / 2).copied()
}

#[cfg(test)]
mod tests {
    use itertools::Itertools;

    use crate::FailMeaning;
    use crate::format::Format;

    /// Each row has the times of two consecutive operations, and the units that these times can have.
    const TIMES: &str = r#"
        1766500000000 1766500000010 1766500005000 1766500005010    | ms
        1766500000 1766500001 1766500005 1766500006                | s
        1766500000.5 1766500000.51 1766500005.1 1766500005.2       | s
        1766500000000000 1766500000010000 1766500005000000 1766500005010000 | us
        1766500000000000000 1766500000010000000 1766500005000000000 1766500005010000000 | ns
        341187643 342667129 371408519 384312016                    | ns
        1766500000 1766500000 1766500005 1766500005                | s
        "2026-12-24T06:00:00.5Z" "2026-12-24T06:00:00.75" "2026-12-24T06:00:01+00:00" "2026-12-24T06:00:02" | s
        1766500000000000 1766500000010000 1766500000010500 1766500000020000 | us ns
        0 10 5000 5010                                             | s ms us ns
        0 10000 5000000 5010000                                    | ns ms us
        0 0.01 5 5.01                                              | s ms"#;

    #[test]
    fn set_times_recognises_units() {
        for row in TIMES.trim().lines() {
            let (times, expected) = row.split_once('|').unwrap();
            let kinds = ["invoke", "ok"].into_iter().cycle();
            let text = times
                .split_whitespace()
                .zip(kinds)
                .map(|(time, kind)| {
                    format!(
                        r#"{{"process":0,"type":"{kind}","f":"read","value":null,"time":{time}}}"#
                    )
                })
                .join("\n");
            let fail = FailMeaning::DidNotHappen;
            let read = Format::JsonLines.read_with(text.as_bytes(), fail, None, None);
            let units = read.unwrap().time_units;
            assert_eq!(units.iter().join(" "), expected.trim(), "{row}");
        }
    }
}

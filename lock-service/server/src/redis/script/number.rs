//! Converts between numbers and text. Lua and Redis do this with functions of C, whose rules are followed here.

use super::{Problem, before_zero, is_space};
use crate::settings::setting_values::MAX_EXACT;

/// Reads a number like `strtod`. Returns `None` if the text is not a number.
pub fn parse(text: &[u8]) -> Result<Option<f64>, Problem> {
    let text = normalise(text);
    let (is_negative, unsigned) = split_sign(&text);
    let Some(digits) = unsigned.strip_prefix("0x") else {
        if unsigned.starts_with("nan(") {
            return Err(Problem::unsupported("`nan(...)` as a number"));
        }
        return Ok(text.parse().ok());
    };
    if digits.contains(['.', 'p']) || digits.len() > 32 {
        return Err(Problem::unsupported(
            "a hexadecimal number with a fraction, an exponent or more than 32 digits",
        ));
    }
    #[expect(clippy::cast_precision_loss, reason = "Lua rounds, too")]
    let number = u128::from_str_radix(digits, 16)
        .ok()
        .filter(|_| has_only_digits(digits, 16))
        .map(|number| number as f64);
    Ok(number.map(|number| if is_negative { -number } else { number }))
}

/// Reads a whole number like `strtoul`, which wraps negative numbers around. `base` is between 2 and 36.
#[expect(clippy::cast_precision_loss, reason = "Lua rounds, too")]
pub fn parse_in_base(text: &[u8], base: u32) -> Option<f64> {
    let text = normalise(text);
    let (is_negative, unsigned) = split_sign(&text);
    let digits = unsigned
        .strip_prefix("0x")
        .filter(|_| base == 16)
        .unwrap_or(unsigned);
    has_only_digits(digits, base).then(|| match u64::from_str_radix(digits, base) {
        Ok(number) if is_negative => number.wrapping_neg() as f64,
        Ok(number) => number as f64,
        Err(_too_large) => u64::MAX as f64,
    })
}

fn normalise(text: &[u8]) -> String {
    String::from_utf8_lossy(before_zero(text))
        .trim_matches(is_space)
        .to_ascii_lowercase()
}

/// Returns whether the text begins with a minus, and the text after its sign.
fn split_sign(text: &str) -> (bool, &str) {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    (text.starts_with('-'), unsigned)
}

fn has_only_digits(text: &str, base: u32) -> bool {
    !text.is_empty() && text.chars().all(|digit| digit.is_digit(base))
}

/// Drops the fraction. C does not define the result for a number that does not fit, so that is refused.
pub fn truncate<T: TryFrom<i128>>(number: f64) -> Result<T, Problem> {
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
    T::try_from(number as i128)
        .ok()
        .filter(|_| !number.is_nan())
        .ok_or_else(|| Problem::unsupported(format!("{} as an integer", to_text(number))))
}

/// Formats a number as Lua does, with 14 digits. But a whole number up to `MAX_EXACT` keeps all its digits, because a
/// fencing token can have 16.
pub fn to_text(number: f64) -> String {
    if number.fract() == 0.0 && number.abs() <= MAX_EXACT {
        number.to_string()
    } else {
        format_like_c(number, 14)
    }
}

/// Formats a number for the argument of a command, without loss. Redis 7.0 writes 0.1 as 0.10000000000000001, but
/// Redis 8 writes the fewest digits, as this function does.
pub fn to_argument(number: f64) -> String {
    if number.abs() < 1e17 {
        number.to_string()
    } else {
        format_like_c(number, 17)
    }
}

/// Formats a number like `%.*g`.
fn format_like_c(number: f64, digits: u8) -> String {
    if !number.is_finite() {
        let sign = if number.is_sign_negative() { "-" } else { "" };
        let name = if number.is_nan() { "nan" } else { "inf" };
        return format!("{sign}{name}");
    }
    let scientific = format!("{number:.*e}", usize::from(digits - 1));
    let (mantissa, exponent) = scientific.split_once('e').unwrap_or((&scientific, "0"));
    let exponent: i32 = exponent.parse().unwrap_or(0);
    let trim = |text: &str| match text.split_once('.') {
        Some(_) => text.trim_end_matches('0').trim_end_matches('.').to_owned(),
        None => text.to_owned(),
    };
    if (-4..i32::from(digits)).contains(&exponent) {
        let decimals = usize::try_from(i32::from(digits) - 1 - exponent).unwrap_or(0);
        trim(&format!("{number:.decimals$}"))
    } else {
        format!("{}e{exponent:+03}", trim(mantissa))
    }
}

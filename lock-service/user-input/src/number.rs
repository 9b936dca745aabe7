//! Numbers that people in different countries read differently.

/// The error for a number such as `5.000`, which is five in English and five thousand in German.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "`{whole}.{rest}` is ambiguous: write {whole}{rest} without a separator, or use fewer decimals"
)]
pub struct AmbiguousNumber {
    whole: String,
    rest: String,
}

/// Checks that the point in a number cannot be a separator of thousands.
///
/// # Errors
/// Fails for one to three digits, a point, and exactly three digits, unless the number begins with 0.
pub fn check_unambiguous(number: &str) -> Result<(), AmbiguousNumber> {
    let number = number.strip_prefix('+').unwrap_or(number);
    let Some((whole, rest)) = number.split_once('.') else {
        return Ok(());
    };
    let is_grouped = (1..=3).contains(&whole.len()) && !whole.starts_with('0') && rest.len() == 3;
    if is_grouped
        && whole
            .bytes()
            .chain(rest.bytes())
            .all(|byte| byte.is_ascii_digit())
    {
        return Err(AmbiguousNumber {
            whole: whole.to_owned(),
            rest: rest.to_owned(),
        });
    }
    Ok(())
}

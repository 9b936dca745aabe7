//! The words with which spreadsheets, databases and data frames write nil, true, false, and values that they have lost.

use crate::Value;

/// Words that are nil in every cell.
pub(super) const NIL: [&str; 4] = ["null", "nil", "NULL", "None"];
/// How databases and programs mark a cell without a value.
pub(super) const NIL_MARKS: [&str; 5] = ["\\N", "<NA>", "(null)", "[NULL]", "<nil>"];
/// How data frames write a cell without a value. These are also ordinary names and values.
pub(super) const NIL_WORDS: [&str; 3] = ["NA", "NaN", "nan"];

const TRUE: &str = "TRUE WAHR VRAI VERDADERO VERDADEIRO VERO WAAR SANT SAND SANN TOSI IGAZ PRAWDA PRAVDA DOĞRU ИСТИНА \
                    ΑΛΗΘΕΣ 真 =TRUE()";
const FALSE: &str = "FALSE FALSCH FAUX FALSO ONWAAR FALSKT FALSK USANN EPÄTOSI HAMIS FAŁSZ NEPRAVDA YANLIŞ ЛОЖЬ \
                     ΨΕΥΔΕΣ 假 偽 =FALSE()";

pub(super) fn may_be_nil(cell: &str) -> bool {
    NIL_MARKS.contains(&cell) || NIL_WORDS.contains(&cell)
}

/// Reads true or false in the languages of spreadsheets, in upper or lower case.
pub(super) fn read_truth(cell: &str) -> Option<bool> {
    if cell.starts_with(|first: char| first.is_ascii_digit()) {
        return None;
    }
    let upper = cell.to_uppercase();
    let is_in = |words: &str| words.split(' ').any(|word| word == upper);
    is_in(TRUE)
        .then_some(true)
        .or(is_in(FALSE).then_some(false))
}

/// Whether a spreadsheet wrote this instead of a value, in any language: `#REF!`, `#NAME?`, `#N/A`, `Err:502`.
pub(super) fn is_error(cell: &str) -> bool {
    if let Some(code) = cell.strip_prefix("Err:") {
        return code.len() == 3 && code.bytes().all(|byte| byte.is_ascii_digit());
    }
    cell.strip_prefix('#').is_some_and(|name| {
        name.ends_with(['!', '?']) && !name.contains(char::is_lowercase)
            || name.starts_with("####")
            || ["N/A", "NV", "N/D", "N/B", "Н/Д"].contains(&name)
    })
}

/// The number of digits, if a cell is a large number in a short form without its last digits: 6 for `1.88244E+15`.
pub(super) fn count_digits_of_short_form(cell: &str) -> Option<usize> {
    let (mantissa, exponent) = cell.split_once("E+").or_else(|| cell.split_once("e+"))?;
    Value::number(&mantissa.replace(',', "."))?;
    let digits = mantissa.bytes().filter(u8::is_ascii_digit).count();
    let exponent: usize = exponent.parse().ok()?;
    (exponent >= 11 && digits <= exponent).then_some(digits)
}

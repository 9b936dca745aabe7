//! The rows of the tables in this folder, for the tests of several packages.

#![allow(
    dead_code,
    clippy::unwrap_used,
    clippy::panic,
    reason = "test support: not every test uses all of it, and a failure here is a failed test"
)]

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;

/// A test case: an input as a user might write it, and the expected result or error.
pub struct Row {
    case: String,
    pub content: Vec<u8>,
    result: Value,
    error: Option<String>,
    secret: Option<String>,
    fields: Value,
}

/// Returns the rows of `table` whose input can occur at `place`, such as `variable`.
pub fn rows(table: &str, place: &str) -> Vec<Row> {
    let table: Value = serde_json::from_str(table).unwrap();
    let rows: Vec<Row> = table
        .as_array()
        .unwrap()
        .iter()
        .filter(|row| {
            let places = row["where"].as_array();
            places.is_none_or(|places| places.contains(&place.into()))
        })
        .map(row)
        .collect();
    assert!(!rows.is_empty(), "no row is for `{place}`");
    rows
}

fn row(row: &Value) -> Row {
    let text = |field: &str| row[field].as_str().map(str::to_owned);
    let bytes = row["base64"].as_str();
    Row {
        case: text("case").unwrap(),
        content: match bytes {
            Some(bytes) => STANDARD.decode(bytes).unwrap(),
            None => text("text").unwrap().into_bytes(),
        },
        result: row["result"].clone(),
        error: text("error"),
        secret: text("secret"),
        fields: row.clone(),
    }
}

impl Row {
    pub fn text(&self) -> &str {
        std::str::from_utf8(&self.content).unwrap()
    }

    /// Returns a field that only some tables have, or `null`.
    pub fn field(&self, name: &str) -> &Value {
        &self.fields[name]
    }

    /// Checks what a program read against the row's result or error. `null` means that the program was given no value.
    pub fn check<T: Into<Value>>(&self, read: Result<T, String>) {
        let case = &self.case;
        match (read.map(Into::into), &self.error) {
            (Ok(read), None) => assert_eq!(read, self.result, "{case}"),
            (Ok(read), Some(words)) => panic!("{case}: accepted as {read}, expected `{words}`"),
            (Err(error), None) => panic!("{case}: {error}"),
            (Err(error), Some(words)) => {
                assert!(error.contains(words), "{case}: expected `{words}`: {error}");
                let secret = self.secret.as_ref();
                let is_told = secret.is_some_and(|secret| error.contains(secret));
                assert!(!is_told, "{case}: the secret is in the error: {error}");
            }
        }
    }
}

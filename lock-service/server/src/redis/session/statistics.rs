//! Counts the commands and errors of a Redis client, for the list of clients.

use lock_api::ErrorCode;

use super::Session;
use crate::auth::Caller;
use crate::redis::protocol::Reply;

const MAX_FIELD_BYTES: usize = 60;

/// What the client has told with `CLIENT SETINFO`.
#[derive(Default)]
pub(super) struct Library {
    name: Vec<u8>,
    version: Vec<u8>,
    /// `NAME/VERSION`
    text: Vec<u8>,
}

impl Library {
    pub(super) fn set(&mut self, field: &[u8], value: &[u8]) {
        let value = value[..value.len().min(MAX_FIELD_BYTES)].to_vec();
        if field.eq_ignore_ascii_case(b"LIB-NAME") {
            self.name = value;
        } else {
            self.version = value;
        }
        self.text = [&self.name[..], b"/", &self.version].concat();
    }
}

impl Session {
    pub(super) fn count(&self, command: &str, reply: &Reply) {
        let error = match reply {
            Reply::Error(text) => code_of(text),
            _ => None,
        };
        // While it connects, a library has not said yet who it is, and tries commands that may not exist.
        let is_greeting = matches!(command, "AUTH" | "HELLO" | "CLIENT" | "SELECT");
        if is_greeting && error != Some(ErrorCode::Unauthenticated) {
            return;
        }
        let owner = self.authenticated.as_ref().and_then(Caller::owner);
        self.visitor
            .count_request(owner.map(|owner| &owner.name), &self.library.text);
        if let Some(code) = error {
            // A script chooses the text of its errors, which could hold a secret.
            self.visitor.record_error(&code, "");
        }
    }
}

/// The code that the HTTP API has for the same kind of error. `None` for an error that libraries expect.
fn code_of(error: &str) -> Option<ErrorCode> {
    match error.split(' ').next()? {
        "NOSCRIPT" => None,
        "NOAUTH" | "WRONGPASS" => Some(ErrorCode::Unauthenticated),
        "NOPERM" => Some(ErrorCode::Forbidden),
        "LOADING" => Some("loading".into()),
        _ => Some("error".into()),
    }
}

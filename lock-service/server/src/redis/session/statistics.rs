//! Counts the commands and errors of a Redis client, for the list of clients.

use lock_api::ErrorCode;

use super::Session;
use crate::auth::Caller;
use crate::connections::clients::REDIS_RETRY;
use crate::redis::protocol::Reply;

const MAX_FIELD_BYTES: usize = 60;
const MAX_DETAIL_BYTES: usize = 600;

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
        let (error, text) = match reply {
            Reply::Error(text) => (code_of(text), text.as_str()),
            _ => (None, ""),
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
            // A script can choose this text.
            let detail = &text[..text.floor_char_boundary(MAX_DETAIL_BYTES)];
            self.visitor.record_error(&code, detail);
        }
    }
}

/// The code that the HTTP API has for the same kind of error. `None` for an error that libraries expect.
fn code_of(error: &str) -> Option<ErrorCode> {
    match error.split(' ').next()? {
        "NOSCRIPT" => None,
        "NOAUTH" | "WRONGPASS" => Some(ErrorCode::Unauthenticated),
        "NOPERM" => Some(ErrorCode::Forbidden),
        "LOADING" => Some(REDIS_RETRY.into()),
        _ => Some("error".into()),
    }
}

//! The commands and what they mean, for any database.

use serde::{Deserialize, Serialize};

/// `apply` uses this limit, so it is part of the commands' meaning.
const MAX_VALUE_BYTES: usize = 1 << 20;

/// Commands are stored in the log. Add new variants at the end, and never change the old ones.
#[derive(Debug, Serialize, Deserialize)]
pub enum Command {
    Put {
        key: String,
        value: String,
    },
    /// With `None`, the key must be absent.
    CompareAndSet {
        key: String,
        old: Option<String>,
        value: String,
    },
    Append {
        key: String,
        text: String,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Outcome {
    Done,
    ValueDiffers,
    ValueTooLong,
}

impl Command {
    /// Returns the key and the value to store, or the outcome that rejects the command. `get` reads a key's value. Its
    /// errors, such as a corrupt file, stop this node.
    pub fn decide<E>(
        self,
        get: impl FnOnce(&str) -> Result<Option<String>, E>,
    ) -> Result<Result<(String, String), Outcome>, E> {
        let (key, value) = match self {
            Self::Put { key, value } => (key, value),
            Self::CompareAndSet { key, old, value } => {
                if get(&key)? != old {
                    return Ok(Err(Outcome::ValueDiffers));
                }
                (key, value)
            }
            Self::Append { key, text } => {
                let value = get(&key)?.unwrap_or_default() + &text;
                (key, value)
            }
        };
        if value.len() > MAX_VALUE_BYTES {
            return Ok(Err(Outcome::ValueTooLong));
        }
        Ok(Ok((key, value)))
    }
}

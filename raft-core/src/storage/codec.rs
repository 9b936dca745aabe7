//! Versioned encoding of all records on disk: one version byte, then postcard.

use std::io;

use serde::{Serialize, de::DeserializeOwned};

use crate::error::corrupt_data;
use crate::types::encoding_errors::{describe_decoding_error, describe_encoding_error};

/// The version of log records and snapshot headers. Network frames carry no version, because the handshake agrees on a
/// version for the whole connection.
pub(crate) const FORMAT_VERSION: u8 = 1;

/// Returns the error for a format version that this build does not know. Such data is not damaged.
pub(crate) fn unknown_version(
    what: impl std::fmt::Display,
    found: impl std::fmt::Display,
    known: impl std::fmt::Display,
) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!(
            "{what}: format version {found} is not supported by this build, which reads version \
             {known}; run the build that wrote it, or a newer one"
        ),
    )
}

pub(crate) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(128);
    bytes.push(FORMAT_VERSION);
    postcard::to_extend(value, &mut bytes)
        .map_err(describe_encoding_error)
        .map_err(|cause| corrupt_data(format!("cannot encode: {cause}")))?;
    Ok(bytes)
}

/// Decodes the output of [`encode`]. `what` names the record in errors.
pub(crate) fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> io::Result<T> {
    match bytes.split_first() {
        Some((&FORMAT_VERSION, body)) => postcard::from_bytes(body)
            .map_err(describe_decoding_error)
            .map_err(|cause| corrupt_data(format!("{what}: {cause}"))),
        Some((&other, _)) => Err(unknown_version(what, other, FORMAT_VERSION)),
        None => Err(corrupt_data(format!("{what}: empty record"))),
    }
}

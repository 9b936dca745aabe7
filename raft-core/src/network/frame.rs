//! Encodes and reads the frames of a peer connection: length, group, request number, body.

use std::convert::Infallible;
use std::io;

use bytes::{Buf, BufMut, Bytes};
use postcard::{DecodeError, DeserializerError, UnexpectedEnd};
use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncRead, AsyncReadExt};

use crate::error::corrupt_data;
use crate::trace::TraceContext;
use crate::types::GROUP;
use crate::types::encoding_errors::{describe_decoding_error, describe_encoding_error};

/// The maximum size of a frame. An append needs less: about 1 MiB of entries, plus one more entry.
pub(crate) const MAX_FRAME_BYTES: usize = 16 << 20;
pub(super) const MAX_HANDSHAKE_BYTES: usize = 4 << 10;
/// The largest frame of a caller that belongs to no cluster.
pub(super) const MAX_NON_MEMBER_BYTES: usize = 64 << 10;
const HEADER_BYTES: usize = 12;
/// A read buffer that has grown beyond this size is freed after the frame is decoded.
const KEPT_BUFFER_BYTES: usize = 2 << 20;

/// Encodes one frame: u32 length of what follows, u32 group, u64 number, postcard body.
pub(super) fn encode<T: Serialize>(number: u64, body: &T) -> io::Result<Bytes> {
    let mut bytes = Vec::with_capacity(256);
    bytes.put_u32(0);
    bytes.put_u32(GROUP);
    bytes.put_u64(number);
    postcard::to_extend(body, &mut bytes)
        .map_err(|error| corrupt_data(describe_encoding_error(error)))?;
    let length = bytes.len() - 4;
    if length > MAX_FRAME_BYTES {
        return Err(corrupt_data(format!(
            "a frame of {length} bytes exceeds the limit of {MAX_FRAME_BYTES}"
        )));
    }
    bytes[..4].copy_from_slice(&(length as u32).to_be_bytes());
    Ok(bytes.into())
}

pub(crate) struct Received<T> {
    pub number: u64,
    pub body: T,
    /// The trace context, which comes after the body of a traced proposal.
    pub trace: Option<TraceContext>,
    pub bytes: usize,
}

/// Reads one frame of up to `limit` bytes. Allocates memory only for data that has arrived, whatever length the peer
/// announces. Not cancellation safe.
pub(super) async fn read<T: DeserializeOwned>(
    input: &mut (impl AsyncRead + Unpin),
    buffer: &mut Vec<u8>,
    limit: usize,
) -> io::Result<Received<T>> {
    let (number, body) = read_encoded(input, buffer, limit).await?;
    let (body, rest) = postcard::take_from_bytes(body).map_err(unreadable)?;
    let (trace, bytes) = (postcard::from_bytes(rest).ok(), buffer.len());
    if buffer.capacity() > KEPT_BUFFER_BYTES {
        *buffer = Vec::new();
    }
    Ok(Received {
        number,
        body,
        trace,
        bytes,
    })
}

/// Reads a message of the handshake. Returns `None` if it lacks fields, because the peer's build is too old.
pub(super) async fn read_handshake<T: DeserializeOwned>(
    input: &mut (impl AsyncRead + Unpin),
) -> io::Result<Option<T>> {
    let mut buffer = Vec::new();
    let (_, body) = read_encoded(input, &mut buffer, MAX_HANDSHAKE_BYTES).await?;
    match postcard::from_bytes(body) {
        Err(DeserializerError::Decode(DecodeError::Pop(_))) => Ok(None),
        decoded => decoded.map(Some).map_err(unreadable),
    }
}

fn unreadable(error: DeserializerError<UnexpectedEnd, Infallible>) -> io::Error {
    let cause = describe_decoding_error(error);
    corrupt_data(format!("a peer sent a frame that cannot be read: {cause}"))
}

/// Returns the number and the body of the next frame.
async fn read_encoded<'a>(
    input: &mut (impl AsyncRead + Unpin),
    buffer: &'a mut Vec<u8>,
    limit: usize,
) -> io::Result<(u64, &'a [u8])> {
    let length = input.read_u32().await? as usize;
    if !(HEADER_BYTES..=limit).contains(&length) {
        return Err(corrupt_data(match &(length as u32).to_be_bytes() {
            b"HTTP" => "the peer speaks HTTP: its client address is configured as its peer \
                 address"
                .to_owned(),
            _ => format!("a peer announced a frame of {length} bytes; the limit is {limit}"),
        }));
    }
    buffer.clear();
    if input.take(length as u64).read_to_end(buffer).await? < length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut fields = &buffer[..];
    let (group, number) = (fields.get_u32(), fields.get_u64());
    if group != GROUP {
        return Err(corrupt_data(format!(
            "a peer sent a frame for group {group}"
        )));
    }
    Ok((number, fields))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn encode_puts_the_trace_behind_the_body() {
        let trace = TraceContext {
            trace_id: u128::MAX,
            span_id: 7,
        };
        let bytes = encode(77, &("hello", trace)).unwrap();
        let received = read::<String>(&mut &bytes[..], &mut Vec::new(), MAX_FRAME_BYTES)
            .await
            .unwrap();
        assert_eq!((received.number, &*received.body), (77, "hello"));
        assert_eq!(received.trace, Some(trace));
        let body = &bytes[4 + HEADER_BYTES..];
        assert_eq!(postcard::from_bytes::<String>(body).unwrap(), "hello");
    }

    #[tokio::test]
    async fn read_recognizes_http() {
        let read = read::<u64>(&mut &b"HTTP/1.1 400"[..], &mut Vec::new(), 1 << 20).await;
        let error = read.err().unwrap().to_string();
        assert!(error.contains("speaks HTTP"), "{error}");
    }

    #[tokio::test]
    async fn read_allocates_only_for_received_data() {
        let mut buffer = Vec::new();
        let max = MAX_FRAME_BYTES;
        for (length, limit, expected) in [
            (65, 64, io::ErrorKind::InvalidData),
            (max, max, io::ErrorKind::UnexpectedEof),
        ] {
            let mut bytes = (length as u32).to_be_bytes().to_vec();
            bytes.extend([0; 100]);
            let error = read::<u64>(&mut &bytes[..], &mut buffer, limit).await;
            assert_eq!(error.err().unwrap().kind(), expected);
            assert!(buffer.capacity() < 64 << 10, "{}", buffer.capacity());
        }
    }

    #[tokio::test]
    async fn read_frees_a_large_buffer() {
        let bytes = encode(1, &vec![7_u8; KEPT_BUFFER_BYTES + 1]).unwrap();
        let mut buffer = Vec::new();
        let received = read::<Vec<u8>>(&mut &bytes[..], &mut buffer, MAX_FRAME_BYTES).await;
        assert_eq!(received.unwrap().body.len(), KEPT_BUFFER_BYTES + 1);
        assert_eq!(buffer.capacity(), 0);
    }
}

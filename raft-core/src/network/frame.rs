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
    pub trailer: Trailer,
    pub bytes: usize,
}

/// What follows the body of a proposal. Each field is left out if it has its default, and a peer ignores those that it
/// does not know.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Trailer {
    pub trace: Option<TraceContext>,
    /// See [`Node::propose_routine`](crate::Node::propose_routine). One byte, which is too short for a trace context.
    pub is_routine: bool,
}

impl Trailer {
    pub(super) fn encode_after<T: Serialize>(self, number: u64, body: &T) -> io::Result<Bytes> {
        match (self.trace, self.is_routine) {
            (None, false) => encode(number, body),
            (None, true) => encode(number, &(body, true)),
            (Some(trace), false) => encode(number, &(body, trace)),
            (Some(trace), true) => encode(number, &(body, trace, true)),
        }
    }

    fn decode(bytes: &[u8]) -> Self {
        let traced = postcard::take_from_bytes(bytes);
        let (trace, rest) = traced.map_or((None, bytes), |(trace, rest)| (Some(trace), rest));
        let is_routine = postcard::from_bytes(rest).unwrap_or(false);
        Self { trace, is_routine }
    }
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
    let (trailer, bytes) = (Trailer::decode(rest), buffer.len());
    if buffer.capacity() > KEPT_BUFFER_BYTES {
        *buffer = Vec::new();
    }
    Ok(Received {
        number,
        body,
        trailer,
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
    async fn trailer_follows_the_body_and_hides_nothing_from_older_peers() {
        let context = TraceContext {
            trace_id: u128::MAX,
            span_id: 7,
        };
        for trace in [None, Some(context)] {
            for is_routine in [false, true] {
                let trailer = Trailer { trace, is_routine };
                let bytes = trailer.encode_after(77, &"hello").unwrap();
                let received = read::<String>(&mut &bytes[..], &mut Vec::new(), MAX_FRAME_BYTES)
                    .await
                    .unwrap();
                assert_eq!((received.number, &*received.body), (77, "hello"));
                assert_eq!(received.trailer, trailer);
                // This is how 0.8.0 reads it.
                let encoded = &bytes[4 + HEADER_BYTES..];
                let (body, rest) = postcard::take_from_bytes::<String>(encoded).unwrap();
                assert_eq!((&*body, postcard::from_bytes(rest).ok()), ("hello", trace));
            }
        }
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

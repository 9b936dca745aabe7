//! What must hold for any bytes that a peer sends.
#![allow(clippy::unwrap_used, reason = "a panic is how a check fails")]

use std::io;

use allocation_counter::measure;
use futures::FutureExt;
use openraft::EntryPayload;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::AsyncRead;

use super::frame::{self, MAX_FRAME_BYTES, Received};
use super::messages::{Hello, Reply, Request, Welcome};

/// Reads the input as each kind of message: as a connection's bytes, and as the body of a frame with a correct header.
/// The memory must depend on the bytes that have arrived, and not on the lengths that they announce.
pub fn check_peer_frames(input: &[u8]) {
    let mut framed = frame::encode(1, &()).unwrap().to_vec();
    framed.extend(input);
    let length = u32::try_from(framed.len() - 4).unwrap();
    framed[..4].copy_from_slice(&length.to_be_bytes());
    for bytes in [input, &framed] {
        check_messages::<Hello>(bytes, drop);
        check_messages::<Welcome>(bytes, drop);
        check_messages::<Reply>(bytes, drop);
        check_messages::<Request>(bytes, unpack_commands);
    }
}

fn check_messages<T: Serialize + DeserializeOwned>(mut input: &[u8], handle: fn(T)) {
    // One byte can announce an item of a list, such as an entry.
    let limit = 4_096 + 256 * input.len() as u64;
    let used = measure(|| {
        while let Ok(Received { number, body, .. }) = read::<T>(&mut input) {
            let encoded = frame::encode(number, &body).unwrap();
            let again = read::<T>(&mut &encoded[..]).unwrap();
            assert_eq!(frame::encode(again.number, &again.body).unwrap(), encoded);
            handle(body);
        }
    });
    assert!(used.bytes_max <= limit, "{} bytes", used.bytes_max);
}

/// Reads a frame from input that never has to wait.
fn read<T: DeserializeOwned>(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Received<T>> {
    frame::read(input, &mut Vec::new(), MAX_FRAME_BYTES)
        .now_or_never()
        .unwrap()
}

fn unpack_commands(request: Request) {
    let Request::Append { request, .. } = request else {
        return;
    };
    for entry in request.entries {
        if let EntryPayload::Normal(proposal) = entry.payload {
            let mut bytes = 0;
            let unpacked = proposal.for_each_command(|_, command| {
                bytes += command.len();
                Ok(())
            });
            assert!(bytes <= proposal.command.len(), "{unpacked:?}");
        }
    }
}

#[cfg(test)]
mod tests;

//! The peer handshake as 0.5.0 defines it, for simulations of a cluster with mixed versions.

use postcard::take_from_bytes;

use crate::types::{ClusterId, NodeId};

type Hello = (
    [u8; 8],
    u16,
    Option<ClusterId>,
    NodeId,
    Option<NodeId>,
    bool,
);
type Welcome = Result<NodeId, String>;

/// Returns the part of a handshake frame that 0.5.0 decodes, or `None` for any other frame.
pub(super) fn convert(frame: &[u8]) -> Option<Vec<u8>> {
    // The length and the group are followed by the request number, which is 0 only in a handshake.
    let body = frame.get(8..)?.strip_prefix(&[0; 8])?;
    let ignored = if body.starts_with(b"PALIPEER") {
        take_from_bytes::<Hello>(body).unwrap().1
    } else {
        take_from_bytes::<Welcome>(body).unwrap().1
    };
    let kept = &frame[4..frame.len() - ignored.len()];
    Some([&(kept.len() as u32).to_be_bytes(), kept].concat())
}

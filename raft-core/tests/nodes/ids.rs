//! How ids look in a log.

use raft_core::{ClusterId, NodeId, SessionId, StateHash};

#[test]
fn debug_prints_ids_as_display_does() {
    let (node, cluster) = (NodeId(0xab), ClusterId(0xcd));
    let (session, hash) = (SessionId(0xef), StateHash([0x12; 16]));
    assert_eq!(
        format!("{node:?} {cluster:?} {session:?} {hash:?}"),
        format!("{node} {cluster} {session} {hash}")
    );
}

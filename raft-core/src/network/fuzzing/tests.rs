use std::collections::BTreeMap;

use bytes::Bytes;
use openraft::Membership;
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::Index;
use test_support::properties::{config, damaged, split};
use tokio_util::io::StreamReader;

use super::*;
use crate::storage::identity::{Bootstrap, InitialMember};
use crate::types::{ClusterId, Entry, LogId, Member, NodeId, Proposal, ProposalId, Vote};

fn any_bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..30).prop_map(Bytes::from)
}

fn any_log_id() -> impl Strategy<Value = LogId> {
    any::<(u64, u64)>().prop_map(|(term, index)| LogId::new(term.into(), index))
}

fn any_vote() -> impl Strategy<Value = Vote> {
    any::<(u64, u64)>().prop_map(|(term, node)| Vote::new(term, NodeId(node)))
}

fn any_member() -> impl Strategy<Value = (NodeId, Member)> {
    any::<(u64, String)>().prop_map(|(node, name)| (NodeId(node), Member::new(name, "n1:7001")))
}

fn any_entry() -> impl Strategy<Value = Entry> {
    let id = any::<(u32, u64)>().prop_map(|(node, sequence)| ProposalId {
        node: NodeId(node.into()),
        sequence,
    });
    let payload = prop_oneof![
        Just(EntryPayload::Blank),
        (any::<u64>(), vec((id, any_bytes()), 0..4))
            .prop_map(|(stamp, commands)| EntryPayload::Normal(Proposal::new(stamp, commands))),
        vec(any_member(), 1..4).prop_map(|members| {
            let members = BTreeMap::from_iter(members);
            let voters = members.keys().copied().collect();
            EntryPayload::Membership(Membership::new(vec![voters], members).unwrap())
        }),
    ];
    (any_log_id(), payload).prop_map(|(log_id, payload)| Entry { log_id, payload })
}

fn any_request() -> impl Strategy<Value = Request> {
    let append = (any_vote(), option::of(any_log_id()), vec(any_entry(), 0..4)).prop_map(
        |(vote, log_id, entries)| {
            let request = AppendEntriesRequest {
                vote,
                prev_log_id: log_id,
                entries,
                leader_commit: log_id,
            };
            Request::Append {
                session: 1,
                request,
            }
        },
    );
    let agree = (any::<u128>(), vec(any_member(), 0..4)).prop_map(|(cluster, members)| {
        let members = members
            .into_iter()
            .map(|(node, member)| InitialMember::new(node, member))
            .collect();
        Request::Agree(Bootstrap {
            cluster: ClusterId(cluster),
            members,
        })
    });
    prop_oneof![
        4 => append,
        1 => agree,
        1 => (any_vote(), option::of(any_log_id()))
            .prop_map(|(vote, last)| Request::Vote(VoteRequest::new(vote, last).into())),
        1 => any_bytes().prop_map(|bytes| Request::SnapshotChunk { bytes }),
        1 => vec(any::<String>(), 0..4).prop_map(|initial_peers| Request::Identify { initial_peers }),
    ]
}

fn any_frame() -> impl Strategy<Value = Vec<u8>> {
    (any::<u64>(), any_request())
        .prop_map(|(number, request)| frame::encode(number, &request).unwrap().to_vec())
}

fn any_body() -> impl Strategy<Value = Vec<u8>> {
    any_request().prop_map(|request| postcard::to_vec(&request).unwrap())
}

proptest! {
    #![proptest_config(config(1_000))]

    #[test]
    fn read_returns_what_was_sent_in_any_pieces(
        frames in vec(any_frame(), 1..4),
        places in vec(any::<Index>(), 0..20),
    ) {
        let sent = frames.concat();
        let pieces = split(&sent, &places).into_iter().map(io::Result::Ok);
        let mut connection = StreamReader::new(futures::stream::iter(pieces));
        for expected in frames {
            let received = read::<Request>(&mut connection)?;
            prop_assert_eq!(frame::encode(received.number, &received.body)?, expected);
        }
        prop_assert!(read::<Request>(&mut connection).is_err());
    }

    #[test]
    fn read_keeps_its_limits_on_damaged_frames(input in damaged(prop_oneof![any_frame(), any_body()])) {
        check_peer_frames(&input);
    }
}

//! Lets the program that uses this crate ask the same program on another member, through the port for peers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};

use crate::membership::Membership;
use crate::network::{PeerLink, PeerLinks, Reply, Request};
use crate::types::NodeId;

const QUESTION_QUEUE: usize = 64;

/// What another member asks, and where the answer goes.
pub(crate) type Question = (Bytes, oneshot::Sender<Bytes>);

#[derive(Default)]
pub(crate) struct Questions {
    /// Proposals must not share these links, because a large answer can get stuck in them.
    links: Mutex<BTreeMap<NodeId, Arc<PeerLink>>>,
    program: Mutex<Option<mpsc::Sender<Question>>>,
}

impl Questions {
    pub fn subscribe(&self) -> mpsc::Receiver<Question> {
        let (sender, receiver) = mpsc::channel(QUESTION_QUEUE);
        *self.program.lock() = Some(sender);
        receiver
    }

    /// Returns the program's answer, if it gives one.
    pub async fn answer(&self, question: Bytes) -> Option<Bytes> {
        let program = self.program.lock().clone()?;
        let (sender, answer) = oneshot::channel();
        program.send((question, sender)).await.ok()?;
        answer.await.ok()
    }

    pub async fn ask(
        &self,
        peers: &PeerLinks,
        membership: Membership,
        member: NodeId,
        question: Bytes,
        limit: Duration,
    ) -> Option<Bytes> {
        let address = &membership.members.get(&member)?.peer_address;
        let link = {
            let mut links = self.links.lock();
            links.retain(|node, _| membership.contains(*node));
            let new_link = || Arc::new(peers.new_link(member, address));
            links.entry(member).or_insert_with(new_link).clone()
        };
        match link.call(&Request::Question(question), limit).await {
            Ok(Reply::Answer(answer)) => Some(answer),
            reply => {
                tracing::debug!(%member, ?reply, "a peer query got no response");
                None
            }
        }
    }
}

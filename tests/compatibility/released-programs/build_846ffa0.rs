//! Written against 846ffa0.

mod common;

use std::time::Duration;

use common::{FixedStamp, Outcome, Sum, deadline, retry, settings};
use raft_core::{Founded, MembershipChange, Node, Start, StatusWatch, found_alone, inspect};

#[tokio::main]
async fn main() -> Outcome {
    let folder = tempfile::tempdir()?;
    common::run(folder.path()).await?;

    let (config, listener) = settings(folder.path(), "founded", Start::Existing).await?;
    let directory = config.data_directory.clone();
    let Founded { node: id, cluster } =
        tokio::spawn(found_alone(directory.clone(), config.member.clone())).await??;
    let node = Node::start(config, listener, Sum(0), FixedStamp).await?;
    let mut watch: StatusWatch = node.watch().clone();
    let index = node.propose(&vec![1], deadline()).await?.index;
    while watch.current().progress.applied_index < Some(index) {
        assert!(watch.changed().await);
    }

    // All methods belonged to `Node` itself, and their futures were `Send`.
    let using = tokio::spawn(async move {
        assert_eq!((Node::id(&node), Node::cluster_id(&node)), (id, cluster));
        assert!(Node::is_leader(&node));
        assert_eq!(
            Node::status(&node).membership.members.len(),
            Node::membership(&node).members.len()
        );
        assert!(
            Node::progress_of(&node, id, Duration::from_secs(1))
                .await
                .is_some()
        );
        Node::read_barrier(&node, deadline()).await.unwrap();
        Node::wait_applied(&node, index, deadline()).await.unwrap();
        let last = Node::change_membership(
            &node,
            MembershipChange::Remove { node: id },
            None,
            deadline(),
        );
        assert!(last.await.is_err());
        assert!(
            Node::transfer_leadership(&node, None, deadline())
                .await
                .is_err()
        );
        Node::backup(&node, std::io::sink(), 0, deadline())
            .await
            .unwrap();
        Node::trigger_snapshot(&node).await.unwrap();
        Node::resign(&node).await;
        Node::stop(&node).await.unwrap();
        Node::failed(&node).await
    });
    assert!(!using.await?.is_empty());
    while watch.changed().await {}

    let seen = retry(async || inspect(&directory)).await?;
    assert_eq!(
        (seen.node, seen.cluster, seen.problems),
        (id, Some(cluster), Vec::new())
    );
    Ok(())
}

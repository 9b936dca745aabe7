//! Written against 465cf83.

mod common;

use std::sync::{Arc, Mutex};

use common::{Outcome, Sum, deadline, retry, settings, start};
use raft_core::{
    Bootstrapped, EntryContext, RaftNode, Restored, Start, TraceContext, TracedStep, Tracer,
    bootstrap_alone, certificate_validity, metrics, restore, server_name,
};

#[derive(Debug, Default)]
struct Steps(Mutex<Vec<TraceContext>>);

impl Tracer for Steps {
    fn record(&self, step: TracedStep) {
        let TracedStep {
            context,
            name: _,
            began: _,
            index: _,
        } = step;
        self.0.lock().unwrap().push(context);
    }
}

#[tokio::main]
async fn main() -> Outcome {
    let folder = tempfile::tempdir()?;
    let backup = common::run(folder.path()).await?;

    let (mut config, listener) = settings(folder.path(), "restored", Start::Existing).await?;
    let Restored { cluster, backup: _ } = restore(
        &backup,
        &config.data_directory,
        &Sum(0),
        |sum, entry, _, info| {
            let EntryContext {
                index,
                ordinal,
                term: _,
                stamp: _,
            } = entry;
            assert!(index > info.index && ordinal == 0);
            sum.0 += 10;
            Ok(())
        },
    )?;
    let steps = Arc::new(Steps::default());
    config.tracer = Some(steps.clone());
    let node = start((config, listener)).await?;
    let context = TraceContext {
        trace_id: 1,
        span_id: 2,
    };
    assert_eq!(
        node.propose_traced(&vec![1], deadline(), Some(context))
            .await?
            .response,
        14
    );
    retry(async || {
        steps
            .0
            .lock()
            .unwrap()
            .contains(&context)
            .then_some(())
            .ok_or("no step")
    })
    .await?;
    let plain: &RaftNode = &node;
    assert_eq!(plain.cluster_id(), cluster);
    assert!(!plain.status().progress.low_on_space);
    plain.stop().await?;

    let (config, listener) = settings(folder.path(), "alone", Start::Existing).await?;
    let Bootstrapped { node: id, cluster } =
        bootstrap_alone(&config.data_directory, config.member.clone()).await?;
    let node = start((config, listener)).await?;
    assert_eq!((node.id(), node.cluster_id()), (id, cluster));
    node.stop().await?;

    assert_eq!(server_name("a.test:1")?.to_str(), "a.test");
    assert_eq!(certificate_validity(b"no certificate"), None);
    let _ = [
        metrics::CERTIFICATE_EXPIRY,
        metrics::FREE_SPACE_FLOOR_BYTES,
        metrics::HAS_QUORUM,
    ];
    Ok(())
}

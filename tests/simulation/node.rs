//! Runs `palisaded serve` on a simulated host. Its files are in the current folder.

use std::io::{self, Write};
use std::sync::Arc;

use lock_service::simulated::{self, LockMachine, Observer};
use raft_core::Node;
use raft_core::testbed::clock::note;
use raft_core::testbed::hosts::{NodeHost, Program};
use tracing::{Dispatch, Level};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::prelude::*;

use super::world::World;

/// The process of one node, with the settings that the world has for it.
pub fn program(world: Arc<World>, host: Arc<NodeHost>) -> Program {
    let node = host.node;
    world.node(node).log.clear();
    let settings = world.node(node).settings.clone();
    let recorder = Recorder { world, node };
    simulated::program(settings, host, logger(recorder.clone()), Arc::new(recorder)).unwrap()
}

fn logger(recorder: Recorder) -> Dispatch {
    let levels = Targets::new()
        .with_default(Level::INFO)
        .with_target("openraft", Level::ERROR);
    let subscriber = tracing_subscriber::fmt()
        .without_time()
        .with_ansi(false)
        .with_writer(move || recorder.clone())
        .finish();
    subscriber.with(levels).into()
}

/// Adds a node's start, log and exit to its state, and to the trace.
#[derive(Clone)]
struct Recorder {
    world: Arc<World>,
    node: usize,
}

impl Observer for Recorder {
    fn record_start(&self, node: &Arc<Node<LockMachine>>) {
        self.world.node(self.node).raft = Arc::downgrade(node);
    }

    fn record_exit(&self, result: anyhow::Result<()>) {
        let result = result.map_err(|error| error.to_string());
        note(format_args!("n{} exits: {result:?}", self.node));
        if let Err(why) = result {
            self.world.record_failure(self.node, why);
        }
    }
}

impl Write for Recorder {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        note(format_args!("n{} {}", self.node, text.trim()));
        self.world.node(self.node).log += &text;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! A simulated process: a tokio runtime of its own, which runs only when the simulation lets it.
//!
//! A process that gets no turns is paused, as by SIGSTOP. Dropping it is a kill.

use std::time::Duration;

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, advance, sleep};

use super::clock::{TICK, now};

pub(super) struct Process {
    /// A set of one, because a set polls only futures that were woken. In most ticks, nothing happens.
    main: FuturesUnordered<LocalBoxFuture<'static, ()>>,
    runtime: Runtime,
    /// The moment of the start, on the clock of the run and on that of this runtime.
    started: (Duration, Instant),
}

impl Process {
    pub fn start(main: LocalBoxFuture<'static, ()>) -> Self {
        // Without tokio's IO driver, code that uses a real socket panics.
        let mut builder = Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        Self {
            main: FuturesUnordered::from_iter([main]),
            started: (now(), runtime.block_on(async { Instant::now() })),
            runtime,
        }
    }

    /// Runs all tasks until they wait. Returns `false` if `main` has ended. Call this at most once in a tick.
    pub fn run_tick(&mut self) -> bool {
        let present = self.started.1 + (now() - self.started.0);
        self.runtime.block_on(async {
            let missed = present - Instant::now();
            if !missed.is_zero() {
                advance(missed).await;
            }
            // A runtime whose clock is paused ends this sleep as soon as it has nothing else to do.
            tokio::select! {
                biased;
                () = sleep(TICK) => true,
                _ = self.main.next() => false,
            }
        })
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Destructors may spawn tasks, which never run.
        let _runtime = self.runtime.enter();
        self.main.clear();
    }
}

//! A simulated process: a tokio runtime of its own, which runs only when the simulation lets it.
//!
//! A process that gets no turns is paused, as by SIGSTOP. Dropping it is a kill.

use std::time::Duration;

use futures::future::LocalBoxFuture;
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Instant, advance, sleep};

/// The step of virtual time. tokio's timers are no finer.
pub const TICK: Duration = Duration::from_millis(1);

pub struct Process<T> {
    /// `None` only while the process is dropped.
    main: Option<LocalBoxFuture<'static, T>>,
    runtime: Runtime,
}

impl<T> Process<T> {
    pub fn start(main: impl Future<Output = T> + 'static) -> Self {
        // Without tokio's IO driver, code that uses a real socket panics.
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build();
        Self {
            main: Some(Box::pin(main)),
            runtime: runtime.unwrap(),
        }
    }

    /// Runs all tasks until they wait. Returns the result of `main` if it has ended. Call this at most once in a tick.
    pub fn run_tick(&mut self) -> Option<T> {
        let main = self.main.as_mut().unwrap();
        self.runtime.block_on(async {
            let missed = Instant::from_std(std::time::Instant::now()) - Instant::now();
            if !missed.is_zero() {
                advance(missed).await;
            }
            // A runtime whose clock is paused ends this sleep as soon as it has nothing else to do.
            tokio::select! {
                biased;
                () = sleep(TICK) => None,
                result = main => Some(result),
            }
        })
    }
}

impl<T> Drop for Process<T> {
    fn drop(&mut self) {
        // Destructors may spawn tasks, which never run.
        let _runtime = self.runtime.enter();
        self.main = None;
    }
}

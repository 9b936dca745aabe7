//! openraft's runtime for tokio, without what would keep a seed from repeating a simulation: tokio's `watch` wakes its
//! receivers in a random order, and stable tokio has no seed for that.
//!
//! Every build has this runtime. Each channel chooses when it is created: outside of a simulation, it is tokio's own.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::impls::TokioRuntime;
use openraft::{AsyncRuntime, OptionalSend, OptionalSync};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use tokio::sync::{Notify, watch};
use tokio::task::{JoinError, JoinHandle, unconstrained};
use tokio::time::{Sleep, Timeout};

use crate::simulated_host::{self, random};

#[derive(Debug)]
pub(crate) struct RepeatableTokio(TokioRuntime);

impl AsyncRuntime for RepeatableTokio {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future<Output: OptionalSend + 'static> + OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(limit: Duration, future: F) -> Timeout<F> {
        TokioRuntime::timeout(limit, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Timeout<F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(error: &JoinError) -> bool {
        error.is_panic()
    }

    fn thread_rng() -> SmallRng {
        random(SmallRng::from_rng)
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// tokio's channel holds the value. On a simulated host, receivers wait for a `Notify` instead of the channel, because a
/// `Notify` wakes them in the order in which they came.
pub(crate) struct OrderedWatch;

pub(crate) struct Sender<T>(watch::Sender<T>, SimulatedWaiters);

pub(crate) struct Receiver<T>(watch::Receiver<T>, Option<Arc<Notify>>);

/// `None` outside of a simulation. It is dropped after its sender, so that the receivers find the channel closed.
#[derive(Clone)]
struct SimulatedWaiters(Option<Arc<Notify>>);

impl SimulatedWaiters {
    fn wake(&self) {
        if let Some(waiters) = &self.0 {
            waiters.notify_waiters();
        }
    }
}

impl Drop for SimulatedWaiters {
    fn drop(&mut self) {
        self.wake();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), self.1.clone())
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = watch::Ref<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(first: T) -> (Sender<T>, Receiver<T>) {
        let waiters = simulated_host::current().map(|_| Arc::default());
        let sender = Sender(watch::Sender::new(first), SimulatedWaiters(waiters));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        self.0.send(value).map_err(|unsent| SendError(unsent.0))?;
        self.1.wake();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let is_modified = self.0.send_if_modified(modify);
        if is_modified {
            self.1.wake();
        }
        is_modified
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver(self.0.subscribe(), self.1.0.clone())
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        let Some(waiters) = &self.1 else {
            return self.0.changed().await.map_err(|_| RecvError(()));
        };
        tokio::task::consume_budget().await;
        loop {
            let woken = waiters.notified();
            match unconstrained(self.0.changed()).now_or_never() {
                Some(changed) => return changed.map_err(|_| RecvError(())),
                None => woken.await,
            }
        }
    }

    fn borrow_watched(&self) -> watch::Ref<'_, T> {
        self.0.borrow()
    }

    fn borrow_and_update(&mut self) -> watch::Ref<'_, T> {
        self.0.borrow_and_update()
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use openraft_rt::testing::Suite;

    use super::*;
    use crate::simulated_host::{SimulatedHost, Socket, run_on};

    /// Only marks a thread as simulated.
    struct IdleHost;

    impl SimulatedHost for IdleHost {
        fn connect(&self, _: &str) -> BoxFuture<'_, std::io::Result<Box<dyn Socket>>> {
            std::future::pending().boxed()
        }

        fn accept(&self) -> BoxFuture<'_, Box<dyn Socket>> {
            std::future::pending().boxed()
        }

        fn wait_for_disk(&self) -> BoxFuture<'_, ()> {
            std::future::pending().boxed()
        }
    }

    /// The other parts of openraft's suite test tokio itself, and some depend on the machine's speed.
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn run_watch_suite() {
        type Tests = Suite<RepeatableTokio>;
        Tests::test_watch_init_value().await;
        Tests::test_watch_overwrite_init_value().await;
        Tests::test_watch_send_error_no_receiver().await;
        Tests::test_watch_send_if_modified().await;
        Tests::test_watch_wait_until_ge().await;
        Tests::test_watch_wait_until().await;
        Tests::test_watch_changed_marks_as_seen().await;
        Tests::test_watch_borrow_and_update_marks_seen().await;
        Tests::test_watch_changed_returns_immediately_when_unseen().await;
        Tests::test_watch_changed_reports_final_value_before_close().await;
        Tests::test_watch_multiple_borrow_then_changed().await;
        Tests::test_watch_wait_loop_pattern().await;
        Tests::test_watch_multiple_receivers().await;
        Tests::test_watch_subscribe().await;
    }

    #[test]
    fn watch_passes_openrafts_suite_with_and_without_a_simulation() {
        run_watch_suite();
        run_on(Arc::new(IdleHost), run_watch_suite);
    }

    #[test]
    fn only_simulated_receivers_bypass_tokios_channel() {
        let bypasses_tokio = || OrderedWatch::channel(()).1.1.is_some();
        assert!(!bypasses_tokio());
        assert!(run_on(Arc::new(IdleHost), bypasses_tokio));
    }
}

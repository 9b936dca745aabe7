//! The thread that renews leases and reports their losses, with a runtime of its own. On the application's runtime, one
//! blocking call can stall all timers and sockets, even while other workers are idle.

use std::cell::Cell;
use std::io;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::runtime::{Builder, Handle};
use tokio_util::sync::{CancellationToken, DropGuard};

/// All clients of a process share one thread.
static SHARED: Mutex<Weak<RenewalThread>> = Mutex::new(Weak::new());

thread_local! {
    static IS_CURRENT: Cell<bool> = const { Cell::new(false) };
}

/// The thread exits when this is dropped.
#[derive(Debug)]
pub(crate) struct RenewalThread {
    pub(crate) runtime: Handle,
    _stop: DropGuard,
}

impl RenewalThread {
    /// Returns the thread, and starts it if necessary. Fails at the process's limit of threads or files.
    pub(crate) fn shared() -> io::Result<Arc<Self>> {
        let mut shared = SHARED.lock();
        if let Some(thread) = shared.upgrade() {
            return Ok(thread);
        }
        let (sender, started) = sync_channel(1);
        std::thread::Builder::new()
            .name("palisade-renew".to_owned())
            .spawn(move || run(&sender))?;
        // tokio panics if it cannot start its first blocking thread.
        let no_thread = |_| io::Error::other("cannot start a thread for reading files");
        let thread = Arc::new(started.recv().map_err(no_thread)??);
        *shared = Arc::downgrade(&thread);
        Ok(thread)
    }

    pub(crate) fn is_current() -> bool {
        IS_CURRENT.get()
    }
}

fn run(started: &SyncSender<io::Result<RenewalThread>>) {
    IS_CURRENT.set(true);
    let runtime = Builder::new_current_thread()
        .enable_all()
        .thread_name("palisade-files")
        .thread_keep_alive(Duration::MAX)
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return drop(started.send(Err(error))),
    };
    // A renewal may have to read a rotated access token or CA when the process can start no more threads.
    drop(runtime.spawn_blocking(|| ()));
    let stop = CancellationToken::new();
    drop(started.send(Ok(RenewalThread {
        runtime: runtime.handle().clone(),
        _stop: stop.clone().drop_guard(),
    })));
    runtime.block_on(stop.cancelled());
}

//! The virtual time of the run in this thread, and its trace.

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::time::Duration;

/// The step of virtual time. tokio's timers are no finer.
pub const TICK: Duration = Duration::from_millis(1);

type Trace = Box<dyn Fn(String)>;

thread_local! {
    /// It has no destructor, so it can be read while a thread ends.
    static NOW: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    static TRACE: RefCell<Option<Trace>> = const { RefCell::new(None) };
}

/// The virtual time since the start.
pub fn now() -> Duration {
    NOW.get()
}

pub fn advance_clock(by: Duration) {
    NOW.set(now() + by);
}

/// Gives each line of this thread's trace to `add`.
pub fn trace_with(add: impl Fn(String) + 'static) {
    TRACE.set(Some(Box::new(add)));
}

/// Adds a line to the trace.
pub fn note(what: impl Display) {
    let line = format!("{:.3} {what}", now().as_secs_f64());
    TRACE.with_borrow(|add| add.as_ref().map(|add| add(line)));
}

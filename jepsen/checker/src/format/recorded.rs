//! An event as a format has read it, before the whole history is known.

use std::sync::Arc;

use crate::{Event, Value};

pub(super) struct Recorded {
    pub(super) event: Event,
    /// The time as the input has it. Its unit is not known yet.
    pub(super) time: Value,
    /// The fields that the checker does not understand, but that may affect the verdict.
    pub(super) unread: Vec<(Arc<str>, Value)>,
}

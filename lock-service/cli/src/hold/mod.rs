//! Acquires locks, for `palisade lock` and for the steps of a pipeline.

pub(crate) mod acquisition;
pub(crate) mod arguments;
pub(crate) mod pipeline;

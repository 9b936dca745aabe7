//! `palisade force-release`: ends the leases of others.

pub(crate) mod arguments;
pub(crate) mod many;
pub(crate) mod one;

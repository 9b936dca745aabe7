//! The commands that show and operate the cluster itself.

pub(crate) mod backup;
mod comparison;
mod details;
mod health;
mod may_stop;
mod member_names;
pub(crate) mod members;
pub(crate) mod restore_hold;
pub(crate) mod settings;
pub(crate) mod status;
mod versions;
mod wrong_clocks;

//! Makes the verdict on a cluster from the facts, without IO.

mod facts;
mod rules;
#[cfg(test)]
mod tests;

pub use self::facts::{MemberFacts, NodeFacts};
pub use self::rules::{BLOCKED_TOPIC, assess};

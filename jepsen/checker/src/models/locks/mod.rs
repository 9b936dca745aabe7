//! The lock models. They share one specification of who holds what, and differ in what they allow. The specification
//! has no queue: a grant takes effect when it is made, and any requester may be granted a free lock.

mod call;
mod expiry;
mod losses;
mod model;
mod refusal;
mod specification;

pub use model::Locks;

//! The sequential specifications. Each follows the literature and docs/internals/rules.md, never the code under test,
//! so that a bug in that code cannot become part of the specification.
//!
//! | model | functions | source |
//! |---|---|---|
//! | [`DataType::Register`], [`DataType::CasRegister`] | `read`, `write`, `cas` | Herlihy and Wing 1990; Knossos, `cas-register` |
//! | [`DataType::KeyValue`] | `get`, `put`, `append` | Porcupine's kv test |
//! | [`DataType::Set`], [`DataType::Counter`] | `add`, `read` | Jepsen, `set` and `counter`, but linearizable |
//! | [`DataType::List`] | `append`, `read` | Jepsen, `append`, of one list |
//! | [`DataType::Queue`] | `enqueue`, `dequeue` | Herlihy and Wing 1990; Knossos, `fifo-queue` |
//! | [`Locks::Mutex`] | `acquire`, `release` | Knossos, `mutex` |
//! | [`Locks::OwnerMutex`] | the same | Knossos, `owner-aware-mutex` |
//! | [`Locks::FencedMutex`] | the same | Knossos, `fenced-mutex`; rules.md |
//! | [`Locks::ReadWriteLock`] | the same, `:mode` exclusive or shared | rules.md |
//! | [`Locks::Semaphore`] | the same, `:permits` | Knossos, `acquired-permits`; rules.md |
//! | [`Locks::MultiLock`] | the same, `:locks` | rules.md |
//! | [`Locks::LeaseLock`] | the same, and `renew`, `revoke` | rules.md |

mod any;
mod collections;
mod data;
mod intern;
mod locks;
mod operation;

pub use any::{AnyModel, UnknownModel};
pub use data::{Data, DataType};
pub use locks::Locks;

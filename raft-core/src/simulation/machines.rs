//! Calls the state machine under test. Each panic and error becomes a [`Violation`].

use std::any::Any;
use std::fmt::Debug;
use std::io::{self, Read};
use std::sync::Arc;
use std::time::Duration;

use super::violation::{Cause, Violation, catch, check};
use crate::machine::{
    EntryContext, SnapshotWriter, StateMachine, encode_readable, read_completely,
};
use crate::node::MAX_COMMAND_BYTES;
use crate::types::NodeId;
use crate::types::encoding_errors::describe_decoding_error;

/// A value that the user has taken from a state, without its type.
pub(super) trait View: Any + Debug {
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: Any + Debug + PartialEq> View for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other
            .downcast_ref()
            .is_some_and(|other| is_same(self, other))
    }
}

/// Like `==`, but also true for two values that contain the same NaN.
pub(super) fn is_same<T: Debug + PartialEq>(one: &T, other: &T) -> bool {
    one == other || {
        let text = format!("{one:?}");
        text.contains("NaN") && text == format!("{other:?}")
    }
}

type TakeView<M> = dyn Fn(&M) -> Box<dyn View> + Send + Sync;

/// What the user has said about the machines of a test.
pub(super) struct Machines<M> {
    pub empty: Arc<dyn Fn(NodeId) -> M + Send + Sync>,
    pub view: Option<Arc<TakeView<M>>>,
    pub stamp: fn(Duration) -> u64,
    /// Whether the state holds encoded responses, whose bytes may be in the order of a hash map.
    pub stores_responses: bool,
}

impl<M> Clone for Machines<M> {
    fn clone(&self) -> Self {
        Self {
            empty: self.empty.clone(),
            view: self.view.clone(),
            stamp: self.stamp,
            stores_responses: self.stores_responses,
        }
    }
}

impl<M: StateMachine> Machines<M> {
    pub fn new(empty: impl Fn(NodeId) -> M + Send + Sync + 'static) -> Self {
        Self {
            empty: Arc::new(empty),
            view: None,
            stamp: |time| time.as_micros() as u64,
            stores_responses: false,
        }
    }

    pub fn empty_of(&self, node: NodeId) -> Result<M, Violation> {
        let what = "the function for the empty machine";
        catch(Cause::TestFunction, what, || (self.empty)(node))
    }

    /// An empty machine outside of the cluster.
    pub fn empty(&self) -> Result<M, Violation> {
        self.empty_of(NodeId(1))
    }

    /// The entry as the machine sees it. In the log, a stamp is in microseconds.
    pub fn restamp(&self, entry: EntryContext) -> EntryContext {
        let stamp = (self.stamp)(Duration::from_micros(entry.stamp));
        EntryContext { stamp, ..entry }
    }
}

/// Encodes a command, and checks that a node can read it.
pub(super) fn encode<M: StateMachine>(command: &M::Command) -> Result<Vec<u8>, Violation> {
    let bytes = check(Cause::Command, "`propose`", || encode_readable(command))?;
    let version = catch(Cause::MachineFailed, "`version_of`", || {
        M::version_of(command)
    })?;
    if version > M::COMMAND_VERSION {
        let message = format!(
            "it has version {version}, but `COMMAND_VERSION` is {}",
            M::COMMAND_VERSION
        );
        return Err(Violation::new(Cause::Command, message));
    }
    if bytes.len() > MAX_COMMAND_BYTES {
        let message = format!(
            "it has {} bytes, more than {MAX_COMMAND_BYTES}",
            bytes.len()
        );
        return Err(Violation::new(Cause::Command, message));
    }
    Ok(bytes)
}

pub(super) fn decode<M: StateMachine>(bytes: &[u8]) -> Result<M::Command, Violation> {
    check(
        Cause::Command,
        "decoding it",
        || match postcard::take_from_bytes(bytes).map_err(describe_decoding_error)? {
            (command, []) => Ok(command),
            (_, unread) => Err(format!("its last {} bytes are ignored", unread.len())),
        },
    )
}

pub(super) fn apply<M: StateMachine>(
    machine: &mut M,
    entry: EntryContext,
    command: &[u8],
) -> Result<M::Response, Violation> {
    let command = decode::<M>(command)?;
    let applied = || machine.apply(entry, command).map_err(|error| error.0);
    check(Cause::MachineFailed, "`apply`", applied).map_err(|failed| failed.at(entry))
}

pub(super) fn freeze<M: StateMachine>(machine: &M) -> Result<SnapshotWriter, Violation> {
    catch(Cause::Snapshot, "`freeze`", || machine.freeze())
}

pub(super) fn freeze_for_comparison(
    machine: &impl StateMachine,
) -> Result<Option<SnapshotWriter>, Violation> {
    catch(Cause::Snapshot, "`freeze_for_comparison`", || {
        machine.freeze_for_comparison()
    })
}

pub(super) fn write(frozen: SnapshotWriter) -> Result<Vec<u8>, Violation> {
    let mut bytes = Vec::new();
    check(Cause::Snapshot, "writing a snapshot", || frozen(&mut bytes))?;
    Ok(bytes)
}

pub(super) fn snapshot<M: StateMachine>(machine: &M) -> Result<Vec<u8>, Violation> {
    write(freeze(machine)?)
}

pub(super) fn restore<M: StateMachine>(replaced: &M, mut snapshot: &[u8]) -> Result<M, Violation> {
    check(Cause::Snapshot, "`restore`", || {
        replaced.restore(&mut snapshot)
    })
}

/// Like [`restore`], but a read may return fewer bytes than it was asked for, and all must be read.
pub(super) fn restore_in_pieces<M: StateMachine>(
    replaced: &M,
    snapshot: &[u8],
) -> Result<M, Violation> {
    // `restore` has read whole snapshots before, so the caller knows more about the cause.
    check(Cause::MachineFailed, "`restore`", || {
        read_completely(&mut Pieces { snapshot, at: 0 }, |it| replaced.restore(it))
    })
}

/// Reads stop after 1, 3, 7, 15 and so on bytes. So a small snapshot has short reads too, and a large one stays quick.
struct Pieces<'a> {
    snapshot: &'a [u8],
    at: usize,
}

impl Read for Pieces<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let end = (self.at + 2).next_power_of_two() - 1;
        let read = (&self.snapshot[self.at..end.min(self.snapshot.len())]).read(buffer)?;
        self.at += read;
        Ok(read)
    }
}

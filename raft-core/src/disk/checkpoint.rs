//! What the library keeps in a machine's files: the position in the log, the node's id, and the sessions.
//!
//! Part 0 has the position. Every other part is a *slot* for one session. An empty slot is used again, so a machine never
//! has to delete a part. Each part ends with its CRC-32, and part 0 has the sum of the slots' checksums.

use std::collections::BTreeMap;
use std::io;
use std::panic::resume_unwind;

use serde::{Deserialize, Serialize};

use crate::error::corrupt_data;
use crate::sessions::{Session, SessionId, SessionTable};
use crate::storage::codec;
use crate::storage::position::Position;
use crate::types::NodeId;

/// The parts of the checkpoint that a batch has changed, each with its number. Store each part in the batch's
/// transaction, replacing the earlier part with that number. The bytes are opaque.
///
/// There is one part for the position in the log, and one for each session.
#[derive(Debug)]
#[must_use = "store it in the same transaction as the batch"]
pub struct Checkpoint(Parts);

#[derive(Debug)]
struct Parts {
    changed: Vec<(u32, Vec<u8>)>,
    /// See [`Ledger::crashes`].
    crashes: bool,
}

impl IntoIterator for Checkpoint {
    type Item = (u32, Vec<u8>);
    type IntoIter = std::vec::IntoIter<Self::Item>;

    fn into_iter(self) -> Self::IntoIter {
        if self.0.crashes {
            resume_unwind(Box::new("a simulated crash"));
        }
        self.0.changed.into_iter()
    }
}

/// Its encoding is a disk format.
#[derive(Serialize, Deserialize)]
enum Part {
    Head {
        node: NodeId,
        position: Position,
        sum_of_slots: u32,
    },
    Slot {
        number: u32,
        /// The session, after the number of its last use.
        session: Option<(u64, Session)>,
    },
}

impl Part {
    /// Returns the bytes, and their checksum.
    fn encode(&self) -> io::Result<(Vec<u8>, u32)> {
        let mut bytes = codec::encode(self)?;
        let checksum = crc32fast::hash(&bytes);
        bytes.extend(checksum.to_le_bytes());
        Ok((bytes, checksum))
    }

    fn decode(bytes: &[u8]) -> io::Result<(Self, u32)> {
        match bytes.split_last_chunk() {
            Some((body, checksum)) if crc32fast::hash(body).to_le_bytes() == *checksum => {
                let part = codec::decode("the state machine's checkpoint", body)?;
                Ok((part, u32::from_le_bytes(*checksum)))
            }
            _ => Err(corrupt_data("the state machine's checkpoint is corrupt")),
        }
    }
}

/// A whole checkpoint, in memory.
pub(super) struct Ledger {
    pub node: NodeId,
    pub position: Position,
    pub sessions: SessionTable,
    /// Set by `check_machine`: `apply` panics when it takes the parts, which is before it can have stored one.
    pub crashes: bool,
    slots: BTreeMap<SessionId, u32>,
    empty_slots: Vec<u32>,
    /// By the number of the slot.
    checksums: BTreeMap<u32, u32>,
    sum_of_slots: u32,
    /// The slots that the next checkpoint has to include.
    unstored: BTreeMap<u32, Vec<u8>>,
}

impl Ledger {
    pub fn new(node: NodeId) -> Self {
        Self {
            node,
            position: Position::default(),
            sessions: SessionTable::tracking_changes([]),
            crashes: false,
            slots: BTreeMap::new(),
            empty_slots: Vec::new(),
            checksums: BTreeMap::new(),
            sum_of_slots: 0,
            unstored: BTreeMap::new(),
        }
    }

    /// Returns a ledger without sessions, whose first checkpoint replaces all these unusable parts. It keeps their position,
    /// if that is readable.
    pub fn overwriting(node: NodeId, parts: &[Vec<u8>]) -> io::Result<Self> {
        let mut ledger = Self::new(node);
        // Slots are numbered without gaps, which gives the numbers of those that are unreadable.
        let mut last_slot = u32::try_from(parts.len()).map_err(io::Error::other)?;
        for (part, _) in parts.iter().filter_map(|part| Part::decode(part).ok()) {
            match part {
                Part::Head { position, .. } => ledger.position = position,
                Part::Slot { number, .. } => last_slot = last_slot.max(number),
            }
        }
        for number in 1..=last_slot {
            ledger.set_slot(number, None)?;
            ledger.empty_slots.push(number);
        }
        Ok(ledger)
    }

    /// Returns `None` if there are no parts.
    pub fn from_parts(parts: &[Vec<u8>]) -> io::Result<Option<Self>> {
        let (mut ledger, mut expected_sum) = (Self::new(NodeId::default()), Vec::new());
        let mut sessions = Vec::new();
        for part in parts {
            match Part::decode(part)? {
                (
                    Part::Head {
                        node,
                        position,
                        sum_of_slots,
                    },
                    _,
                ) => {
                    (ledger.node, ledger.position) = (node, position);
                    expected_sum.push(sum_of_slots);
                }
                (Part::Slot { number, session }, checksum) => {
                    ledger.checksums.insert(number, checksum);
                    ledger.sum_of_slots = ledger.sum_of_slots.wrapping_add(checksum);
                    match &session {
                        Some((_, session)) => drop(ledger.slots.insert(session.id, number)),
                        None => ledger.empty_slots.push(number),
                    }
                    sessions.extend(session);
                }
            }
        }
        if !parts.is_empty() && expected_sum != [ledger.sum_of_slots] {
            return Err(corrupt_data(
                "the parts of the state machine's checkpoint do not belong together: it must store all parts of a batch \
                 in one transaction, each in place of the earlier part with that number, and keep the other parts",
            ));
        }
        ledger.sessions = SessionTable::tracking_changes(sessions);
        Ok((!parts.is_empty()).then_some(ledger))
    }

    /// Returns the parts that have changed since the last call.
    pub fn take_changes(&mut self) -> io::Result<Checkpoint> {
        let mut changed = self.sessions.take_changes();
        // Empty the slots first, so that the number of slots stays within the limit of sessions.
        changed.sort_by_key(|(_, session)| session.is_some());
        for (id, session) in changed {
            if let Some(number) = self.assign_slot(id, session.is_some()) {
                self.set_slot(number, session)?;
            }
        }
        let mut parts = std::mem::take(&mut self.unstored);
        let head = Part::Head {
            node: self.node,
            position: self.position.clone(),
            sum_of_slots: self.sum_of_slots,
        };
        parts.insert(0, head.encode()?.0);
        Ok(Checkpoint(Parts {
            changed: parts.into_iter().collect(),
            crashes: self.crashes,
        }))
    }

    fn set_slot(&mut self, number: u32, session: Option<(u64, Session)>) -> io::Result<()> {
        let (bytes, checksum) = Part::Slot { number, session }.encode()?;
        let replaced = self.checksums.insert(number, checksum).unwrap_or(0);
        self.sum_of_slots = self
            .sum_of_slots
            .wrapping_sub(replaced)
            .wrapping_add(checksum);
        self.unstored.insert(number, bytes);
        Ok(())
    }

    /// Returns the slot to write for a session. `None` if the session has ended before it had one.
    fn assign_slot(&mut self, id: SessionId, is_open: bool) -> Option<u32> {
        if !is_open {
            let number = self.slots.remove(&id)?;
            self.empty_slots.push(number);
            return Some(number);
        }
        let new = self
            .checksums
            .last_key_value()
            .map_or(1, |(last, _)| last + 1);
        let slot = self.slots.entry(id);
        Some(*slot.or_insert_with(|| self.empty_slots.pop().unwrap_or(new)))
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::num::NonZeroU32;

    use proptest::prelude::*;

    use super::*;
    use crate::sessions::{Action, CommandId, SessionCommand, SessionResponse};
    use crate::storage::flip_bits;

    const LIMIT: NonZeroU32 = NonZeroU32::new(4).unwrap();

    fn apply(sessions: &mut SessionTable, action: Action<u64>) -> SessionResponse<u64> {
        let command = SessionCommand::new(action);
        sessions.apply(command, Ok::<_, Infallible>).unwrap()
    }

    fn open(session: u128) -> Action<u64> {
        let (session, limit) = (SessionId(session), LIMIT);
        Action::Open { session, limit }
    }

    fn any_action() -> impl Strategy<Value = Action<u64>> {
        (0..4, 0..8_u128, 0..9_u64, any::<u64>()).prop_map(|(kind, id, sequence, command)| {
            let session = SessionId(id);
            match kind {
                0 => open(id),
                1 => Action::Close(session),
                _ => Action::InSession(CommandId { session, sequence }, command),
            }
        })
    }

    fn read(stored: &BTreeMap<u32, Vec<u8>>) -> io::Result<Option<Ledger>> {
        Ledger::from_parts(&stored.values().rev().cloned().collect::<Vec<_>>())
    }

    proptest! {
        #![proptest_config(test_support::properties::config(200))]

        #[test]
        fn sessions_behave_as_in_memory_after_any_restart(
            batches in prop::collection::vec((prop::collection::vec(any_action(), 0..6), any::<bool>()), 1..30),
        ) {
            let (mut ledger, mut in_memory) = (Ledger::new(NodeId(7)), SessionTable::default());
            let mut stored = BTreeMap::new();
            for (actions, restarts) in batches {
                for action in actions {
                    prop_assert_eq!(apply(&mut ledger.sessions, action.clone()), apply(&mut in_memory, action));
                }
                stored.extend(ledger.take_changes().unwrap());
                prop_assert!(stored.len() <= 1 + LIMIT.get() as usize);
                if restarts {
                    ledger = read(&stored).unwrap().unwrap();
                }
            }
        }
    }

    fn with_one_session() -> (Ledger, BTreeMap<u32, Vec<u8>>) {
        let mut ledger = Ledger::new(NodeId(7));
        apply(&mut ledger.sessions, open(9));
        let stored = ledger.take_changes().unwrap().into_iter().collect();
        (ledger, stored)
    }

    #[test]
    fn parts_have_the_bytes_of_released_builds() {
        let (_, stored) = with_one_session();
        assert_eq!(
            stored[&0],
            [
                1, 0, 7, 0, 0, 0, 0, 0, 1, 196, 177, 238, 172, 10, 46, 34, 48, 11
            ]
        );
        assert_eq!(stored[&1], [1, 1, 1, 1, 1, 9, 0, 196, 152, 155, 165]);
    }

    #[test]
    fn from_parts_rejects_missing_stale_and_corrupt_parts() {
        let (mut ledger, stored) = with_one_session();
        apply(&mut ledger.sessions, Action::Close(SessionId(9)));
        for (number, newer) in ledger.take_changes().unwrap() {
            let mut changed = stored.clone();
            changed.remove(&number);
            assert!(read(&changed).is_err(), "without part {number}");
            changed.insert(number, newer);
            assert!(read(&changed).is_err(), "with a newer part {number}");
            for (at, bytes) in flip_bits(&stored[&number], 1) {
                changed.insert(number, bytes);
                assert!(read(&changed).is_err(), "byte {at} of part {number}");
            }
        }
    }
}

//! The new addresses of members that have moved, for as long as the membership has their old ones.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use crate::types::NodeId;

pub(crate) struct Detour {
    /// The address in the membership.
    pub old: String,
    /// The address at which the member answers.
    pub new: String,
}

#[derive(Default)]
pub(crate) struct Detours(Mutex<BTreeMap<NodeId, Detour>>);

impl Detours {
    pub fn replace(&self, detours: BTreeMap<NodeId, Detour>) {
        *self.0.lock() = detours;
    }

    /// Returns the other address at which `node` was found, if the caller has the address `known` for it.
    pub(super) fn address_of(&self, node: NodeId, known: &str) -> Option<String> {
        let detours = self.0.lock();
        let detour = detours.get(&node).filter(|detour| detour.old == known)?;
        Some(detour.new.clone())
    }
}

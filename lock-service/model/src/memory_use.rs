//! Adds up the estimated sizes of the items in the state.

use imbl::OrdMap;

use crate::Principal;

/// The bytes of all items, and of those that count against the quota of each principal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct MemoryUse {
    total: u64,
    by_principal: OrdMap<Principal, u64>,
}

impl MemoryUse {
    pub(crate) fn add(&mut self, principal: Option<&Principal>, bytes: u64) {
        self.resize(principal, 0, bytes);
    }

    pub(crate) fn remove(&mut self, principal: Option<&Principal>, bytes: u64) {
        self.resize(principal, bytes, 0);
    }

    pub(crate) fn transfer(
        &mut self,
        from: Option<&Principal>,
        to: Option<&Principal>,
        bytes: u64,
    ) {
        self.add(to, bytes);
        self.remove(from, bytes);
    }

    /// Records that an item has changed its size.
    pub(crate) fn resize(&mut self, principal: Option<&Principal>, before: u64, after: u64) {
        let resized = |sum: u64| (sum + after).saturating_sub(before);
        self.total = resized(self.total);
        let Some(principal) = principal else { return };
        match resized(self.of(principal)) {
            0 => self.by_principal.remove(principal),
            sum => self.by_principal.insert(principal.clone(), sum),
        };
    }

    pub(crate) fn total(&self) -> u64 {
        self.total
    }

    pub(crate) fn largest(&self) -> Option<(&Principal, u64)> {
        let all = self.by_principal.iter();
        all.map(|(name, bytes)| (name, *bytes))
            .max_by_key(|(_, bytes)| *bytes)
    }

    pub(crate) fn of(&self, principal: &Principal) -> u64 {
        self.by_principal.get(principal).copied().unwrap_or(0)
    }
}

/// Frees the room of removed items, which the estimate does not count.
pub(crate) fn trim<T>(items: &mut Vec<T>) {
    if items.capacity() > 2 * items.len() + 4 {
        items.shrink_to(items.len() + items.len() / 2 + 1);
    }
}

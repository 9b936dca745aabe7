//! The data structures of the search: the sorted calls, a linked list of calls, and a bit set.

use std::collections::HashMap;

use rustc_hash::FxBuildHasher;

use crate::{Moment, Problem, Specification};

/// Stands for "no call".
pub(super) const NONE: u32 = u32::MAX;

/// The data that does not change during a search. Calls that returned are *required*, and calls that never returned are
/// *open*. The *rank* of a call is its index in the order of invocation, counted separately for the two kinds.
pub(super) struct Layout {
    /// The required calls, indexed by rank.
    pub(super) required: Vec<Required>,
    /// The ranks of the required calls, in the order in which they returned.
    pub(super) returns: Vec<u32>,
    /// The largest number of required calls that are pending at the same time.
    pub(super) slots: usize,
    /// The open calls that can change the state, indexed by rank.
    pub(super) open: Vec<Open>,
    /// The calls that reset the state (see [`Specification::ignores_previous_state`]), sorted by invocation.
    pub(super) resets: Vec<(Moment, Rank)>,
}

pub(super) struct Required {
    pub(super) call: u32,
    pub(super) invoked: Moment,
    pub(super) returned: Moment,
    /// The bit that stands for this call while it is pending. Calls that never overlap may share a bit.
    pub(super) slot: u32,
    pub(super) is_read_only: bool,
    /// The rank of the required call that must take effect first, or [`NONE`].
    pub(super) follows: u32,
}

pub(super) struct Open {
    pub(super) call: u32,
    pub(super) invoked: Moment,
    /// The rank of the previous open call that is equal to this call and follows no other, or [`NONE`].
    pub(super) previous_equal: u32,
    /// As in [`Required`].
    pub(super) follows: u32,
}

impl Layout {
    pub(super) fn new<S: Specification>(problem: &Problem<S>) -> Layout {
        let mut required = Vec::new();
        let mut open = Vec::new();
        for (index, timed) in (0u32..).zip(&problem.calls) {
            let is_read_only = problem.specification.is_read_only(&timed.call);
            match timed.returned {
                Some(returned) => required.push(Required {
                    call: index,
                    invoked: timed.invoked,
                    returned,
                    slot: 0,
                    is_read_only,
                    follows: NONE,
                }),
                // A read-only call without an answer proves nothing.
                None if is_read_only => {}
                None => open.push(Open {
                    call: index,
                    invoked: timed.invoked,
                    previous_equal: NONE,
                    follows: NONE,
                }),
            }
        }
        required.sort_by_key(|call| call.invoked);
        open.sort_by_key(|call| call.invoked);

        let mut returns: Vec<u32> = (0..required.len() as u32).collect();
        returns.sort_by_key(|&rank| required[rank as usize].returned);

        let followed = |call: u32, required: &[Required]| {
            let returned = problem.calls[call as usize].follows?;
            let at = returns.binary_search_by_key(&returned, |it| required[*it as usize].returned);
            Some(returns[at.ok()?])
        };
        for rank in 0..required.len() {
            required[rank].follows = followed(required[rank].call, &required).unwrap_or(NONE);
        }

        let mut slots = 0;
        let mut free = Vec::new();
        let mut returning = returns.iter().copied().peekable();
        for rank in 0..required.len() {
            while let Some(ended) = returning
                .next_if(|&ended| required[ended as usize].returned < required[rank].invoked)
            {
                free.push(required[ended as usize].slot);
            }
            required[rank].slot = free.pop().unwrap_or_else(|| {
                slots += 1;
                slots - 1
            });
        }

        let mut last_equal: HashMap<&S::Call, u32, FxBuildHasher> = HashMap::default();
        for (rank, entry) in (0u32..).zip(&mut open) {
            let call = &problem.calls[entry.call as usize].call;
            entry.previous_equal = last_equal.get(call).copied().unwrap_or(NONE);
            entry.follows = followed(entry.call, &required).unwrap_or(NONE);
            if entry.follows == NONE {
                last_equal.insert(call, rank);
            }
        }
        let is_reset = |call: u32| {
            let call = &problem.calls[call as usize].call;
            problem.specification.ignores_previous_state(call)
        };
        let of_required = (0..)
            .zip(&required)
            .filter(|(_, it)| is_reset(it.call))
            .map(|(rank, it)| (it.invoked, Rank::Required(rank)));
        let of_open = (0..)
            .zip(&open)
            .filter(|(_, it)| is_reset(it.call))
            .map(|(rank, it)| (it.invoked, Rank::Open(rank)));
        let mut resets: Vec<(Moment, Rank)> = of_required.chain(of_open).collect();
        resets.sort_by_key(|(invoked, _)| *invoked);
        Layout {
            required,
            returns,
            slots: slots as usize,
            open,
            resets,
        }
    }

    pub(super) fn call(&self, rank: Rank) -> u32 {
        match rank {
            Rank::Required(rank) => self.required[rank as usize].call,
            Rank::Open(rank) => self.open[rank as usize].call,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) enum Rank {
    Required(u32),
    Open(u32),
}

/// A linked list of ranks. Any rank can be lifted out. Lifted ranks must be put back in reverse order.
pub(super) struct List {
    next: Vec<u32>,
    previous: Vec<u32>,
}

impl List {
    /// Creates the list of all ranks below `length`. The number `length` itself marks both ends of the list.
    pub(super) fn new(length: usize) -> List {
        let end = length as u32;
        List {
            next: (1..=end).chain([0]).collect(),
            previous: [end].into_iter().chain(0..end).collect(),
        }
    }

    pub(super) fn first(&self) -> u32 {
        self.next[self.next.len() - 1]
    }

    pub(super) fn after(&self, rank: u32) -> u32 {
        self.next[rank as usize]
    }

    pub(super) fn lift(&mut self, rank: u32) {
        let (before, after) = (self.previous[rank as usize], self.next[rank as usize]);
        self.next[before as usize] = after;
        self.previous[after as usize] = before;
    }

    pub(super) fn unlift(&mut self, rank: u32) {
        let (before, after) = (self.previous[rank as usize], self.next[rank as usize]);
        self.next[before as usize] = rank;
        self.previous[after as usize] = rank;
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Bits<const WORDS: usize>([u64; WORDS]);

impl<const WORDS: usize> Bits<WORDS> {
    pub(super) const EMPTY: Self = Bits([0; WORDS]);

    pub(super) fn insert(&mut self, bit: u32) {
        self.0[bit as usize / 64] |= 1 << (bit % 64);
    }

    pub(super) fn remove(&mut self, bit: u32) {
        self.0[bit as usize / 64] &= !(1 << (bit % 64));
    }

    pub(super) fn contains(&self, bit: u32) -> bool {
        self.0[bit as usize / 64] >> (bit % 64) & 1 == 1
    }

    pub(super) fn is_subset(&self, other: &Self) -> bool {
        self.0
            .iter()
            .zip(&other.0)
            .all(|(mine, its)| mine & !its == 0)
    }
}

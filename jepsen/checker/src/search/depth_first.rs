//! Runs one depth-first search through the configurations. The parent module explains the algorithm.

use std::collections::hash_map::Entry;
use std::ops::Range;

use rustc_hash::FxHashMap;

use super::layout::{Bits, Layout, List, NONE, Rank};
use super::{Found, Guide};
use crate::{Budget, Moment, Problem, Specification, TimedCall, UnknownReason};

const MAX_DEAD_ENDS: usize = 16;

/// A configuration without the set of open calls that it used. [`Layout`] defines *open* and *required* calls.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key<const R: usize> {
    position: u32,
    state: u32,
    under_way: Bits<R>,
}

/// The minimal sets of open calls with which a [`Key`] was visited.
struct Visited<const O: usize> {
    first: Bits<O>,
    more: Vec<Bits<O>>,
}

/// A configuration to which the search may backtrack.
struct Frame<const R: usize, const O: usize> {
    position: u32,
    state: u32,
    under_way: Bits<R>,
    open_used: Bits<O>,
    taken: usize,
    /// The frame owns `choices[first_choice..untried.end]`.
    first_choice: usize,
    untried: Range<usize>,
}

/// A call that may take effect next, and the state after it.
#[derive(Clone, Copy)]
struct Choice {
    rank: Rank,
    state: u32,
}

pub(super) struct DepthFirst<'p, S: Specification, const R: usize, const O: usize> {
    specification: &'p mut S,
    calls: &'p [TimedCall<S::Call>],
    layout: &'p Layout,
    guide: Guide,
    budget: &'p Budget<'p>,

    states: Vec<S::State>,
    promising: Vec<bool>,
    state_numbers: FxHashMap<S::State, u32>,
    visited: FxHashMap<Key<R>, Visited<O>>,

    // The current configuration.
    position: u32,
    under_way: Bits<R>,
    open_used: Bits<O>,
    required: List,
    lifted: Vec<bool>,
    open: List,
    taken: Vec<Choice>,

    frames: Vec<Frame<R, O>>,
    choices: Vec<Choice>,

    furthest: u32,
    looked_ahead: bool,
    /// The numbers of dead-end states, each with the longest order of calls that leads to the state.
    dead_ends: Vec<(u32, Vec<u32>)>,

    steps: u64,
    configurations: u64,
    state_bytes: u64,
    visited_more_bytes: u64,
}

impl<'p, S: Specification, const R: usize, const O: usize> DepthFirst<'p, S, R, O> {
    pub(super) fn new(
        problem: &'p mut Problem<S>,
        layout: &'p Layout,
        guide: Guide,
        budget: &'p Budget<'p>,
    ) -> Self {
        DepthFirst {
            specification: &mut problem.specification,
            calls: &problem.calls,
            layout,
            guide,
            budget,
            states: Vec::new(),
            promising: Vec::new(),
            state_numbers: FxHashMap::default(),
            visited: FxHashMap::default(),
            position: 0,
            under_way: Bits::EMPTY,
            open_used: Bits::EMPTY,
            required: List::new(layout.required.len()),
            lifted: vec![false; layout.required.len()],
            open: List::new(layout.open.len()),
            taken: Vec::new(),
            frames: Vec::new(),
            choices: Vec::new(),
            furthest: 0,
            looked_ahead: false,
            dead_ends: Vec::new(),
            steps: 0,
            configurations: 0,
            state_bytes: 0,
            visited_more_bytes: 0,
        }
    }

    /// Returns the result, and the number of steps that the search took.
    pub(super) fn run(mut self) -> (Found, u64) {
        let found = self.depth_first().unwrap_or_else(Found::Unknown);
        (found, self.steps)
    }

    fn depth_first(&mut self) -> Result<Found, UnknownReason> {
        let initial = self.specification.initial();
        let initial = self.intern_state(initial);
        let mut is_complete = self.enter(initial)?;
        while !is_complete {
            let Some(frame) = self.frames.last_mut() else {
                let stuck = self.layout.returns[self.furthest as usize];
                let mut dead_ends = std::mem::take(&mut self.dead_ends);
                // The sort is stable, so the result is deterministic.
                dead_ends.sort_by_key(|(_, order)| std::cmp::Reverse(order.len()));
                let call = self.layout.required[stuck as usize].call;
                return Ok(Found::Stuck {
                    call,
                    passed: self.furthest,
                    looked_ahead: self.looked_ahead,
                    dead_ends: dead_ends.into_iter().map(|(_, order)| order).collect(),
                });
            };
            let next = frame.untried.next();
            self.return_to_last_frame();
            match next {
                Some(choice) => {
                    let choice = self.choices[choice];
                    self.take(choice);
                    self.pass_returns();
                    is_complete = self.enter(choice.state)?;
                }
                None => {
                    self.record_dead_end();
                    if let Some(frame) = self.frames.pop() {
                        self.choices.truncate(frame.first_choice);
                    }
                }
            }
        }
        Ok(Found::Linearization(self.order()))
    }

    /// Enters a configuration: applies the legal read-only calls. If the result is new, puts its choices on the stack.
    /// Returns whether all calls that returned have taken effect.
    fn enter(&mut self, state: u32) -> Result<bool, UnknownReason> {
        self.check_budget()?;
        let layout = self.layout;
        let first_choice = self.choices.len();
        let mut rank = self.required.first();
        let deadline = loop {
            let Some(&returning) = layout.returns.get(self.position as usize) else {
                return Ok(true);
            };
            let deadline = layout.required[returning as usize].returned;
            while let Some(call) = layout.required.get(rank as usize)
                && call.invoked < deadline
            {
                let after = self.required.after(rank);
                if !self.has_taken(call.follows) {
                    // Its client is still busy with the call before.
                } else if call.is_read_only {
                    if self.step(state, call.call).is_some() {
                        let rank = Rank::Required(rank);
                        self.take(Choice { rank, state });
                    }
                } else {
                    self.add_choice(state, call.call, Rank::Required(rank));
                }
                rank = after;
            }
            if !self.pass_returns() {
                break deadline;
            }
        };
        if self.position > self.furthest {
            self.furthest = self.position;
            self.dead_ends.clear();
        }
        let is_hopeless = self.is_hopeless(state, deadline);
        self.looked_ahead |= is_hopeless;
        if is_hopeless || !self.visit(state)? {
            self.choices.truncate(first_choice);
            return Ok(false);
        }
        let mut rank = self.open.first();
        while let Some(call) = layout.open.get(rank as usize)
            && call.invoked < deadline
        {
            let is_next =
                call.previous_equal == NONE || self.open_used.contains(call.previous_equal);
            if is_next && self.has_taken(call.follows) {
                self.add_choice(state, call.call, Rank::Open(rank));
            }
            rank = self.open.after(rank);
        }
        // Try promising states first. Among equally promising states, prefer the call that must return next.
        let returning = layout.returns[self.position as usize];
        let promising = &self.promising;
        self.choices[first_choice..].sort_by_key(|choice| {
            let returns = matches!(choice.rank, Rank::Required(rank) if rank == returning);
            (!promising[choice.state as usize], !returns)
        });
        self.frames.push(Frame {
            position: self.position,
            state,
            under_way: self.under_way,
            open_used: self.open_used,
            taken: self.taken.len(),
            first_choice,
            untried: first_choice..self.choices.len(),
        });
        Ok(false)
    }

    /// Whether the required call of this rank has taken effect. True for [`NONE`].
    fn has_taken(&self, rank: u32) -> bool {
        rank == NONE || self.lifted[rank as usize]
    }

    /// Whether some pending call can never become legal from this state.
    fn is_hopeless(&mut self, state: u32, deadline: Moment) -> bool {
        let (layout, calls) = (self.layout, self.calls);
        let (specification, state) = (&mut *self.specification, &self.states[state as usize]);
        let mut rank = self.required.first();
        while let Some(entry) = layout.required.get(rank as usize)
            && entry.invoked < deadline
        {
            rank = self.required.after(rank);
            let call = &calls[entry.call as usize].call;
            if entry.call == self.guide.ignored_call || specification.can_become_legal(state, call)
            {
                continue;
            }
            // The call can still become legal if a call that resets the state comes before it.
            let may_reset = layout
                .resets
                .iter()
                .take_while(|(invoked, _)| *invoked <= entry.returned)
                .any(|(_, reset)| {
                    let is_used = match *reset {
                        Rank::Required(rank) => self.lifted[rank as usize],
                        Rank::Open(rank) => self.open_used.contains(rank),
                    };
                    let reset = layout.call(*reset);
                    let mut after = || specification.step(state, &calls[reset as usize].call);
                    !is_used
                        && after().is_none_or(|after| specification.can_become_legal(&after, call))
                });
            if !may_reset {
                return true;
            }
        }
        false
    }

    fn step(&mut self, state: u32, call: u32) -> Option<S::State> {
        self.steps += 1;
        let call = &self.calls[call as usize].call;
        self.specification.step(&self.states[state as usize], call)
    }

    fn add_choice(&mut self, state: u32, call: u32, rank: Rank) {
        if let Some(after) = self.step(state, call) {
            let state = self.intern_state(after);
            self.choices.push(Choice { rank, state });
        }
    }

    fn intern_state(&mut self, state: S::State) -> u32 {
        if let Some(&number) = self.state_numbers.get(&state) {
            return number;
        }
        let number = self.states.len() as u32;
        // The state is stored twice: in the table and in the list.
        self.state_bytes += 2 * self.specification.state_bytes(&state) as u64 + 8;
        self.promising.push(self.specification.is_promising(&state));
        self.states.push(state.clone());
        self.state_numbers.insert(state, number);
        number
    }

    fn take(&mut self, choice: Choice) {
        match choice.rank {
            Rank::Required(rank) => {
                self.required.lift(rank);
                self.lifted[rank as usize] = true;
                self.under_way
                    .insert(self.layout.required[rank as usize].slot);
            }
            Rank::Open(rank) => {
                self.open.lift(rank);
                self.open_used.insert(rank);
            }
        }
        self.taken.push(choice);
    }

    /// Moves past the returns of calls that have taken effect. Returns whether there were any.
    fn pass_returns(&mut self) -> bool {
        let before = self.position;
        while let Some(&rank) = self.layout.returns.get(self.position as usize)
            && self.lifted[rank as usize]
        {
            self.under_way
                .remove(self.layout.required[rank as usize].slot);
            self.position += 1;
        }
        self.position > before
    }

    fn return_to_last_frame(&mut self) {
        let Some(frame) = self.frames.last() else {
            return;
        };
        for choice in self.taken.drain(frame.taken..).rev() {
            match choice.rank {
                Rank::Required(rank) => {
                    self.required.unlift(rank);
                    self.lifted[rank as usize] = false;
                }
                Rank::Open(rank) => self.open.unlift(rank),
            }
        }
        self.position = frame.position;
        self.under_way = frame.under_way;
        self.open_used = frame.open_used;
    }

    /// Stores the configuration. Returns whether it is new.
    fn visit(&mut self, state: u32) -> Result<bool, UnknownReason> {
        if self.visited.len() == self.visited.capacity() {
            // The table is about to grow. While it grows, both the old and the new table take memory.
            let entry = size_of::<(Key<R>, Visited<O>)>() as u64 + 1;
            let grown = self.memory_bytes() + 2 * entry * self.visited.capacity() as u64;
            self.check_memory(grown)?;
        }
        let key = Key {
            position: self.position,
            state,
            under_way: self.under_way,
        };
        let used = self.open_used;
        match self.visited.entry(key) {
            Entry::Vacant(entry) => {
                entry.insert(Visited {
                    first: used,
                    more: Vec::new(),
                });
            }
            Entry::Occupied(entry) => {
                let Visited { first, more } = entry.into_mut();
                if first.is_subset(&used) || more.iter().any(|other| other.is_subset(&used)) {
                    return Ok(false);
                }
                let before = more.capacity();
                more.retain(|other| !used.is_subset(other));
                if used.is_subset(first) {
                    *first = used;
                } else {
                    more.push(used);
                }
                let grown = more.capacity() - before;
                self.visited_more_bytes += (grown * size_of::<Bits<O>>()) as u64;
            }
        }
        self.configurations += 1;
        Ok(true)
    }

    /// Records the last frame, which has no choices left, as a dead end, unless another configuration got further.
    fn record_dead_end(&mut self) {
        let Some(frame) = self.frames.last() else {
            return;
        };
        if frame.position < self.furthest.max(self.guide.record_dead_ends_from) {
            return;
        }
        let (state, length) = (frame.state, frame.taken);
        let same_state = self.dead_ends.iter().position(|(of, _)| *of == state);
        let replaced = match same_state {
            None if self.dead_ends.len() < MAX_DEAD_ENDS => {
                let order = self.order();
                self.dead_ends.push((state, order));
                return;
            }
            None => (0..self.dead_ends.len()).min_by_key(|&at| self.dead_ends[at].1.len()),
            same => same,
        };
        if let Some(at) = replaced.filter(|&at| self.dead_ends[at].1.len() < length) {
            self.dead_ends[at] = (state, self.order());
        }
    }

    fn order(&self) -> Vec<u32> {
        let call = |choice: &Choice| self.layout.call(choice.rank);
        self.taken.iter().map(call).collect()
    }

    fn check_budget(&mut self) -> Result<(), UnknownReason> {
        let limit = self.budget.steps;
        if self.steps > limit {
            return Err(UnknownReason::Steps { limit });
        }
        // One check per 1,024 configurations is enough for a deadline, and costs almost nothing.
        if self.configurations % 1024 == 1023 {
            if (self.budget.stop)() {
                return Err(UnknownReason::Stopped);
            }
            self.check_memory(self.memory_bytes())?;
        }
        Ok(())
    }

    fn check_memory(&self, needed_bytes: u64) -> Result<(), UnknownReason> {
        let limit_bytes = self.budget.memory_bytes;
        if needed_bytes > limit_bytes {
            return Err(UnknownReason::Memory { limit_bytes });
        }
        Ok(())
    }

    /// The memory of everything that grows during the search: configurations, states and the stack.
    fn memory_bytes(&self) -> u64 {
        let visited = self.visited.capacity() * (size_of::<(Key<R>, Visited<O>)>() + 1);
        let frames = self.frames.capacity() * size_of::<Frame<R, O>>();
        let choices = (self.choices.capacity() + self.taken.capacity()) * size_of::<Choice>();
        (visited + frames + choices) as u64 + self.visited_more_bytes + self.state_bytes
    }
}

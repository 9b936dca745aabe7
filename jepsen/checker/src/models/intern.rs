//! Helpers for all specifications: they intern values, and shorten descriptions.

use std::hash::Hash;

use indexmap::IndexSet;
use rustc_hash::FxBuildHasher;

/// Gives each distinct value a number, counting from 0.
#[derive(Clone, Debug)]
pub struct Interner<T>(IndexSet<T, FxBuildHasher>);

impl<T: Clone + Eq + Hash> Interner<T> {
    pub(super) fn new() -> Self {
        Interner(IndexSet::default())
    }

    pub(super) fn intern(&mut self, value: &T) -> u32 {
        let known = self.0.get_index_of(value);
        known.unwrap_or_else(|| self.0.insert_full(value.clone()).0) as u32
    }

    pub(super) fn value(&self, number: u32) -> &T {
        &self.0[number as usize]
    }
}

/// Shortens a long description to its beginning and end.
pub(super) fn abbreviate(text: &str) -> String {
    const KEPT: usize = 60;
    let length = text.chars().count();
    if length <= 2 * KEPT + 20 {
        return text.to_owned();
    }
    let head: String = text.chars().take(KEPT).collect();
    let tail: String = text.chars().skip(length - KEPT).collect();
    format!("{head} … ({} more) … {tail}", length - 2 * KEPT)
}

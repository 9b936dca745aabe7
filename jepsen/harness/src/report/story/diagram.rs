//! Lays out a story with a row for each actor and a column for each step. Columns are equally wide, because the steps
//! that matter are often a millisecond apart, in a story of several seconds.

use itertools::Itertools;

use super::{Step, Story};

pub(in crate::report) struct Cell<'s> {
    /// The step of this column, if it belongs to the actor of this row.
    pub(in crate::report) step: Option<&'s Step>,
    pub(in crate::report) held_before: bool,
    pub(in crate::report) held_after: bool,
}

impl Story {
    /// Returns each actor with its cells.
    pub(in crate::report) fn rows(&self) -> Vec<(&str, Vec<Cell<'_>>)> {
        let actors = self.steps.iter().map(|step| &*step.actor).unique();
        actors.map(|actor| (actor, self.cells(actor))).collect()
    }

    fn cells(&self, actor: &str) -> Vec<Cell<'_>> {
        let mut cells = Vec::new();
        let mut held_before = false;
        for step in &self.steps {
            let step = Some(step).filter(|step| step.actor == actor);
            let held_after = step.and_then(|step| step.holds).unwrap_or(held_before);
            cells.push(Cell {
                step,
                held_before,
                held_after,
            });
            held_before = held_after;
        }
        cells
    }

    pub(in crate::report) fn has_holds(&self) -> bool {
        self.steps.iter().any(|step| step.holds == Some(true))
    }
}

//! A record of what the clients were told.

use std::collections::{BTreeMap, BTreeSet};

use super::observed_machine::OWN_COMMAND;
use super::world::{Place, World};
use crate::consensus::pending::Applied;
use crate::error::ProposeError;

#[derive(Default)]
pub(super) struct Answers {
    next: u64,
    pub acknowledged: BTreeMap<u64, u64>,
    pub unknown: BTreeSet<u64>,
    pub refused: BTreeSet<u64>,
}

impl Answers {
    pub fn next(&mut self) -> u64 {
        self.next += 1;
        self.next
    }

    pub fn add(&mut self, command: u64, result: &Result<Applied<u64>, ProposeError>) {
        match result {
            Ok(applied) => drop(self.acknowledged.insert(command, applied.index)),
            Err(ProposeError::Unknown) => drop(self.unknown.insert(command)),
            Err(_) => drop(self.refused.insert(command)),
        }
    }

    /// Checks that the applied commands agree with what the clients were told.
    pub fn check(&self, world: &World, reference: &[(Place, u64, u64)]) {
        let wrong = |what: String| world.violation(what);
        let must_rise = world.state().has_rising_stamps;
        if must_rise
            && !reference
                .is_sorted_by(|before, after| before.1 < after.1 || before.0.0 == after.0.0)
        {
            wrong("timestamps do not increase along the log".to_owned());
        }
        let mut indexes = BTreeMap::new();
        for ((index, _), _, command) in reference {
            if *command == OWN_COMMAND {
                continue;
            }
            if let Some(first) = indexes.insert(*command, *index) {
                wrong(format!("command {command} is at {first} and at {index}"));
            }
            let known = self.acknowledged.contains_key(command) || self.unknown.contains(command);
            if !known {
                wrong(format!(
                    "command {command} was applied, but nobody proposed it or it was rejected"
                ));
            }
        }
        for (command, index) in &self.acknowledged {
            if indexes.get(command) != Some(index) {
                wrong(format!(
                    "command {command} was acknowledged at {index}, and is at {:?}",
                    indexes.get(command)
                ));
            }
        }
    }
}

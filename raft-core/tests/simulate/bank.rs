//! The example of docs/library/simulation.md.

use std::collections::HashMap;
use std::io::{self, Read};

use raft_core::simulation::{Random, Simulation};
use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};
use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Bank {
    balances: HashMap<u64, u64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Transfer {
    from: u64,
    to: u64,
    amount: u64,
}

impl Bank {
    /// Account 0 has all the money.
    fn new() -> Self {
        let balances = HashMap::from([(0, 1000)]);
        Self { balances }
    }
}

impl StateMachine for Bank {
    type Command = Transfer;
    /// Whether there was enough money.
    type Response = bool;

    fn apply(&mut self, _: EntryContext, transfer: Transfer) -> Result<bool, MachineError> {
        let from = self.balances.entry(transfer.from).or_default();
        let Some(rest) = from.checked_sub(transfer.amount) else {
            return Ok(false);
        };
        *from = rest;
        *self.balances.entry(transfer.to).or_default() += transfer.amount;
        Ok(true)
    }

    fn freeze(&self) -> SnapshotWriter {
        let bank = self.clone();
        Box::new(move |out| Ok(serde_json::to_writer(out, &bank)?))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        Ok(serde_json::from_reader(snapshot)?)
    }
}

fn random_transfer(random: &mut Random, _bank: &Bank) -> Transfer {
    Transfer {
        from: random.below(5),
        to: random.below(5),
        amount: random.below(300),
    }
}

#[test]
fn bank_keeps_its_money_under_faults() {
    let summary = Simulation::new(Bank::new, random_transfer)
        .invariant(|bank| match bank.balances.values().sum::<u64>() {
            1000 => Ok(()),
            total => Err(format!("the bank has {total}")),
        })
        .run()
        .unwrap();
    println!("{summary}");
}

#[test]
fn view_of_the_whole_bank_works_with_sessions() {
    Simulation::with_sessions(Bank::new, random_transfer)
        .view(|bank| Bank::clone(bank))
        .scenarios([raft_core::simulation::Scenario::Handovers])
        .run()
        .unwrap();
}

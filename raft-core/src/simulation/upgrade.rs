//! Applies the log of a run to an old and a new build of a machine, to find the mistakes of an upgrade.
//!
//! Until the cluster's version rises, either build may get the commands and the snapshots of the other. So a machine
//! that changes its build at any entry must end like one that has had that build from the start.

use std::fmt::Debug;

use super::comparison::{Histories, difference, difference_for_comparison};
use super::machines::{Machines, apply, decode, restore, snapshot};
use super::replay::{compare_responses, is_compared, last_steps};
use super::violation::{Cause, Violation, catch, show};
use crate::machine::{EntryContext, StateMachine};

const COMMAND_ADVICE: &str = "Never change the fields or the order of old commands. Append an enum variant, and \
    give it a higher version in `version_of` and `COMMAND_VERSION`";
const UPGRADE_ADVICE: &str = "The new `restore` must read old snapshots. Old commands must do what they did, and new \
                              state must stay empty until the first new command";
const GOING_BACK_ADVICE: &str =
    "Until the first new command, write snapshots that the old build reads";

/// The log of a run that began with the old build.
pub(super) struct UpgradeLog {
    /// The commands, with stamps in microseconds.
    pub commands: Vec<(EntryContext, Vec<u8>)>,
    /// How many of them were applied before the cluster's version rose.
    pub before_raise: usize,
}

/// The machines of the old build, without their type.
pub(super) trait OldBuild<New>: Send + Sync {
    fn command_version(&self) -> u32;
    /// Checks that both builds read each command that the old build may get.
    fn check_commands(&self, log: &UpgradeLog) -> Result<(), Violation>;
    /// Checks that a node can change its build at any time before the version rises.
    fn check_states(&self, new: &Machines<New>, log: &UpgradeLog) -> Result<(), Violation>;
}

impl<Old, New> OldBuild<New> for Machines<Old>
where
    Old: StateMachine<Command: Debug, Response: Debug + PartialEq>,
    New: StateMachine<Command: Debug, Response: Debug + PartialEq>,
{
    fn command_version(&self) -> u32 {
        Old::COMMAND_VERSION
    }

    fn check_commands(&self, log: &UpgradeLog) -> Result<(), Violation> {
        for (at, (entry, bytes)) in log.commands.iter().enumerate() {
            let mistake = |build, other: String, wrong: Violation| {
                let what = format!("the {build} build cannot read `{other}`");
                explain(wrong, &what, COMMAND_ADVICE).at(*entry)
            };
            let command = decode::<New>(bytes)
                .map_err(|wrong| mistake("new", show_command::<Old>(bytes), wrong))?;
            let version = catch(Cause::MachineFailed, "`version_of`", || {
                New::version_of(&command)
            })?;
            if at < log.before_raise || version <= Old::COMMAND_VERSION {
                decode::<Old>(bytes).map_err(|wrong| mistake("old", show(&command), wrong))?;
            }
        }
        Ok(())
    }

    fn check_states(&self, machines: &Machines<New>, log: &UpgradeLog) -> Result<(), Violation> {
        let (mut old, mut new) = (Pair::new(self)?, Pair::new(machines)?);
        let upgrading = |wrong| {
            let what =
                "a node that is upgraded diverges from one that has always run the new build";
            explain(wrong, what, UPGRADE_ADVICE)
        };
        let going_back = |wrong| {
            let what = "the old build cannot resume from a snapshot of the new build";
            explain(wrong, what, GOING_BACK_ADVICE)
        };
        let change_builds = |old: &mut Pair<Old>, new: &mut Pair<New>| {
            new.take_over(&old.steady).map_err(upgrading)?;
            old.take_over(&new.steady).map_err(going_back)?;
            check_comparison(&old.steady, &new.steady)
        };
        change_builds(&mut old, &mut new)?;
        let commands = &log.commands[..log.before_raise];
        for (at, (entry, command)) in commands.iter().enumerate() {
            let mut step = || {
                let entry = machines.restamp(*entry);
                new.apply(entry, command).map_err(upgrading)?;
                old.apply(entry, command).map_err(going_back)?;
                if is_compared(at, commands.len()) {
                    change_builds(&mut old, &mut new)?;
                }
                Ok(())
            };
            step().map_err(|wrong: Violation| Violation {
                steps: last_steps(at, |at| {
                    let (entry, command) = &commands[at];
                    format!("entry {}: {}", entry.index, show_command::<Old>(command))
                }),
                ..wrong.at(*entry)
            })?;
        }
        Ok(())
    }
}

/// Two machines of one build, which must not differ.
struct Pair<'a, M> {
    machines: &'a Machines<M>,
    /// Applies all commands.
    steady: M,
    /// Comes from a snapshot of the other build.
    changed: M,
}

impl<'a, M: StateMachine<Response: Debug + PartialEq>> Pair<'a, M> {
    fn new(machines: &'a Machines<M>) -> Result<Self, Violation> {
        Ok(Self {
            machines,
            steady: machines.empty()?,
            changed: machines.empty()?,
        })
    }

    fn apply(&mut self, entry: EntryContext, command: &[u8]) -> Result<(), Violation> {
        let expected = apply(&mut self.steady, entry, command)?;
        compare_responses(&apply(&mut self.changed, entry, command)?, &expected)
    }

    fn take_over(&mut self, other_build: &impl StateMachine) -> Result<(), Violation> {
        self.changed = restore(&self.machines.empty()?, &snapshot(other_build)?)?;
        let pair = [&self.changed, &self.steady];
        let found = difference(self.machines, pair, Histories::Different)?;
        found.map_or(Ok(()), |how| Err(Violation::new(Cause::NodesDiffer, how)))
    }
}

/// Real nodes compare their states if they have the same version.
fn check_comparison<Old: StateMachine, New: StateMachine>(
    old: &Old,
    new: &New,
) -> Result<(), Violation> {
    if Old::COMMAND_VERSION == New::COMMAND_VERSION
        && let Some(Some(how)) = difference_for_comparison(old, new)?
    {
        let message =
            format!("both builds have the same version, but {how}. Increase `COMMAND_VERSION`");
        return Err(Violation::new(Cause::Upgrade, message));
    }
    Ok(())
}

fn show_command<M: StateMachine<Command: Debug>>(bytes: &[u8]) -> String {
    decode::<M>(bytes).map_or_else(|wrong| wrong.message, |command| show(&command))
}

fn explain(wrong: Violation, what: &str, advice: &str) -> Violation {
    match wrong.cause {
        Cause::TestFunction => wrong,
        _ => Violation::new(
            Cause::Upgrade,
            format_args!("{what}: {}. {advice}", wrong.message),
        ),
    }
}

//! Two builds of a machine in one cluster: a correct upgrade passes, and each usual mistake is found.

use std::fmt::Debug;
use std::io::{self, Read};
use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft_core::simulation::{Cause, Random, Scenario, Simulation};
use raft_core::{EntryContext, MachineError, SnapshotWriter, StateMachine};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::planted_bugs::expect;
use crate::store::{self, simulation};

#[derive(Clone, Copy, PartialEq)]
enum Quirk {
    None,
    CountsOldCommands,
    ChangesOldCommand,
    CannotReadOldSnapshots,
    AlwaysWritesNewSnapshots,
    ComparesNewField,
}

/// The commands of one build. A command adds to the first sum, or to the second, which only new builds have.
trait Commands: Clone + Debug + Serialize + DeserializeOwned + Send + 'static {
    const VERSION: u32 = 2;
    const SUMS: usize = 2;

    fn random(random: &mut Random) -> Self;
    fn amounts(&self) -> [u64; 2];

    fn version(&self) -> u32 {
        1
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Old {
    Add(u64),
}

impl Commands for Old {
    const VERSION: u32 = 1;
    const SUMS: usize = 1;

    fn random(random: &mut Random) -> Self {
        Self::Add(1 + random.below(9))
    }

    fn amounts(&self) -> [u64; 2] {
        let Self::Add(amount) = self;
        [*amount, 0]
    }
}

/// `TIP` is the version of the new command.
#[derive(Clone, Debug, Serialize, Deserialize)]
enum New<const TIP: u32 = 2> {
    Add(u64),
    Tip(u64),
}

impl<const TIP: u32> Commands for New<TIP> {
    fn random(random: &mut Random) -> Self {
        random.pick(&[Self::Add(3), Self::Add(4), Self::Tip(1)])
    }

    fn amounts(&self) -> [u64; 2] {
        match self {
            Self::Add(amount) => [*amount, 0],
            Self::Tip(amount) => [0, *amount],
        }
    }

    fn version(&self) -> u32 {
        if matches!(self, Self::Tip(_)) { TIP } else { 1 }
    }
}

struct Sums<C> {
    sums: [u64; 2],
    quirk: Quirk,
    commands: PhantomData<fn(C)>,
}

impl<C> Sums<C> {
    fn new(quirk: Quirk) -> Self {
        Self {
            sums: [0; 2],
            quirk,
            commands: PhantomData,
        }
    }

    fn write(&self, has_second: bool) -> SnapshotWriter {
        let sums = self.sums[..1 + usize::from(has_second)].to_vec();
        Box::new(move |out| Ok(serde_json::to_writer(out, &sums)?))
    }
}

impl<C: Commands> StateMachine for Sums<C> {
    type Command = C;
    type Response = u64;
    const COMMAND_VERSION: u32 = C::VERSION;

    fn version_of(command: &C) -> u32 {
        command.version()
    }

    fn apply(&mut self, _: EntryContext, command: C) -> Result<u64, MachineError> {
        let [first, second] = command.amounts();
        self.sums[0] += first + u64::from(self.quirk == Quirk::ChangesOldCommand);
        self.sums[1] += second + u64::from(self.quirk == Quirk::CountsOldCommands);
        Ok(self.sums[0])
    }

    fn freeze(&self) -> SnapshotWriter {
        let is_always_new = [
            Quirk::AlwaysWritesNewSnapshots,
            Quirk::CannotReadOldSnapshots,
        ];
        self.write(self.sums[1] > 0 || is_always_new.contains(&self.quirk))
    }

    fn freeze_for_comparison(&self) -> Option<SnapshotWriter> {
        Some(self.write(C::SUMS == 2 || self.quirk == Quirk::ComparesNewField))
    }

    fn restore(&self, snapshot: &mut dyn Read) -> io::Result<Self> {
        let read: Vec<u64> = serde_json::from_reader(snapshot)?;
        let is_too_old = read.len() == 1 && self.quirk == Quirk::CannotReadOldSnapshots;
        if read.len() > C::SUMS || is_too_old {
            return Err(io::Error::other("unknown format"));
        }
        let mut restored = Self::new(self.quirk);
        restored.sums[..read.len()].copy_from_slice(&read);
        Ok(restored)
    }
}

fn build<C: Commands>(quirk: Quirk) -> Simulation<Sums<C>> {
    Simulation::new(move || Sums::new(quirk), |random, _| C::random(random))
        .scenarios([Scenario::Handovers])
}

fn upgrade_to<C: Commands>(quirk: Quirk) -> Simulation<Sums<C>> {
    build(quirk).upgrade_from(build::<Old>(Quirk::None))
}

#[test]
fn upgrade_from_accepts_a_new_command_and_a_new_field() {
    // Only the old build adds 9, and only the new build adds tips.
    let (nines, tips) = (Arc::new(AtomicU64::new(0)), Arc::new(AtomicU64::new(0)));
    upgrade_to::<New>(Quirk::None)
        .judge(
            (nines.clone(), tips.clone()),
            |(nines, tips), _, command, _| {
                nines.fetch_add(matches!(command, New::Add(9)).into(), Ordering::Relaxed);
                tips.fetch_add(command.amounts()[1], Ordering::Relaxed);
                Ok(())
            },
        )
        .run()
        .unwrap();
    assert!(nines.load(Ordering::Relaxed) > 5, "{nines:?}");
    assert!(tips.load(Ordering::Relaxed) > 5, "{tips:?}");
}

#[test]
fn upgrade_from_finds_a_field_that_is_appended_to_an_old_command() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    enum Appended {
        Add(u64, #[serde(deserialize_with = "zero_if_absent")] u64),
    }
    fn zero_if_absent<'de, D: serde::Deserializer<'de>>(input: D) -> Result<u64, D::Error> {
        Ok(u64::deserialize(input).unwrap_or(0))
    }
    impl Commands for Appended {
        fn random(_: &mut Random) -> Self {
            Self::Add(3, 1)
        }

        fn amounts(&self) -> [u64; 2] {
            let Self::Add(amount, tip) = self;
            [*amount, *tip]
        }
    }
    let text =
        "the old build cannot read `Add(3, 1)`: decoding it failed: its last 1 bytes are ignored";
    expect(upgrade_to::<Appended>(Quirk::None), Cause::Upgrade, text);
}

#[test]
fn upgrade_from_finds_a_variant_that_is_inserted() {
    #[derive(Clone, Debug, Serialize, Deserialize)]
    enum Inserted {
        Nothing,
        Add(u64),
    }
    impl Commands for Inserted {
        fn random(_: &mut Random) -> Self {
            Self::Add(3)
        }

        fn amounts(&self) -> [u64; 2] {
            [u64::from(matches!(self, Self::Add(_))), 0]
        }
    }
    let text = "the new build cannot read `Add(";
    expect(upgrade_to::<Inserted>(Quirk::None), Cause::Upgrade, text);
}

#[test]
fn upgrade_from_finds_a_new_command_with_an_old_version() {
    let text = "the old build cannot read `Tip(1)`";
    expect(upgrade_to::<New<1>>(Quirk::None), Cause::Upgrade, text);
}

#[test]
fn upgrade_from_finds_a_state_that_depends_on_the_time_of_the_upgrade() {
    for quirk in [Quirk::CountsOldCommands, Quirk::ChangesOldCommand] {
        let text = "diverges from one that has always run the new build: the results of";
        let failure = expect(upgrade_to::<New>(quirk), Cause::Upgrade, text);
        assert!(failure.last_steps[0].contains("Add("));
    }
}

#[test]
fn upgrade_from_finds_snapshots_that_the_other_build_cannot_read() {
    for (quirk, text) in [
        (
            Quirk::CannotReadOldSnapshots,
            "always run the new build: `restore` failed",
        ),
        (
            Quirk::AlwaysWritesNewSnapshots,
            "snapshot of the new build: `restore` failed",
        ),
    ] {
        expect(upgrade_to::<New>(quirk), Cause::Upgrade, text);
    }
}

#[test]
fn upgrade_from_finds_a_new_state_with_an_old_version() {
    let simulation = upgrade_to::<Old>(Quirk::ComparesNewField);
    expect(simulation, Cause::Upgrade, "Increase `COMMAND_VERSION`");
}

#[test]
fn upgrade_from_warns_if_nothing_shows_the_state() {
    let store = || simulation(store::Quirk::None).scenarios([Scenario::Handovers]);
    let lacks_view = |new: Simulation<_>| new.upgrade_from(store()).run().unwrap().lacks_view;
    assert!(lacks_view(store()));
    assert!(!lacks_view(store().view(|store| store.state.clone())));
}

//! Upgrades the store of the example `kv` to that of `kv-2`.

#[path = "../../examples/kv/store.rs"]
mod v1;
#[path = "../../examples/kv/store_2.rs"]
mod v2;

use raft_core::simulation::{Random, Scenario, Simulation};

/// The commands that both versions have.
macro_rules! old_command {
    ($version:ident, $random:ident) => {{
        let key = $random.below(5).to_string();
        let item = $version::Item {
            value: $random.below(3).to_string(),
            expires_unix_ms: $random.pick(&[None, Some(1), Some(2)]),
        };
        let (old, text) = (Some(item.value.clone()), "1".to_owned());
        let now_unix_ms = $random.below(3);
        match $random.below(6) {
            0 => $version::Command::Delete { key },
            1 => $version::Command::CompareAndSet { key, old, item },
            2 => $version::Command::Append { key, text },
            3 => $version::Command::Expire { now_unix_ms },
            _ => $version::Command::Put { key, item },
        }
    }};
}

fn command_of_v1(random: &mut Random, _: &v1::Store) -> v1::Command {
    old_command!(v1, random)
}

fn command_of_v2(random: &mut Random, _: &v2::Store) -> v2::Command {
    if random.chance(0.8) {
        return old_command!(v2, random);
    }
    let (counter, amount) = (random.below(2).to_string(), random.below(9));
    v2::Command::Add { counter, amount }
}

#[test]
fn kv_can_be_upgraded() {
    let old = Simulation::with_sessions(v1::Store::default, command_of_v1)
        .view(|store| v1::Store::clone(store));
    Simulation::with_sessions(v2::Store::default, command_of_v2)
        .view(|store| v2::Store::clone(store))
        .upgrade_from(old)
        .scenarios([Scenario::TroubledFollowers])
        .run()
        .unwrap();
}

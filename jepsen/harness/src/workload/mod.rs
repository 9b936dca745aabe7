//! What clients do. A workload is a short sequence of requests, which every client repeats until the run ends.
//!
//! Each of these layers uses only those below it:
//!
//! 1. The workloads, which [`step`] calls. Each is a function of a client. [`trials`] use several.
//! 2. [`Client`] sends requests, records them and makes random choices.
//! 3. [`Shared`] has what all clients of a run know together, such as the history and the protected [`Resources`].
//! 4. Its parts remember and decide, but send nothing: `access_tokens`, `fault_coverage`, `long_hold_table`,
//!    `newest_tokens`, `open_leases`, `renewals`, `slots` and `solo_gate`.

mod abandoned;
mod access_tokens;
mod catalog;
mod client;
mod data;
mod events;
mod fault_coverage;
mod fence;
mod grant;
mod late_holders;
mod locks;
mod long_hold_table;
mod long_holds;
mod newest_tokens;
mod once;
mod one_of;
pub(crate) mod open_leases;
mod renewals;
mod resources;
mod shared;
mod slots;
mod solo;
mod solo_gate;
pub(crate) mod trials;
mod waiters;

use jepsen_checker::lock_operation::Mode;

pub(crate) use abandoned::probe_only;
pub(crate) use access_tokens::{AccessToken, TEAMS};
pub(crate) use catalog::{DataCheck, MIXED, Workload, by_name};
pub(crate) use client::Client;
pub(crate) use fault_coverage::{Part, Uncovered};
pub(crate) use long_hold_table::LongHoldsOutcome;
pub(crate) use shared::{Resources, Shared};
pub(crate) use waiters::LONG_TTL_MS;

/// Runs the client's workload once.
pub(crate) async fn step(client: &mut Client) {
    let workload = client.workload;
    if workload.data_check().is_none() {
        client.choose_ttl();
        solo::do_solo_if_wanted(client).await;
        abandoned::come_back(client).await;
        abandoned::probe_locks(client).await;
    }
    match workload {
        Workload::Lock => locks::use_lock(client, workload, Mode::Exclusive).await,
        Workload::LongHolds => long_holds::long_holds(client).await,
        Workload::LateHolders => late_holders::late_holders(client).await,
        Workload::FencedCounter => resources::fenced_counter(client).await,
        Workload::ReadWrite => locks::read_write(client).await,
        Workload::LeaseChurn => locks::lease_churn(client).await,
        Workload::Semaphore => locks::semaphore(client).await,
        Workload::Election => locks::election(client).await,
        Workload::SeveralLocks => resources::several_locks(client).await,
        Workload::OneOf => one_of::use_pool(client).await,
        Workload::Once => once::run_jobs(client).await,
        Workload::BlindRetries => locks::blind_retries(client).await,
        Workload::Events => events::events(client).await,
        Workload::Failover => waiters::failover(client).await,
        Workload::LongWaits => waiters::long_waits(client).await,
        Workload::FenceChecks => fence::fence_checks(client).await,
        _ => data::use_data(client, workload).await,
    }
    abandoned::crash_if_blocking(client).await;
}

/// Gives back the locks that the client keeps between steps, and checks that its process has nothing more to say.
pub(crate) async fn finish(client: &mut Client) {
    long_holds::release_all(client).await;
    client.connection.end().await;
}

//! Gives one lock the last grant before a restart, and the first grant after it. Fencing tokens must rise only for each
//! lock. So nothing else shows that a system with one counter gives its last fencing token once more.

use std::time::{Duration, Instant};

use super::abandoned;
use super::client::{Acquired, Client};
use super::grant::TTL_MS;

/// The other clients wait no longer than this.
const SOLO_LIMIT: Duration = Duration::from_secs(30);
/// With more unknown outcomes, the lock's history would be hard to search.
const MAX_UNKNOWN_OUTCOMES: u64 = 6;

/// If the nemesis wants a solo, acquires and releases one lock until it was granted after the fault.
pub(super) async fn do_solo_if_wanted(client: &mut Client) {
    let shared = client.shared.clone();
    if !shared.solo.try_begin(client.number) {
        return;
    }
    let lock = shared.new_lock(client.workload.into_str());
    // A system may refuse any other.
    client.ttl_ms = TTL_MS;
    let (began, mut unknown) = (Instant::now(), 0);
    while began.elapsed() < SOLO_LIMIT
        && unknown < MAX_UNKNOWN_OUTCOMES
        && !shared.is_healed()
        && !client.should_stop()
    {
        let is_after_fault = shared.solo.is_after_fault();
        match client.try_lock(&lock).await {
            Acquired::Granted(_) if is_after_fault => return shared.solo.end(),
            Acquired::Granted(_) => shared.solo.note_grant(),
            Acquired::Pending => {
                // An adapter may answer so for as long as its node is down.
                client.pause(unknown * 500, unknown * 1_000).await;
                unknown += 1;
            }
            Acquired::Held | Acquired::Failed | Acquired::Done => client.switch_node(),
        }
        client.pause(50, 100).await;
    }
    shared.solo.end();
    abandoned::remember(client, lock, None);
}

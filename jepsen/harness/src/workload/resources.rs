//! Workloads on resources that are protected by locks.

use super::Workload;
use super::client::Client;
use super::grant::Grant;
use super::slots::LOCKS_OF_RESOURCES;
use crate::system::{Feature, Lease, LockRequest};

/// Reads and writes two counters under a lock: one that checks the fencing token, and one that does not.
pub(super) async fn fenced_counter(client: &mut Client) {
    let lock = client.choose_lock(Workload::FencedCounter, LOCKS_OF_RESOURCES);
    let lease = Lease::random(&mut client.rng);
    let request = [LockRequest::exclusive(&lock)];
    let Some(grant) = client.acquire(&request, &lease, 3_000, None).await else {
        return;
    };
    client.shared.set_using_resource(client.number, true);
    let token = grant.locks[0].1;
    let guarded = match token {
        Some(_) => client.read_resource(&lock, token).await.ok(),
        None => None,
    };
    let control = format!("{lock}:unguarded");
    let unguarded = client.read_resource(&control, None).await;
    client.pause(5, 50).await;
    // The history tells whether the resources accepted the fencing token.
    if let Some(saw) = guarded {
        let _ = client.write_resource(&lock, token, saw).await;
    }
    if let Ok(saw) = unguarded {
        let _ = client.write_resource(&control, None, saw).await;
    }
    client.shared.set_using_resource(client.number, false);
    client.release(&grant).await;
}

/// Reads and writes two resources that one request locks.
pub(super) async fn several_locks(client: &mut Client) {
    let shared = client.shared.clone();
    let locks = shared.choose_two_locks(Workload::SeveralLocks, &mut client.rng);
    let request = locks.map(|lock| LockRequest::exclusive(&lock));
    let lease = Lease::random(&mut client.rng);
    let Some(grant) = client.acquire(&request, &lease, 3_000, None).await else {
        return;
    };
    use_resources(client, &grant).await;
    if client.has(Feature::Renew) && client.chance(0.2) {
        client.renew(&grant).await;
    }
    client.release(&grant).await;
}

/// Reads all resources of a grant before it writes any.
pub(super) async fn use_resources(client: &mut Client, grant: &Grant) {
    let mut contents = Vec::new();
    for (resource, token) in &grant.locks {
        let Ok(content) = client.read_resource(resource, *token).await else {
            return;
        };
        contents.push(content);
    }
    client.pause(5, 50).await;
    for ((resource, token), content) in grant.locks.iter().zip(contents) {
        let written = client.write_resource(resource, *token, content).await;
        if written.is_err() {
            return;
        }
    }
}

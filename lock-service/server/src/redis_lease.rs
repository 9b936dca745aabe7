//! Makes the ids of leases for clients of Redis. These leases have no secret, and metrics count them separately.

use lock_model::LeaseId;

/// The ids of Redis leases begin with these bytes. The ids of other leases are hashes of secrets.
const ID_PREFIX: &[u8] = b"redis";

pub fn new_redis_lease() -> LeaseId {
    let mut id: [u8; 16] = rand::random();
    id[..ID_PREFIX.len()].copy_from_slice(ID_PREFIX);
    LeaseId(id)
}

pub fn is_redis_lease(lease: LeaseId) -> bool {
    lease.0.starts_with(ID_PREFIX)
}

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

/// A number that is sorted like the ids of Redis leases: the 6 bytes after the prefix. JavaScript holds it exactly.
pub fn number_of_lease(lease: LeaseId) -> u64 {
    let mut number = [0; 8];
    number[2..].copy_from_slice(&lease.0[ID_PREFIX.len()..][..6]);
    u64::from_be_bytes(number)
}

/// The id just before all ids that have this [number](number_of_lease). Only the low 6 bytes of `number` count.
pub fn lease_before_number(number: u64) -> LeaseId {
    let mut first = [0; 16];
    first[..ID_PREFIX.len()].copy_from_slice(ID_PREFIX);
    first[ID_PREFIX.len()..][..6].copy_from_slice(&number.to_be_bytes()[2..]);
    LeaseId((u128::from_be_bytes(first) - 1).to_be_bytes())
}

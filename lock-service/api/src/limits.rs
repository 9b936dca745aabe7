//! Fixed limits and defaults that server and client must agree on. Limits that an operator can change are
//! settings in the replicated state.

/// Default port of the HTTP API. `palisaded dev` uses this port and the ports after it.
pub const DEFAULT_HTTP_PORT: u16 = 7101;
/// Default port for traffic between nodes.
pub const DEFAULT_PEER_PORT: u16 = 7201;
/// Default port for clients that speak the Redis protocol.
pub const DEFAULT_REDIS_PORT: u16 = 7301;
/// Default TTL of a lease, in milliseconds.
pub const DEFAULT_TTL_MS: u64 = 15_000;
/// TTL and remaining time of a lease that never expires, in milliseconds. This is the largest integer that every JSON
/// parser reads exactly.
pub const NEVER_MS: u64 = (1 << 53) - 1;
/// Timeout of a request without the [`TIMEOUT_HEADER`](crate::TIMEOUT_HEADER), in milliseconds. The request's `wait_ms`
/// is added to this timeout.
pub const DEFAULT_REQUEST_TIMEOUT_MS: u64 = 5_000;
/// Longest timeout that a request can ask for in the [`TIMEOUT_HEADER`](crate::TIMEOUT_HEADER), in milliseconds.
pub const MAX_REQUEST_TIMEOUT_MS: u64 = 60_000;
/// Longest time that one HTTP request waits in a queue before the response is `still_waiting`, in milliseconds.
/// Proxies commonly abort requests after 60 s.
pub const MAX_HTTP_WAIT_MS: u64 = 55_000;
/// Largest request body, in bytes. A larger body is rejected with `too_large`.
pub const MAX_BODY_BYTES: usize = 64 * 1024;
/// Largest number of locks, leases, fencing tokens or fence checks in one request. The setting `locks_per_lease_max` (1,000
/// by default) limits locks too, except in `one_of`.
pub const MAX_BATCH: usize = 1_024;
/// Largest (and default) number of entries in one page of a listing.
pub const MAX_PAGE_SIZE: u64 = 1_000;
/// How long the cluster remembers an ended lease by default, in milliseconds of cluster time. A client can repeat a
/// request during the first half of this time. Later, the cluster may have forgotten the lease, and would then execute
/// the repeat as a new request.
pub const TOMBSTONE_WINDOW_MS: u64 = 30_000;
/// How far the scheduled time of a run may be ahead of a majority of the nodes' clocks, in milliseconds.
pub const MAX_RUN_LEAD_MS: u64 = 15 * 60_000;

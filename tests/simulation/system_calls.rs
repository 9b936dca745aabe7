//! Gives all code in the simulation's thread the testbed's time, and seeded randomness.
//!
//! This test program defines two functions of the C library itself. So the replacements reach all code: `Instant::now`,
//! `rand`, the order of hash maps, and the choices of `tokio::select!`. Other threads get the kernel's answers.

#![expect(
    unsafe_code,
    reason = "only a function with the C library's name replaces that function"
)]

use std::cell::Cell;
use std::ffi::{c_int, c_uint, c_void};
use std::time::Duration;

use raft_core::testbed::{clock, random};
use sha2::{Digest, Sha256};

/// What all clocks show when a simulation begins: a day in 2027.
const FIRST_MOMENT: Duration = Duration::from_secs(1_800_000_000);

// These values have no destructors, so they can be read while a thread ends.
thread_local! {
    static DATE_SET_BACK: Cell<Duration> = const { Cell::new(Duration::ZERO) };
    /// The seed, and how many blocks of random bytes were made from it.
    static RANDOM: Cell<Option<(u64, u64)>> = const { Cell::new(None) };
}

/// Stops the clocks of this thread, and seeds its randomness. The thread must not have used randomness yet.
pub fn take_over_thread(seed: u64) {
    random::set_seed(seed);
    RANDOM.set(Some((seed, 0)));
}

/// Sets the wall clocks of all machines back.
pub fn set_date_back(by: Duration) {
    DATE_SET_BACK.set(DATE_SET_BACK.get() + by);
}

/// # Safety
/// As for the function of the C library: `time` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let first_moment = match clock {
        libc::CLOCK_REALTIME => FIRST_MOMENT - DATE_SET_BACK.get(),
        _ => FIRST_MOMENT,
    };
    let Some(now) = RANDOM.get().map(|_| first_moment + clock::now()) else {
        // SAFETY: the kernel writes one `timespec`, which the caller permits.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as c_int;
    };
    let now = libc::timespec {
        tv_sec: now.as_secs() as libc::time_t,
        tv_nsec: now.subsec_nanos().into(),
    };
    // SAFETY: the caller permits this.
    unsafe { time.write(now) };
    0
}

/// # Safety
/// As for the function of the C library: `length` bytes at `buffer` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut c_void, length: usize, flags: c_uint) -> isize {
    let Some((seed, count)) = RANDOM.get().filter(|_| length > 0) else {
        // SAFETY: the kernel writes at most `length` bytes, which the caller permits.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
    };
    RANDOM.set(Some((seed, count + 1)));
    let block = Sha256::digest([seed.to_be_bytes(), count.to_be_bytes()].concat());
    // Like the kernel, this may return fewer bytes than the caller wants.
    let length = length.min(block.len());
    // SAFETY: `block` has at least `length` bytes, and the caller permits the write.
    unsafe { buffer.cast::<u8>().copy_from(block.as_ptr(), length) };
    length as isize
}

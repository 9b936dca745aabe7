//! `palisaded`: see [`lock_service::command_line`].
#![forbid(unsafe_code)]

use std::process::ExitCode;

/// With the system's allocator, freeing a large lock table delays the next applied entry by up to 36 ms.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    lock_service::command_line::main()
}

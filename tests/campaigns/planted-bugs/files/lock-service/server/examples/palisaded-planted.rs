//! `palisaded` with bugs that can be planted. As an example, it is built with the same dependencies as the tests.

use std::process::ExitCode;

fn main() -> ExitCode {
    lock_service::command_line::main()
}

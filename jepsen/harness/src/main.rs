//! `palisade-jepsen` runs real clusters, injects faults, records what clients see, and checks that history.
//!
//! The layers, from the top. Each layer uses the layers below it:
//!
//! ```text
//! run, self_test, check, report, list, new_adapter    the subcommands
//! clients                                tests client libraries through programs that use them
//! analysis                               turns a recorded run into a verdict
//! nemesis                                injects faults
//! workload                               what clients do
//! cluster                                processes of nodes, and the network between them
//! system                                 Palisade, adapters for other systems, and client processes
//! history, run_directory, children       what a run records and leaves; child processes
//! ```
//!
//! The harness starts built programs and never links what it tests. Linearizability and most other properties are
//! checked by the crate `jepsen-checker`.

mod analysis;
mod arguments;
mod check;
mod children;
mod clients;
mod cluster;
mod command;
mod environment;
mod gap;
mod history;
mod list;
mod machine;
mod nemesis;
mod new_adapter;
mod poll;
mod report;
mod run;
mod run_directory;
mod self_test;
mod system;
mod workload;

use std::process::ExitCode;

use clap::Parser;

use crate::arguments::{Arguments, Command};
use crate::command::{block_on, error_text, message};

fn main() -> ExitCode {
    let arguments = match Arguments::try_parse() {
        Ok(arguments) => arguments,
        Err(error) => {
            // If this fails, there is nowhere else to print.
            let _ = error.print();
            return ExitCode::from(if error.use_stderr() {
                command::FAILED
            } else {
                command::VALID
            });
        }
    };
    let status = match arguments.command {
        Command::Run(arguments) => block_on(run::run(&arguments)),
        Command::New(arguments) => new_adapter::run(&arguments),
        Command::SelfTest(arguments) => block_on(self_test::run(&arguments)),
        Command::Check(arguments) => Ok(check::run(&arguments)),
        Command::Report(arguments) => report::run(&arguments),
        Command::List => block_on(list::list()),
        Command::Clients(arguments) => block_on(clients::run(&arguments)),
        Command::Client => block_on(async {
            system::client_process::serve().await?;
            Ok(command::VALID)
        }),
    };
    let status = status.inspect_err(|error| message(&error_text(error)));
    ExitCode::from(status.unwrap_or(command::FAILED))
}

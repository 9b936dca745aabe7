//! Measures real clusters. Benchmarks, not tests: they assert nothing about time.

#![forbid(unsafe_code)]
#![allow(clippy::print_stdout, reason = "the figures are its output")]

mod comparison;
mod distant;
mod load;
mod one_of;

use std::process::ExitCode;

use clap::Parser;

/// Measures a cluster of Palisade
#[derive(Parser)]
enum Benchmark {
    Comparison(comparison::Arguments),
    Distant(distant::Arguments),
    OneOf(one_of::Arguments),
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> ExitCode {
    let measured = match Benchmark::parse() {
        Benchmark::Comparison(arguments) => {
            comparison::run(arguments).await;
            Ok(())
        }
        Benchmark::Distant(arguments) => distant::run(&arguments).await,
        Benchmark::OneOf(arguments) => {
            one_of::run(arguments).await;
            Ok(())
        }
    };
    if let Err(error) = measured {
        eprintln!("{error}");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

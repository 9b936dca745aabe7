//! The client against scripted and simulated servers. One module for each subject, in one binary, which links once.

#![cfg(test)]

mod certificates;
mod deadlines;
mod fake_server;
mod holding;
mod outages;
mod retries;
mod simulation;

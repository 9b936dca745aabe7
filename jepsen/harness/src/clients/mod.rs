//! `palisade-jepsen clients`: tests client libraries of any language. Programs that use the libraries compete for the
//! locks of a real cluster under faults. Each program reports which lock it believes it holds.
//!
//! `program` starts one such program and talks to it. `competition` tells all programs what to do, and records what they
//! answer. Meanwhile, `faults` breaks the cluster and its links, and `tokens` replaces access tokens. This module starts
//! everything, and judges the history while it grows. After the competition, `answers` tests each program alone, behind
//! a `relay`.

mod answers;
mod competition;
mod faults;
mod program;
mod relay;
mod tokens;

use std::collections::BTreeMap;
use std::time::Duration;

use ::faults::{Rule, Rules, find_faketime};
use anyhow::{Context, anyhow};
use derive_more::From;
use futures::future::try_join_all;
use itertools::{Itertools, izip};
use jepsen_checker::explain::operation_words;
use jepsen_checker::lock_checks::{
    GrantHistory, TokenScope, confirmed_overlap, fencing, guarded_resource,
};
use jepsen_checker::{Finding, History, Operation, Value};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use strum::VariantArray;
use tokio::time::{Instant, sleep};

use self::answers::judge_answers;
use self::competition::Competition;
use self::faults::{Fault, Injector, rules_between};
use self::program::{ClientProgram, Nature};
use self::tokens::Tokens;
use crate::arguments::ClientsArguments;
use crate::cluster::Cluster;
use crate::command::{self, error_text, message, random_seed};
use crate::history::Recorder;
use crate::poll::retry;
use crate::run_directory::RunDirectory;
use crate::system::palisade::{self, Palisade};

const NODES: usize = 3;
const JUDGE_INTERVAL: Duration = Duration::from_millis(500);
/// How long leases may live after the programs have ended.
const LEASES_END_WITHIN: Duration = Duration::from_secs(5);

#[derive(From)]
enum Ended {
    /// A client broke a promise.
    Violation(String),
    /// The harness or the cluster failed.
    #[from]
    Failed(anyhow::Error),
}

type Result<T = ()> = std::result::Result<T, Ended>;

pub(crate) async fn run(arguments: &ClientsArguments) -> anyhow::Result<u8> {
    let seed = arguments.seed.unwrap_or_else(random_seed);
    message(&format!("--seed {seed}"));
    let directory = RunDirectory::create_out(arguments.out.as_deref(), &format!("clients-{seed}"))?;
    match judge(arguments, seed, &directory).await {
        Ok((happened, missing)) if missing.is_empty() => {
            message(&format!("valid: {happened}"));
            Ok(command::VALID)
        }
        Ok((happened, missing)) => {
            let missing = missing.join(", ");
            message(&format!("unknown: {happened}; missing: {missing}"));
            Ok(command::UNKNOWN)
        }
        Err(Ended::Violation(why)) => {
            let root = directory.root().display();
            message(&format!(
                "invalid: {why}\nAll operations and logs are in {root}"
            ));
            Ok(command::INVALID)
        }
        Err(Ended::Failed(why)) => Err(why),
    }
}

/// Runs the test. Returns a summary of what happened, and a list of the planned things that did not happen.
async fn judge(
    arguments: &ClientsArguments,
    seed: u64,
    directory: &RunDirectory,
) -> Result<(String, Vec<String>)> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut system = palisade::find(arguments.binary.clone())?;
    let mut tokens = Tokens::new(&mut system, directory)?;
    let clients = arguments.programs.len();
    let mut cluster = Cluster::new(system.into(), directory, NODES, 0, clients, seed)?;
    let has_faketime = find_faketime()
        .inspect_err(|why| message(&error_text(why)))
        .is_ok();
    cluster.set_up_preload(false, has_faketime)?;
    // The nodes' clocks are all faster than those of the programs, or all slower. Leases tolerate that two clocks differ
    // by 1%.
    let direction = if rng.random_bool(0.5) { 1.0 } else { -1.0 };
    for node in &mut cluster.nodes {
        let rate = 1.0 + direction * rng.random_range(0.0..0.009);
        node.preload.clock_rate = has_faketime.then_some(rate);
    }
    let (redis_ports, redis_links) = cluster
        .network
        .add_client_ports(clients)
        .context("the Redis ports cannot be set up")?;
    for (node, address) in cluster.nodes.iter_mut().zip(redis_ports) {
        node.more_arguments = vec!["--listen-redis".to_owned(), address.to_string()];
    }
    cluster.start_all().await?;
    let mut programs = Vec::new();
    for (number, command) in arguments.programs.iter().enumerate() {
        let name = format!("p{}", number + 1);
        programs.push(ClientProgram::start(name, command, directory)?);
    }
    let opened = izip!(&mut programs, &cluster.client_addresses, &redis_links).map(
        |(program, nodes, redis)| {
            let nodes = nodes.iter().map(|node| format!("http://{node}")).join(",");
            let redis = redis.iter().map(|node| format!("redis://{node}")).join(",");
            program.open(json!({"endpoints": nodes, "redis": redis, "token_file": tokens.file}))
        },
    );
    try_join_all(opened).await?;
    let natures: Vec<Nature> = programs.iter().map(|program| program.nature).collect();
    for (program, command) in programs.iter().zip(&arguments.programs) {
        message(&format!("{}: {command}", program.name));
    }
    let history = directory.path("history.jsonl");
    let history = std::fs::File::create(history).context("the history cannot be written")?;
    let recorder = Recorder::new(history);
    let competition = Competition::new(programs, recorder.clone());

    let mut injector = Injector {
        competition: &competition,
        cluster: &mut cluster,
        tokens: &mut tokens,
        rng: StdRng::seed_from_u64(rng.random()),
    };
    let compete = competition.programs.iter().map(|program| {
        let rng = StdRng::seed_from_u64(rng.random());
        competition.compete(program, rng)
    });
    let compete = try_join_all(compete);
    let faults = async {
        let counts = injector.run(arguments.time).await;
        competition.is_over.set(true);
        counts
    };
    let counts = tokio::select! {
        biased;
        ended = judge_regularly(&recorder) => return Err(ended),
        done = futures::future::try_join(compete, faults) => done?.1,
    };
    competition
        .end_programs(|hold_back| {
            let all: Vec<usize> = (0..clients).collect();
            cluster.network.set(&if hold_back {
                rules_between(&all, NODES, Rule::Blackhole, Rule::Pass)
            } else {
                Rules::new()
            });
        })
        .await?;
    judge_history(&recorder)?;
    let check = async || check_leases_ended(&tokens.palisade, &cluster).await;
    let deadline = Instant::now() + LEASES_END_WITHIN;
    retry(deadline, Duration::from_millis(100), check).await?;
    let trials = arguments
        .programs
        .iter()
        .enumerate()
        .filter(|(number, _)| !natures[*number].uses_redis)
        .unique_by(|(_, command)| *command)
        .map(|(number, command)| {
            let name = format!("p{}-alone", number + 1);
            judge_answers(name, command, &cluster, &tokens, directory)
        });
    try_join_all(trials).await?;
    if let Some(problem) = cluster.describe_unexpected_exits().into_iter().next() {
        return Err(Ended::Failed(anyhow!(problem)));
    }
    cluster.kill_all();
    Ok(summarize(&recorder.history()?, clients, &counts))
}

/// Returns as soon as the history shows a violation.
async fn judge_regularly(recorder: &Recorder) -> Ended {
    loop {
        sleep(JUDGE_INTERVAL).await;
        if let Err(ended) = judge_history(recorder) {
            return ended;
        }
    }
}

fn judge_history(recorder: &Recorder) -> Result {
    let history = recorder.history()?;
    let mut record = GrantHistory::read(&history).map_err(anyhow::Error::from)?;
    let overlap = confirmed_overlap(&record);
    // Clients of Redis get no fencing tokens. `Competition` demands them of all other programs.
    record.grants.retain(|grant| grant.token.is_some());
    let reports = [
        overlap,
        fencing(&record, TokenScope::Cluster),
        guarded_resource(&history).map_err(anyhow::Error::from)?,
    ];
    for report in reports {
        if let Some(finding) = report.findings.first() {
            let evidence = evidence(&history, finding);
            let why = format!("{}: {}{evidence}", report.name, finding.words);
            return Err(Ended::Violation(why));
        }
    }
    Ok(())
}

/// Lists the operations of a finding with their times.
fn evidence(history: &History, finding: &Finding) -> String {
    let seconds = |event| history.time_ns(event).unwrap_or(0) as f64 / 1e9;
    let line = |operation: &Operation| {
        let asked = seconds(operation.invocation);
        let answered = operation.completion.map_or(asked, seconds);
        let words = operation_words(history, operation.id);
        let process = operation.client;
        format!("\n    {asked:.3} s to {answered:.3} s: process {process}, {words}")
    };
    finding
        .operations
        .iter()
        .map(|id| line(history.operation(*id)))
        .collect()
}

async fn check_leases_ended(palisade: &Palisade, cluster: &Cluster) -> Result {
    let leases = palisade.leases(&cluster.nodes[0].spec).await;
    let leases = leases.context("the leases cannot be read")?;
    if leases.is_empty() {
        return Ok(());
    }
    Err(Ended::Violation(format!(
        "all programs have exited, and {} s later their leases still live:\n    {}",
        LEASES_END_WITHIN.as_secs(),
        leases.iter().join("\n    ")
    )))
}

fn summarize(
    history: &History,
    clients: usize,
    counts: &BTreeMap<Fault, usize>,
) -> (String, Vec<String>) {
    let mut missing: Vec<String> = Vec::new();
    let mut text = Vec::new();
    for client in 1..=clients {
        let name = format!("p{client}");
        let is_own = |operation: &&Operation| {
            let owner = operation.input.field("owner");
            owner.and_then(Value::as_str) == Some(&*name)
                && &*operation.function == "acquire"
                && operation.answer().is_some()
        };
        let taken = history.operations().iter().filter(is_own).count();
        text.push(format!("{name} took {taken} locks"));
        if taken == 0 {
            missing.push(format!("a lock of {name}"));
        }
    }
    for fault in Fault::VARIANTS {
        match counts.get(fault) {
            Some(count) => text.push(format!("{count} × {fault}")),
            None => missing.push(fault.to_string()),
        }
    }
    (text.join(", "), missing)
}

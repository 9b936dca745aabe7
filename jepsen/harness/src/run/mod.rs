//! `palisade-jepsen run`: tests a system under faults, and says whether it kept its promises.
//!
//! A [`Plan`] follows from the arguments and from what the system supports. `drive` starts a cluster, the clients and the
//! nemesis, and records what happens. `remote` does so for a cluster that already runs. Then [`analyze`] decides, and
//! [`report`] writes the page. Everything is written to a [`RunDirectory`], and `limits` bounds how long it all takes.

mod chosen_faults;
mod chosen_trials;
mod clients;
mod clock_jump;
mod drive;
mod interrupt;
mod limits;
mod remote;

use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail};
use itertools::Itertools;
use jepsen_checker::format::{write_edn, write_json_lines};
use jepsen_checker::transactions::Isolation;
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use serde_json::json;
use tokio::time::Instant;

use crate::analysis::{Reach, Recorded, RunRecord, Scope, analyze, check_names};
use crate::arguments::RunArguments;
use crate::cluster::Cluster;
use crate::command::{duration_argument, message, quote_for_shell, random_seed};
use crate::environment;
use crate::machine::allow_open_files;
use crate::nemesis::{self, Fault, Library};
use crate::report;
use crate::run_directory::{
    CHECKED, CLUSTER, EVENTS, FaultRecord, HISTORY_EDN, RESULTS, RUN, Results, RunDescription,
    RunDirectory, RunVerdict, VIOLATION,
};
use crate::system::palisade::applied_log;
use crate::system::remote::Remote;
use crate::system::{self, Feature, LockEvent, System};
use crate::workload::trials::{Agenda, Trial, fault_name};
use crate::workload::{self, LongHoldsOutcome, Shared, Workload};
use chosen_faults::choose_faults;
use chosen_trials::choose_trials;
use limits::{Limits, Phase, RECOVERY};

pub(crate) async fn run(arguments: &RunArguments) -> Result<u8> {
    if let Some(file) = &arguments.junit {
        report::check_junit(file)?;
    }
    let checks = check_names();
    if let Some(name) = arguments
        .accept
        .iter()
        .find(|it| !checks.contains(&it.as_str()))
    {
        bail!(
            "--accept: {name:?} is not one of these checks: {}",
            checks.join(", ")
        );
    }
    let limits = Limits::new(arguments)?;
    let watchdog = limits.start_watchdog();
    let planning = Plan::new(arguments, limits);
    let plan = limit_start(&limits, "asking the system what it offers", planning).await?;
    // A search extends the limits.
    drop(watchdog);
    let _watchdog = plan.limits.start_watchdog();
    let (began, began_unix_ms) = (Instant::now(), unix_ms());
    let results = run_and_check(arguments, &plan).await;
    if let Some(warning) = clock_jump::describe(began_unix_ms, unix_ms(), began.elapsed()) {
        message(&warning);
    }
    if let Some(file) = &arguments.junit {
        let run = format!("{} on {}", plan.workload, plan.system.name);
        report::write_junit(file, &run, &plan.command(arguments), &results)?;
    }
    Ok(results?.verdict as u8)
}

/// Fails if the time for the start of the run is over before `work` is done.
async fn limit_start<T>(
    limits: &Limits,
    what: &str,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    let mut before_search = *limits;
    before_search.search = Duration::ZERO;
    let deadline = before_search.deadline(Phase::Start, limits.began);
    let done = tokio::time::timeout_at(deadline, work).await;
    done.unwrap_or_else(|_| {
        let seconds = limits.began.elapsed().as_secs();
        let advice = limits.within.map_or("", |_| "; use a longer --within");
        Err(anyhow!(
            "the run has not started after {seconds} s, because {what} takes too long{advice}"
        ))
    })
}

const DEFAULT_REPEAT: Duration = Duration::from_secs(30);
const DEFAULT_NODES: usize = 3;
/// So many clients of a workload are enough to cause conflicts.
const CLIENTS_OF_WORKLOAD: usize = 3;
/// Trials mostly wait, so about seven run concurrently.
const CLIENTS_OF_SEARCH: usize = 24;
/// Without `--clients`, a search adds up to so many while the machine has room.
const SPARE_CLIENTS: usize = 96;
/// Enough for the pipes, ports and connections of all clients.
const OPEN_FILES_WITH_SPARES: u64 = 16_384;

/// Returns the workloads that `name` selects, as far as the system supports them.
fn choose_workloads(name: &str, system: &System) -> Result<Vec<Workload>> {
    let mut workloads = workload::by_name(name)?;
    if let [only] = workloads[..]
        && let Some(missing) = only.missing_feature(&system.features)
    {
        let (system, missing) = (&system.name, missing.description());
        bail!("{name}: {system} has no {missing}");
    }
    workloads.retain(|workload| workload.missing_feature(&system.features).is_none());
    if workloads.is_empty() {
        bail!("the adapter offers nothing that a workload could use");
    }
    Ok(workloads)
}

struct Plan {
    system: Arc<System>,
    /// The value of `--workload`.
    workload: &'static str,
    /// The value of `--nemesis`, or the groups that are used without it.
    nemesis: Vec<String>,
    workloads: Vec<Workload>,
    trials: Vec<Trial>,
    /// Whether the run is only the trial that `--trial` names.
    is_replay: bool,
    accepted_checks: Vec<String>,
    faults: Vec<Fault>,
    /// Faults, or groups of faults, that must count.
    expected_faults: Vec<String>,
    /// Notes on the faults, workloads, checks and options that the run does not use.
    left_out: Vec<String>,
    /// The workloads that the system offers, and that no client runs.
    workloads_left_out: Vec<String>,
    /// Set for a cluster that already runs.
    remote: Option<Arc<Remote>>,
    sends_setup: bool,
    nodes: usize,
    clients: usize,
    /// Further clients, which only run trials.
    spare_clients: usize,
    seed: u64,
    rate: f64,
    limits: Limits,
}

/// Finds the system under test, and with `--endpoints` the cluster that already runs.
async fn find_system(arguments: &RunArguments) -> Result<(Arc<System>, Option<Arc<Remote>>)> {
    let is_palisade = arguments.system == system::PALISADE;
    let remote = match arguments.remote.endpoints[..] {
        [] => None,
        _ => Some(Arc::new(Remote::new(&arguments.remote, is_palisade)?)),
    };
    let access = remote.as_ref().and_then(|remote| remote.access.as_ref());
    let system = match (&remote, access, arguments.isolation) {
        (Some(remote), Some(access), None) => Arc::new(remote.find_palisade(access).await?),
        (.., isolation) => {
            system::find(&arguments.system, arguments.binary.clone(), isolation).await?
        }
    };
    if !is_palisade && remote.is_none() && system.faults.is_none() {
        bail!(
            "`{} info` names no `faults`; add them, or use --endpoints for a cluster that already runs",
            arguments.system
        );
    }
    Ok((system, remote))
}

/// Clients take the workloads in turn, so the last workloads may get none.
fn workloads_with_client(workloads: &[Workload], clients: usize) -> &[Workload] {
    &workloads[..clients.min(workloads.len())]
}

impl Plan {
    async fn new(arguments: &RunArguments, mut limits: Limits) -> Result<Self> {
        let (system, remote) = find_system(arguments).await?;
        let (name, features) = (&system.name, &system.features);
        let mut left_out = Vec::new();
        let wanted = arguments.nodes.unwrap_or(DEFAULT_NODES);
        let nodes = match &remote {
            Some(remote) => remote.endpoints.len(),
            None => system.nodes.unwrap_or(wanted),
        };
        if nodes == 1 && system.adapter().is_none() && remote.is_none() {
            bail!("a Palisade cluster is bootstrapped by two nodes or more: --nodes 2");
        }
        if arguments.nodes.is_some_and(|wanted| wanted != nodes) {
            left_out.push(format!("--nodes: {name} always has {nodes}"));
        }
        if system.some_nodes_refuse {
            left_out.push(format!(
                "whether every node serves: {name} says that some reject requests"
            ));
        }
        if remote.is_some() && arguments.workload.as_deref() == Some(Workload::Events.into_str()) {
            bail!("--workload events needs the nodes' logs, so it does not work with --endpoints");
        }
        let asked_workload = arguments.workload.as_deref();
        let mut workloads = choose_workloads(asked_workload.unwrap_or(workload::MIXED), &system)?;
        let (faults, expected_faults) = match remote {
            Some(_) => (
                Vec::new(),
                nemesis::expected_user_faults(&arguments.remote)?,
            ),
            None => choose_faults(&arguments.nemesis, &system, nodes, &mut left_out)?,
        };
        let mut nemesis = arguments.nemesis.clone();
        if nemesis.is_empty() {
            nemesis.extend(faults.iter().map(|fault| fault.group().to_owned()).dedup());
            nemesis.extend(faults.is_empty().then(|| "none".to_owned()));
        }
        let mut sends_setup = features.contains(&Feature::Setup);
        if remote.is_some() {
            nemesis.clone_from(&expected_faults);
            left_out.push(remote::describe_unchecked(&system));
            if arguments.remote.setup && !sends_setup {
                bail!("--setup: {name} has no feature `setup`");
            }
            // An adapter may have been written for a cluster of its own, and drop tables in its `setup`.
            sends_setup = arguments.remote.setup;
        }
        // A restore waits only for short leases, and forgets the others.
        let is_restored = faults.contains(&Fault::Restore);
        if (is_restored || features.contains(&Feature::AutoRenew))
            && workloads.contains(&Workload::LongHolds)
        {
            let why = if is_restored {
                "the fault `restore` discards its leases"
            } else {
                "with `auto-renew`, trials replace it"
            };
            workloads.retain(|workload| *workload != Workload::LongHolds);
            if workloads.is_empty() {
                bail!("long-holds: {why}");
            }
            left_out.extend(is_restored.then(|| format!("long-holds: {why}")));
        }
        let seed = arguments.seed.unwrap_or_else(random_seed);
        let mut trials = choose_trials(arguments, &system, &faults, &mut left_out)?;
        trials.shuffle(&mut StdRng::seed_from_u64(seed));
        let mut clients = (workloads.len() * CLIENTS_OF_WORKLOAD).max(10);
        if !trials.is_empty() {
            let repeat = arguments
                .trial
                .as_ref()
                .map(|_| arguments.repeat.unwrap_or(DEFAULT_REPEAT));
            limits.add_search(repeat.or(arguments.search));
            clients = clients.max(CLIENTS_OF_SEARCH);
        }
        let clients = arguments.clients.unwrap_or(clients);
        let has_spares = trials.len() > 1
            && arguments.clients.is_none()
            && allow_open_files(OPEN_FILES_WITH_SPARES);
        let wanted_workloads = workloads.clone();
        if asked_workload.is_none() {
            workloads.truncate((clients / CLIENTS_OF_WORKLOAD).max(1));
        }
        let used = workloads_with_client(&workloads, clients);
        let workloads_left_out = Workload::ALL
            .iter()
            .filter(|it| it.missing_feature(features).is_none() && !used.contains(it))
            .map(|it| it.into_str().to_owned())
            .collect_vec();
        if used.len() < wanted_workloads.len() {
            let unused = &wanted_workloads[used.len()..];
            let names = unused.iter().map(|it| it.into_str()).join(", ");
            left_out.push(format!(
                "other workloads of {name} ({names}): they need more --clients"
            ));
        } else if asked_workload.is_some_and(|asked| asked != workload::MIXED)
            && !workloads_left_out.is_empty()
        {
            let names = workloads_left_out.join(", ");
            left_out.push(format!(
                "other workloads of {name} ({names}): without --workload, all run"
            ));
        }
        let plan = Plan {
            trials,
            is_replay: false,
            accepted_checks: arguments.accept.clone(),
            workload: match &workloads[..] {
                [only] => only.into_str(),
                _ => workload::MIXED,
            },
            nemesis,
            clients,
            spare_clients: if has_spares { SPARE_CLIENTS } else { 0 },
            seed,
            rate: arguments.rate,
            limits,
            workloads_left_out,
            remote,
            sends_setup,
            system,
            workloads,
            faults,
            expected_faults,
            left_out,
            nodes,
        };
        Ok(match arguments.trial {
            Some(_) => plan.into_replay(),
            None => plan,
        })
    }

    fn into_replay(mut self) -> Self {
        self.limits.time = Duration::ZERO;
        let is_repeated = !self.limits.search.is_zero();
        Plan {
            is_replay: true,
            clients: if is_repeated {
                self.clients
            } else {
                self.trials[0].clients()
            },
            workloads: vec![Workload::Lock],
            faults: Vec::new(),
            expected_faults: Vec::new(),
            left_out: Vec::new(),
            ..self
        }
    }

    fn all_clients(&self) -> usize {
        self.clients + self.spare_clients
    }

    /// The workloads that have a client.
    fn used_workloads(&self) -> &[Workload] {
        workloads_with_client(&self.workloads, self.clients)
    }

    /// Notes what was planned and may be missing in a valid run, and has not taken place.
    fn describe_missed(&self, recorded: &Recorded) -> Vec<String> {
        let had_turn = |kind: &&str| recorded.scope.faults.iter().any(|it| it.fault == *kind);
        let is_expected = |kind: &&str| self.expected_faults.iter().any(|name| name == kind);
        let kinds = self.faults.iter().map(|fault| fault.into_str());
        let kinds = kinds
            .filter(|it| !had_turn(it) && !is_expected(it))
            .join(", ");
        let faults =
            (!kinds.is_empty()).then(|| format!("{kinds}: these faults need a longer --time"));
        let long_holds = recorded.long_holds.and_then(LongHoldsOutcome::describe);
        let long_holds = long_holds.map(|why| format!("long-holds: {why}"));
        let left = recorded.trials.total - recorded.trials.covered;
        let trials = (left > 0 && recorded.trials.covered > 0 && !self.is_replay)
            .then(|| format!("{left} trials: they need a longer --search, or other seeds"));
        faults.into_iter().chain(long_holds).chain(trials).collect()
    }

    fn scope(&self, shared: &Shared, faults: &[FaultRecord], agenda: &Agenda) -> Scope {
        Scope {
            reach: self.reach(shared),
            trials: (!self.trials.is_empty()).then(|| agenda.played.clone()),
            is_replay: self.is_replay,
            accepted: self.accepted_checks.clone(),
            faults: faults.to_vec(),
            features: self.system.features.clone(),
            isolation: self
                .system
                .isolation
                .unwrap_or(Isolation::StrictSerializable),
            is_remote: self.remote.is_some(),
            is_adapter: self.system.adapter().is_some(),
            doubts_long_holds: matches!(
                shared.long_holds.conclude(),
                LongHoldsOutcome::TtlIgnored | LongHoldsOutcome::InDoubt
            ),
        }
    }

    /// Lists the workloads and the current members, for the check that each has served requests.
    fn reach(&self, shared: &Shared) -> Reach {
        let names = |node: usize| {
            let name = format!("n{}", node + 1);
            let shown = match &self.remote {
                Some(remote) => format!("{name} ({})", remote.hide_token(&remote.endpoints[node])),
                None => name.clone(),
            };
            (name, shown)
        };
        Reach {
            workloads: if self.is_replay {
                Vec::new()
            } else {
                self.workloads.clone()
            },
            nodes: shared.members().into_iter().map(names).collect(),
            clients: self.all_clients() as u64,
            some_nodes_refuse: self.system.some_nodes_refuse,
        }
    }

    fn needs(&self, library: Library) -> bool {
        self.faults
            .iter()
            .any(|fault| fault.library() == Some(library))
    }

    fn command(&self, arguments: &RunArguments) -> String {
        let mut words = vec!["palisade-jepsen".to_owned(), "run".to_owned()];
        let mut add = |option: &str, value: &dyn ToString| {
            words.extend([option.to_owned(), value.to_string()])
        };
        add("--system", &arguments.system);
        // The defaults differ from the same choice in words: they need fewer faults, and fit the clients.
        if arguments.workload.is_some() {
            add("--workload", &self.workload);
        }
        if !arguments.nemesis.is_empty() {
            add("--nemesis", &self.nemesis.join(","));
        }
        if self.remote.is_none() {
            add("--nodes", &self.nodes);
        }
        if self.spare_clients == 0 {
            add("--clients", &self.clients);
        }
        if !self.is_replay {
            add("--time", &duration_argument(self.limits.time));
        }
        if !self.is_replay && (!self.trials.is_empty() || arguments.search.is_some()) {
            add("--search", &duration_argument(self.limits.search));
        }
        add("--rate", &self.rate);
        add("--seed", &self.seed);
        if !arguments.accept.is_empty() {
            add("--accept", &arguments.accept.join(","));
        }
        if let Some(remote) = &self.remote {
            words.extend(remote::repeat_options(&arguments.remote, remote));
        }
        if let Some(isolation) = arguments.isolation {
            words.extend(["--isolation".to_owned(), isolation.to_string()]);
        }
        if let Some(binary) = &arguments.binary {
            let binary = std::path::absolute(binary).unwrap_or_else(|_| binary.clone());
            words.extend(["--binary".to_owned(), binary.display().to_string()]);
        }
        // A story's command replaces everything from here on.
        if let Some(trial) = &arguments.trial {
            words.extend(["--trial".to_owned(), trial.clone()]);
            words.extend(["--repeat".to_owned(), duration_argument(self.limits.search)]);
        }
        let mut command = environment::assignments(self.system.adapter());
        command.extend(words.iter().map(|word| quote_for_shell(word)));
        command.join(" ")
    }

    fn describe(&self, arguments: &RunArguments) -> RunDescription {
        RunDescription {
            format: "palisade-jepsen-run".to_owned(),
            version: 1,
            system: self.system.name.clone(),
            system_version: Some(self.system.version.clone()),
            binary: self.system.program.display().to_string(),
            workload: self.workload.to_owned(),
            nemeses: match &arguments.trial {
                // In a replay, `--nemesis` only decides which trials exist.
                Some(trial) => vec![fault_name(trial).unwrap_or("none").to_owned()],
                None => self.nemesis.clone(),
            },
            nodes: (1..=self.nodes)
                .map(|number| format!("n{number}"))
                .collect(),
            clients: self.all_clients() as u64,
            spare_clients: self.spare_clients as u64,
            seed: self.seed,
            rate: self.rate,
            time_ms: ms(self.limits.time),
            recovery_ms: ms(RECOVERY),
            environment: environment::assignments(self.system.adapter()),
            command: self.command(arguments),
            harness_version: env!("CARGO_PKG_VERSION").to_owned(),
            started_unix_ms: unix_ms(),
            clock_began_unix_ms: None,
            ended_unix_ms: None,
            left_out: self.left_out.clone(),
            workloads_left_out: self.workloads_left_out.clone(),
            endpoints: self
                .remote
                .iter()
                .flat_map(|remote| remote.endpoints.clone())
                .collect(),
            keys: self.describe_keys(),
        }
    }

    fn describe_keys(&self) -> Vec<String> {
        let Some(remote) = &self.remote else {
            return Vec::new();
        };
        let describe = |workload: &Workload| match workload {
            Workload::Transactions => remote.names.describe_lists(),
            _ => remote.names.describe_keys(workload.into_str()),
        };
        self.workloads.iter().map(describe).dedup().collect()
    }

    /// Prepares the nodes, but does not start them.
    fn new_cluster(&self, directory: &RunDirectory) -> Result<Cluster> {
        let spares = 3 * usize::from(self.faults.contains(&Fault::ReplaceMember));
        let system = self.system.clone();
        let mut cluster = Cluster::new(
            system,
            directory,
            self.nodes,
            spares,
            self.all_clients(),
            self.seed,
        )?;
        cluster.set_up_preload(self.needs(Library::Disk), self.needs(Library::Faketime))?;
        Ok(cluster)
    }
}

fn unix_ms() -> u64 {
    #[expect(
        clippy::disallowed_methods,
        reason = "tells people when a run took place; nothing depends on it"
    )]
    let now = std::time::SystemTime::now();
    now.duration_since(std::time::UNIX_EPOCH).map_or(0, ms)
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn default_folder(plan: &Plan) -> String {
    let now = std::time::UNIX_EPOCH + Duration::from_millis(unix_ms());
    let now = humantime::format_rfc3339_seconds(now)
        .to_string()
        .replace(':', "");
    format!("{}-{}-{}-{now}", plan.system.name, plan.workload, plan.seed)
}

async fn run_and_check(arguments: &RunArguments, plan: &Plan) -> Result<Results> {
    let directory = RunDirectory::create_out(arguments.out.as_deref(), &default_folder(plan))?;
    let in_folder = || directory.root().display().to_string();
    let mut description = plan.describe(arguments);
    directory.write(RUN, &description).with_context(in_folder)?;
    let folder = directory.root().display();
    message(&format!("seed {}, in {folder}", plan.seed));
    message(&format!("to repeat: {}", description.command));
    for what in &plan.left_out {
        message(&format!("left out: {what}"));
    }

    if !plan.limits.search.is_zero() {
        message(&format!(
            "running trials for {} s",
            plan.limits.search.as_secs()
        ));
    }
    if !description.keys.is_empty() {
        message(&format!("keys: {}", description.keys.join(", ")));
    }

    let mut nodes = Vec::new();
    let recorded = match &plan.remote {
        Some(remote) => remote::drive(plan, &arguments.remote, remote, &directory).await?,
        None => {
            let mut cluster = plan.new_cluster(&directory)?;
            nodes.extend(cluster.nodes.iter().map(|node| node.spec.clone()));
            drive::drive(plan, &directory, &mut cluster).await?
        }
    };

    // Save the recorded data before checking it.
    let ended_unix_ms = unix_ms();
    let duration_ms = recorded.recorder.now_ns() / 1_000_000;
    description.ended_unix_ms = Some(ended_unix_ms);
    description.clock_began_unix_ms = Some(ended_unix_ms.saturating_sub(duration_ms));
    description.left_out.extend(plan.describe_missed(&recorded));
    let history = recorded.recorder.history()?;
    directory.write(RUN, &description).with_context(in_folder)?;
    write_file(&directory, HISTORY_EDN, |out| write_edn(&history, out))?;
    let applied = nodes.iter().map(|node| (&*node.name, &*node.applied));
    let applied = match (plan.system.adapter(), &plan.remote) {
        (None, None) => Some(applied_log::read(applied).with_context(in_folder)?),
        _ => None,
    };
    let samples = directory.read_lines(CLUSTER).with_context(in_folder)?;
    // Check the history, the logs of the nodes, and whether the faults happened.
    let analysis = analyze(&RunRecord {
        history: &history,
        recorded: &recorded,
        applied: applied.as_ref(),
        samples: &samples,
        expected_faults: &plan.expected_faults,
        search_until: plan
            .limits
            .deadline(Phase::Search, Instant::now())
            .into_std(),
    })
    .context("the history cannot be checked")?;
    // Write the results and the report. The nodes' data is deleted if the run is valid.
    if let Some(locks) = &analysis.locks {
        write_file(&directory, CHECKED, |out| write_json_lines(locks, out))?;
    }
    if !recorded.streams.is_empty() {
        write_events(&directory, &recorded.streams)?;
    }
    if let Some(page) = &analysis.violation {
        std::fs::write(directory.path(VIOLATION), page).with_context(in_folder)?;
    }
    let results = analysis.results;
    directory.write(RESULTS, &results).with_context(in_folder)?;
    match report::write(&directory) {
        Ok(page) => message(&format!("report: {}", page.display())),
        Err(why) => message(&format!("no report: {why:#}")),
    }
    if results.verdict == RunVerdict::Valid {
        for node in &nodes {
            // A spare node may never have been started.
            let _ = std::fs::remove_dir_all(&node.data);
        }
    }
    report::print_results(
        &mut io::stdout(),
        &results,
        &description.left_out,
        &directory,
    )
    .context("cannot print the results")?;
    Ok(results)
}

fn write_events(directory: &RunDirectory, streams: &[Vec<LockEvent>]) -> Result<()> {
    write_file(directory, EVENTS, |out| {
        for (number, stream) in streams.iter().enumerate() {
            let node = format!("subscription {number}");
            for event in stream {
                writeln!(out, "{}", json!({"node": node, "event": event}))?;
            }
        }
        Ok(())
    })
}

fn write_file(
    directory: &RunDirectory,
    name: &str,
    write: impl FnOnce(&mut dyn Write) -> io::Result<()>,
) -> Result<()> {
    let create = || {
        let mut out = io::BufWriter::new(std::fs::File::create(directory.path(name))?);
        write(&mut out)?;
        out.flush()
    };
    create().with_context(|| name.to_string())
}

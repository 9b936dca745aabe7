//! `palisade-jepsen run`: tests a system under faults, and says whether it kept its promises.
//!
//! A [`Plan`] follows from the arguments and from what the system supports. `drive` starts the clients and the nemesis,
//! and records what happens. Then [`judge`] decides, and [`report`] writes the page. Everything is written to a
//! [`RunDirectory`].

mod drive;
mod environment;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use itertools::Itertools;
use jepsen_checker::format::{write_edn, write_json_lines};
use jepsen_checker::transactions::Isolation;
use serde_json::json;

use crate::arguments::RunArguments;
use crate::cluster::Cluster;
use crate::command::{message, printable, random_seed};
use crate::judge::{RECOVERY_WITHIN, RunRecord, judge};
use crate::nemesis::{self, Fault, Library};
use crate::report;
use crate::run_directory::{
    CHECKED, CLUSTER, EVENTS, HISTORY_EDN, RESULTS, RUN, Results, RunDescription, RunDirectory,
    RunVerdict, VIOLATION,
};
use crate::system::palisade::applied_log;
use crate::system::{self, LockEvent, System};
use crate::workload::{self, Workload};

/// How long operations continue after [`RECOVERY_WITHIN`], to show that everything works again.
const AFTER_RECOVERY: Duration = Duration::from_secs(4);
/// How much of a finding is printed. The report shows the whole finding.
const MAX_FINDING_CHARS: usize = 500;
/// The environment variable that selects the bug in `palisaded-planted`.
pub(crate) const PLANTED_BUG: &str = "PALISADE_PLANTED_BUG";

pub(crate) async fn run(arguments: &RunArguments) -> Result<u8, String> {
    if let Some(file) = &arguments.junit {
        report::check_junit(file)?;
    }
    let plan = Plan::new(arguments).await?;
    let results = run_and_judge(arguments, &plan).await;
    if let Some(file) = &arguments.junit {
        let run = format!("{} on {}", plan.workload, plan.system.name);
        report::write_junit(file, &run, &plan.command(arguments), &results)?;
    }
    Ok(results?.verdict as u8)
}

const DEFAULT_NODES: usize = 3;
/// The faults that are injected without `--nemesis`.
const DEFAULT_NEMESIS: [&str; 3] = ["partition", "kill", "pause"];

/// Returns the workloads that `name` selects. Without a name, returns the first workload that the system supports.
fn choose_workloads(name: Option<&str>, system: &System) -> Result<Vec<Workload>, String> {
    let is_possible = |workload: &Workload| workload.missing_feature(&system.features).is_none();
    let Some(name) = name else {
        let first = Workload::ALL.iter().copied().find(is_possible);
        let first = first.ok_or("the adapter offers nothing that a workload could use")?;
        return Ok(vec![first]);
    };
    let mut workloads = workload::by_name(name)?;
    if let [only] = workloads[..]
        && let Some(missing) = only.missing_feature(&system.features)
    {
        let (system, missing) = (&system.name, missing.description());
        return Err(format!("{name}: {system} has no {missing}"));
    }
    workloads.retain(is_possible);
    Ok(workloads)
}

struct Plan {
    system: Arc<System>,
    /// The value of `--workload`.
    workload: &'static str,
    /// The value of `--nemesis`.
    nemesis: Vec<String>,
    workloads: Vec<Workload>,
    faults: Vec<Fault>,
    /// Faults, or groups of faults, that must occur.
    expected_faults: Vec<String>,
    /// Notes on requested faults and options that this system or this machine does not support.
    left_out: Vec<String>,
    nodes: usize,
    clients: usize,
    seed: u64,
    rate: f64,
    time: Duration,
    /// The deadline of the search for a linearization. Set only with `--within`.
    search_until: Option<Instant>,
}

/// The part of `--within` that is reserved for the start, the recovery and the verdict. The rest is for faults.
const SETUP_AND_JUDGING_TIME: Duration = Duration::from_secs(20);

fn time_of_faults(arguments: &RunArguments) -> Result<Duration, String> {
    let Some(within) = arguments.within else {
        return Ok(arguments.time);
    };
    let time = within.checked_sub(SETUP_AND_JUDGING_TIME);
    let time = time.filter(|time| *time >= Duration::from_secs(5));
    time.ok_or_else(|| "--within must be 25s or more".to_owned())
}

impl Plan {
    async fn new(arguments: &RunArguments) -> Result<Self, String> {
        let binary = arguments.binary.clone();
        let system = system::find(&arguments.system, binary, arguments.isolation).await?;
        let (name, features) = (&system.name, &system.features);
        let mut left_out = Vec::new();
        let wanted = arguments.nodes.unwrap_or(DEFAULT_NODES);
        let nodes = system.nodes.unwrap_or(wanted);
        if nodes == 1 && system.adapter().is_none() {
            let problem = "a Palisade cluster is bootstrapped by two nodes or more: --nodes 2";
            return Err(problem.to_owned());
        }
        if arguments.nodes.is_some_and(|wanted| wanted != nodes) {
            left_out.push(format!("--nodes: {name} always has {nodes}"));
        }
        // A fault can be injected if the system promises to survive it, and if this machine has what the fault needs.
        let workloads = choose_workloads(arguments.workload.as_deref(), &system)?;
        let possible = system.faults.as_deref().map(nemesis::select).transpose();
        let possible = possible.map_err(|why| format!("the faults of {name}: {why}"))?;
        let offered = |fault: Fault| {
            let mut needed = fault.needed_features().iter();
            let missing = needed.find(|feature| !features.contains(feature));
            match (missing, &possible) {
                (Some(missing), _) => Err(format!("{name} has no {}", missing.description())),
                (None, Some(possible)) if !possible.contains(&fault) => {
                    let why = match fault.group() {
                        "partition" | "links" => {
                            "; it works only if nodes dial each other at the ports in `peers`"
                        }
                        _ => "",
                    };
                    Err(format!("not among the faults of {name}{why}"))
                }
                _ => Ok(()),
            }
        };
        let usable = |fault: Fault| offered(fault).and_then(|()| fault.check_library());
        // Refuse faults that were asked for and that the system does not offer.
        for asked in arguments.nemesis.iter().filter(|asked| *asked != "all") {
            let faults = nemesis::select(std::slice::from_ref(asked))?;
            let mut refused = faults.iter().map(|fault| offered(*fault).err());
            if let Some(Some(why)) = refused.next()
                && refused.all(|why| why.is_some())
            {
                return Err(format!("--nemesis {asked}: {why}"));
            }
        }
        let mut nemesis = arguments.nemesis.clone();
        if nemesis.is_empty() {
            nemesis = DEFAULT_NEMESIS.map(String::from).to_vec();
            // Leave out default faults that are impossible here. The user has not asked for them, so this is no error.
            nemesis.retain(|group| {
                let mut faults = Fault::ALL.iter().filter(|fault| fault.group() == group);
                faults.any(|fault| usable(*fault).is_ok())
            });
        }
        // Leave out the faults that are impossible on this machine, and note why.
        let mut faults = Vec::new();
        let mut impossible: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for fault in nemesis::select(&nemesis)? {
            match usable(fault) {
                Ok(()) => faults.push(fault),
                Err(why) => impossible.entry(why).or_default().push(fault.into_str()),
            }
        }
        let impossible = impossible.into_iter();
        left_out.extend(impossible.map(|(why, faults)| format!("{}: {why}", faults.join(", "))));
        // Each fault or group in `--nemesis` must occur. For `all`, every group that is possible here must occur.
        let mut expected_faults = Vec::new();
        for name in &nemesis {
            match &**name {
                "none" => {}
                "all" => {
                    expected_faults.extend(faults.iter().map(|fault| fault.group().to_owned()))
                }
                name => expected_faults.push(name.to_owned()),
            }
        }
        let expected_faults = expected_faults.into_iter().sorted().dedup().collect();
        // Three clients for each workload are enough to cause conflicts.
        let clients = workloads.len().saturating_mul(3).max(10);
        Ok(Plan {
            workload: match &workloads[..] {
                [only] => only.into_str(),
                _ => workload::MIXED,
            },
            nemesis,
            clients: arguments.clients.unwrap_or(clients),
            seed: arguments.seed.unwrap_or_else(random_seed),
            rate: arguments.rate,
            time: time_of_faults(arguments)?,
            search_until: arguments.within.map(|within| Instant::now() + within),
            system,
            workloads,
            faults,
            expected_faults,
            left_out,
            nodes,
        })
    }

    fn needs(&self, library: Library) -> bool {
        let mut faults = self.faults.iter();
        faults.any(|fault| fault.library() == Some(library))
    }

    fn command(&self, arguments: &RunArguments) -> String {
        let time = humantime::format_duration(self.time).to_string();
        let mut words = vec!["palisade-jepsen".to_owned(), "run".to_owned()];
        for (option, value) in [
            ("--system", arguments.system.clone()),
            ("--workload", self.workload.to_owned()),
            ("--nemesis", self.nemesis.join(",")),
            ("--nodes", self.nodes.to_string()),
            ("--clients", self.clients.to_string()),
            ("--time", time.replace(' ', "")),
            ("--rate", self.rate.to_string()),
            ("--seed", self.seed.to_string()),
        ] {
            words.extend([option.to_owned(), value]);
        }
        if let Some(isolation) = arguments.isolation {
            words.extend(["--isolation".to_owned(), isolation.to_string()]);
        }
        if let Some(binary) = &arguments.binary {
            let binary = std::path::absolute(binary).unwrap_or_else(|_| binary.clone());
            words.extend(["--binary".to_owned(), binary.display().to_string()]);
        }
        let mut command = environment::assignments(&self.system);
        command.extend(words.iter().map(|word| quote_for_shell(word)));
        command.join(" ")
    }

    fn describe(&self, arguments: &RunArguments, cluster: &Cluster) -> RunDescription {
        let ms = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
        let nodes = cluster.members.iter();
        RunDescription {
            format: "palisade-jepsen-run".to_owned(),
            version: 1,
            system: self.system.name.clone(),
            system_version: Some(self.system.version.clone()),
            binary: self.system.program.display().to_string(),
            workload: self.workload.to_owned(),
            nemeses: self.nemesis.clone(),
            nodes: nodes.map(|node| cluster.name(*node).to_owned()).collect(),
            clients: self.clients as u64,
            seed: self.seed,
            rate: self.rate,
            time_ms: ms(self.time),
            recovery_ms: ms(RECOVERY_WITHIN + AFTER_RECOVERY),
            environment: environment::assignments(&self.system),
            command: self.command(arguments),
            harness_version: env!("CARGO_PKG_VERSION").to_owned(),
            started_unix_ms: unix_ms(),
            clock_began_unix_ms: None,
            ended_unix_ms: None,
            left_out: self.left_out.clone(),
        }
    }
}

fn unix_ms() -> u64 {
    #[expect(
        clippy::disallowed_methods,
        reason = "tells people when a run took place; nothing depends on it"
    )]
    let now = std::time::SystemTime::now();
    let since = now.duration_since(std::time::UNIX_EPOCH);
    since.map_or(0, |since| {
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
    })
}

fn quote_for_shell(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:,=".contains(letter);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

fn default_folder(plan: &Plan) -> PathBuf {
    let now = std::time::UNIX_EPOCH + Duration::from_millis(unix_ms());
    let now = humantime::format_rfc3339_seconds(now).to_string();
    let now = now.replace(':', "");
    let name = format!("{}-{}-{}-{now}", plan.system.name, plan.workload, plan.seed);
    Path::new("jepsen-runs").join(name)
}

async fn run_and_judge(arguments: &RunArguments, plan: &Plan) -> Result<Results, String> {
    let folder = arguments.out.clone();
    let folder = folder.unwrap_or_else(|| default_folder(plan));
    let directory = RunDirectory::create(&folder)?;
    let file_error = |error: io::Error| format!("{}: {error}", directory.root().display());
    let spares = 3 * usize::from(plan.faults.contains(&Fault::ReplaceMember));
    let mut cluster = Cluster::new(
        plan.system.clone(),
        &directory,
        plan.nodes,
        spares,
        plan.clients,
        plan.seed,
    )?;
    cluster.set_up_preload(plan.needs(Library::Disk), plan.needs(Library::Faketime))?;
    let mut description = plan.describe(arguments, &cluster);
    directory.write(RUN, &description).map_err(file_error)?;
    let folder = directory.root().display();
    message(&format!("seed {}, in {folder}", plan.seed));
    message(&format!("to repeat: {}", description.command));
    for what in &plan.left_out {
        message(&format!("left out: {what}"));
    }

    // Run the cluster, the clients and the nemesis, then stop the nodes and collect their last problems.
    if let Err(why) = cluster.start_all().await {
        cluster.kill_all();
        return Err(format!("the cluster does not start: {why}"));
    }
    let recorded = drive::drive(plan, &directory, &mut cluster).await;
    let stopped = cluster.stop_all().await;
    let mut recorded = recorded?;
    recorded.failures.extend(stopped.problems);
    recorded.failures.extend(cluster.panics());
    recorded.exit_statuses = stopped.exit_statuses;

    // Save the recorded data before judging it.
    let ended_unix_ms = unix_ms();
    let duration_ms = recorded.recorder.now_ns() / 1_000_000;
    description.ended_unix_ms = Some(ended_unix_ms);
    description.clock_began_unix_ms = Some(ended_unix_ms.saturating_sub(duration_ms));
    directory.write(RUN, &description).map_err(file_error)?;
    let history = recorded.recorder.history()?;
    write_file(&directory, HISTORY_EDN, |out| write_edn(&history, out))?;
    let specs = cluster.nodes.iter().map(|node| &node.spec);
    let applied = specs.map(|spec| (&*spec.name, &*spec.applied));
    let applied = match plan.system.adapter() {
        None => Some(applied_log::read(applied).map_err(file_error)?),
        Some(_) => None,
    };
    let samples = directory.read_lines(CLUSTER).map_err(file_error)?;
    // Judge the history, the logs of the nodes, and whether the faults happened.
    let isolation = plan.system.isolation;
    let judged = judge(&RunRecord {
        history: &history,
        recorded: &recorded,
        applied: applied.as_ref(),
        samples: &samples,
        workloads: &plan.workloads,
        expected_faults: &plan.expected_faults,
        features: &plan.system.features,
        isolation: isolation.unwrap_or(Isolation::StrictSerializable),
        time: plan.time,
        search_until: plan.search_until,
    });
    let judged = judged.map_err(|error| format!("the history cannot be judged: {error}"))?;
    // Write the results and the report. The nodes' data is deleted if the run is valid.
    if let Some(locks) = &judged.locks {
        write_file(&directory, CHECKED, |out| write_json_lines(locks, out))?;
    }
    if !recorded.streams.is_empty() {
        write_events(&directory, &recorded.streams)?;
    }
    if let Some(page) = &judged.violation {
        std::fs::write(directory.path(VIOLATION), page).map_err(file_error)?;
    }
    let results = judged.results;
    directory.write(RESULTS, &results).map_err(file_error)?;
    match report::write(&directory) {
        Ok(page) => message(&format!("report: {}", page.display())),
        Err(why) => message(&format!("no report: {why}")),
    }
    if results.verdict == RunVerdict::Valid {
        for node in &cluster.nodes {
            // A spare node may never have been started.
            let _ = std::fs::remove_dir_all(&node.spec.data);
        }
    }
    print_results(&results, &description.left_out, &directory)
        .map_err(|error| format!("cannot print the results: {error}"))?;
    Ok(results)
}

fn write_events(directory: &RunDirectory, streams: &[Vec<LockEvent>]) -> Result<(), String> {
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
) -> Result<(), String> {
    let create = || {
        let mut out = io::BufWriter::new(std::fs::File::create(directory.path(name))?);
        write(&mut out)?;
        out.flush()
    };
    create().map_err(|error| format!("{name}: {error}"))
}

fn print_results(
    results: &Results,
    left_out: &[String],
    directory: &RunDirectory,
) -> io::Result<()> {
    let mut out = io::stdout().lock();
    let why = printable(&results.why);
    writeln!(out, "{}: {why}", results.verdict.into_str())?;
    for check in results.by_importance() {
        let note = if check.counts {
            ""
        } else {
            " (does not affect the verdict)"
        };
        let (verdict, name) = (check.verdict.into_str(), &check.check);
        let summary = printable(check.summary());
        writeln!(out, "  {verdict:8} {name}{note}: {summary}")?;
        if let (RunVerdict::Invalid, Some(first)) = (check.verdict, check.findings.first()) {
            let words = report::shorten(&first.words, MAX_FINDING_CHARS);
            writeln!(out, "           {}", printable(&words))?;
        }
    }
    let (mut ok, mut fail, mut info) = (0, 0, 0);
    for count in &results.operations {
        ok += count.ok;
        fail += count.fail;
        info += count.info;
    }
    writeln!(out, "  operations: {ok} ok, {fail} failed, {info} unknown")?;
    let faults = results.faults.iter();
    let mut faults = faults.map(|fault| format!("{} {}", fault.installed, fault.fault));
    let faults = faults.join(", ");
    let faults = if faults.is_empty() { "none" } else { &faults };
    writeln!(out, "  faults: {faults}")?;
    for what in left_out {
        writeln!(out, "  left out: {what}")?;
    }
    writeln!(out, "  in {}", directory.root().display())
}

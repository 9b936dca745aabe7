//! The command line of `palisaded`.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::LazyLock;

use anyhow::Context;

use crate::COMMIT;
use crate::auth::{self, FileRole};
use crate::files::file_owner::{self, FileOwner};
use crate::files::new_files::write_file;
use crate::offline::restore::{RestoreArgs, restore};
use crate::offline::survivor::{BackUpArgs, back_up};
use crate::offline::verify::{self, VerifyArgs};
use crate::replica::advice::explain_error;
use crate::settings::config::ServeArgs;
use crate::settings::setting_values::{self, without_empty_variables};
use crate::setup::{self, KubernetesArgs, RenewArgs, RotateCaArgs, SetupArgs};
use crate::start::dev::{self, DevArgs};
use crate::start::server::{self, ServeError};
use crate::start::signals::{HeldHangup, ignore_user_signals};
use crate::telemetry::log_queue::{ALWAYS, LogQueue, count_dropped_lines};
use crate::telemetry::logging::{LogLevel, init_logging, log_output};
use crate::telemetry::metrics::Exposition;
use crate::telemetry::traces::SpanRecorder;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use tokio::signal::unix::{SignalKind, signal};
use tracing_appender::non_blocking::ErrorCounter;

/// Exit status for invalid settings.
const USAGE: u8 = 2;
/// Exit status for a node that cannot start or has failed.
const FAILED: u8 = 1;
/// Tasks that still run after the node has stopped have this long to end.
const SHUTDOWN_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// The version of this build, and its commit if it is a release.
static VERSION: LazyLock<String> = LazyLock::new(|| {
    let commit = COMMIT.unwrap_or("built from source");
    let version = env!("CARGO_PKG_VERSION");
    format!("{version} ({commit})")
});

/// A distributed lock service: leases with fencing tokens, replicated by Raft
#[derive(Parser)]
#[command(name = "palisaded", version = VERSION.as_str(), arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node
    Serve(Box<ServeArgs>),
    /// Bootstrap a cluster of one node and exit; `serve` then runs it, and other nodes can join
    Init(Box<ServeArgs>),
    /// Run a cluster on this machine, for development
    Dev(DevArgs),
    /// Show and check a stopped node's data directory, without changing it. Exit status: 0 if it is intact, 1 if it is
    /// corrupt, 2 if it cannot be checked
    Verify(VerifyArgs),
    /// Write a backup from the data directory of a stopped node, if the cluster has permanently lost its majority.
    /// `restore` creates a new cluster from this backup. While a majority runs, use `palisade backup`
    Backup(BackUpArgs),
    /// Create the first node of a new cluster from a backup; `serve` then runs it, and other nodes can join
    Restore(RestoreArgs),
    /// Write certificates, settings and an administrator's access token for a secured cluster: a directory for each
    /// node, and a directory for you
    Setup(SetupArgs),
    /// Check the settings of a node before its start: files, permissions, certificates, ports, addresses and clocks.
    /// Exit status: 0 if it can start, 1 if not. Takes the options of `serve`
    Check(Box<ServeArgs>),
    /// Issue new certificates for a node of `palisaded setup`
    Renew(RenewArgs),
    /// Replace a certificate authority (CA) of `palisaded setup`, while the nodes run
    RotateCa(RotateCaArgs),
    /// Create an access token for clients. Prints the entry for --auth-file on standard output. Prints the access token
    /// on standard error, unless --token-file is given
    Token(TokenArgs),
    /// Let the service's user read its settings, certificates and access tokens; for packages
    #[command(hide = true)]
    GrantRead {
        /// The settings
        #[arg(long, value_name = "FILE")]
        config: PathBuf,
    },
    /// Make or renew the certificates for Kubernetes; for `make-secrets`
    #[command(hide = true)]
    KubernetesCertificates(KubernetesArgs),
    /// Write the manual pages into a directory; for packages
    #[command(hide = true)]
    Man {
        /// An existing directory
        folder: PathBuf,
    },
}

#[derive(clap::Args)]
struct TokenArgs {
    /// Name of the access token's owner, for logs
    #[arg(long)]
    name: String,

    /// Role of the access token: `lock` includes `read`, `admin` includes both; `backup` is only for backups
    #[arg(long, value_parser = setting_values::role())]
    role: FileRole,

    /// Restrict the access token to lock names with these prefixes [default: all names]
    #[arg(
        long,
        value_delimiter = ',',
        value_name = "PREFIX,…",
        value_parser = parse_prefix
    )]
    prefixes: Vec<String>,

    /// New file for the access token, which only you can read
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,
}

fn parse_prefix(text: &str) -> Result<String, &'static str> {
    user_input::prefix(text).map(str::to_owned)
}

/// Runs the command in the process's arguments and returns its exit status.
pub fn main() -> ExitCode {
    let hangup = HeldHangup::hold();
    let matches = match without_empty_variables(Cli::command()).try_get_matches() {
        Ok(matches) => matches,
        Err(help) if !help.use_stderr() => help.exit(),
        Err(error) => {
            // The message quotes the wrong argument. There is nowhere to report a failure.
            let message = error.render().to_string();
            let _ = io::stderr().write_all(user_input::printable(&message).as_bytes());
            return ExitCode::from(USAGE);
        }
    };
    let cli = match Cli::from_arg_matches(&matches) {
        Ok(cli) => cli,
        Err(error) => error.format(&mut Cli::command()).exit(),
    };
    // Only a node has a queue for its log. Other commands keep their log lines and their output in order.
    let queue = matches!(cli.command, Command::Serve(_)).then(|| LogQueue::start(log_output()));
    let (log_level, recorder) = init_logging(queue.as_ref());
    let dropped_lines = queue.as_ref().map(|queue| queue.writer.error_counter());
    let status = run(cli.command, log_level, recorder, hangup, dropped_lines);
    if let Some(queue) = queue {
        queue.flush();
    }
    status
}

fn run(
    command: Command,
    log_level: LogLevel,
    recorder: SpanRecorder,
    hangup: HeldHangup,
    dropped_lines: Option<ErrorCounter>,
) -> ExitCode {
    if !matches!(command, Command::Serve(_)) {
        // Only a node reloads files. SIGHUP ends the other commands, as it ends any program.
        hangup.release();
        log_level.set_at_start(&std::env::var("PALISADE_LOG").unwrap_or_default());
    }
    match command {
        Command::Serve(args) => block_on(serve(*args, log_level, recorder, hangup, dropped_lines)),
        Command::Init(args) => block_on(init(*args)),
        Command::Dev(args) => block_on(async {
            let _owner = FileOwner::of(&args.data);
            let shutdown = told_to_stop(args.stop_with_stdin);
            dev::run(args, shutdown)
                .await
                .map_or_else(fail_io, |()| ExitCode::SUCCESS)
        }),
        Command::Verify(args) => verify::verify(&args, &mut Output)
            .map_or_else(fail_io, |verdict| ExitCode::from(verdict as u8)),
        Command::Backup(args) => exit_with_advice(back_up(&args, &mut Output)),
        Command::Restore(args) => exit_with_advice(restore(&args).map(drop)),
        Command::Setup(args) => print(setup::run(&args)),
        Command::Check(args) => match setup::check(&args, &mut Output) {
            Ok(can_start) => ExitCode::from(if can_start { 0 } else { FAILED }),
            Err(error) => fail(FAILED, &error),
        },
        Command::Renew(args) => print(setup::renew(&args)),
        Command::RotateCa(args) => print(setup::rotate_ca(&args)),
        Command::Token(args) => print(create_token(&args)),
        Command::GrantRead { config } => exit_status(FAILED, setup::grant_read(&config)),
        Command::KubernetesCertificates(args) => {
            exit_status(FAILED, setup::make_kubernetes_certificates(&args))
        }
        Command::Man { folder } => {
            exit_status(FAILED, clap_mangen::generate_to(Cli::command(), folder))
        }
    }
}

/// Standard output that ignores a closed pipe (`| head`): the remaining text is dropped, and the command does not fail.
struct Output;

impl Write for Output {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        match io::stdout().write(text) {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(text.len()),
            written => written,
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match io::stdout().flush() {
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            flushed => flushed,
        }
    }
}

fn block_on(work: impl Future<Output = ExitCode>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(worker_threads())
        .enable_all()
        .build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return fail(FAILED, &error),
    };
    let status = runtime.block_on(work);
    // RocksDB must be closed before the process runs its destructors, so all tasks end first.
    runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
    status
}

/// Returns half the number of cores. The log's writer and RocksDB also need cores, and more workers cause more wake-ups
/// per request. See docs/internals/decisions.md.
fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| (cores.get() / 2).max(1))
}

fn print(result: anyhow::Result<String>) -> ExitCode {
    match result {
        Ok(text) => exit_status(FAILED, Output.write_all(text.as_bytes())),
        Err(error) => fail(USAGE, &error),
    }
}

fn exit_status(failed: u8, result: Result<(), impl std::fmt::Display>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => fail(failed, &error),
    }
}

fn exit_with_advice(result: Result<(), raft_core::StartError>) -> ExitCode {
    exit_status(FAILED, result.map_err(|error| explain_error(&error)))
}

/// Creates an access token. Returns its entry for the --auth-file.
fn create_token(args: &TokenArgs) -> anyhow::Result<String> {
    // A lone `*` means all names.
    let reaches_all = args.prefixes.iter().any(String::is_empty);
    let prefixes: &[String] = if reaches_all { &[] } else { &args.prefixes };
    let (token, entry) = auth::make_token(&args.name, args.role, prefixes);
    match &args.token_file {
        None => write_secret_to_stderr(&token).context("cannot write the token")?,
        Some(path) => {
            let target = user_input::follow_links(path)
                .with_context(|| format!("cannot write {}", path.display()))?;
            write_file(&target, 0o600, &format!("{token}\n"))?;
        }
    }
    Ok(format!("{entry}\n"))
}

fn write_secret_to_stderr(secret: &str) -> io::Result<()> {
    let mut stderr = File::from(io::stderr().as_fd().try_clone_to_owned()?);
    user_input::close_to_others(&stderr)?;
    writeln!(stderr, "{secret}")
}

async fn serve(
    args: ServeArgs,
    log_level: LogLevel,
    recorder: SpanRecorder,
    hangup: HeldHangup,
    dropped_lines: Option<ErrorCounter>,
) -> ExitCode {
    let hangups = match (hangup.catch(), ignore_user_signals()) {
        (Ok(hangups), Ok(ignoring)) => {
            tokio::spawn(ignoring);
            hangups
        }
        (Err(error), _) | (_, Err(error)) => {
            return fail(FAILED, &format_args!("cannot handle signals: {error}"));
        }
    };
    let config = match args.clone().resolve() {
        Ok(config) => config,
        Err(error) => return fail(USAGE, &error),
    };
    log_level.set_at_start(config.log_level());
    // Mapping a huge page delays requests by milliseconds: see docs/internals/decisions.md.
    if let Err(error) = rustix::thread::disable_transparent_huge_pages(true) {
        tracing::warn!(%error, "cannot disable huge pages; requests can be delayed by milliseconds");
    }
    let exposition = match Exposition::install() {
        Ok(exposition) => exposition,
        Err(error) => return fail(FAILED, &error),
    };
    if let Some(dropped_lines) = dropped_lines {
        tokio::spawn(count_dropped_lines(dropped_lines));
    }
    let shutdown = told_to_stop(config.stop_with_stdin);
    let data_dir = config.node.data_directory.clone();
    let _owner = FileOwner::of(&data_dir);
    let served = server::run(
        args, config, exposition, &recorder, log_level, hangups, shutdown,
    );
    end_node(served.await, &data_dir)
}

fn end_node(result: Result<(), ServeError>, data_dir: &Path) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ ServeError::Settings(_)) => fail(USAGE, &error),
        Err(ServeError::Start(error)) if file_owner::is_denied(&error) => {
            let advice = file_owner::advice(data_dir);
            fail(FAILED, &format_args!("{}; {advice}", explain_error(&error)))
        }
        Err(error) => fail(FAILED, &error),
    }
}

async fn init(args: ServeArgs) -> ExitCode {
    match args.resolve() {
        Ok(config) => {
            let data_dir = &config.node.data_directory;
            let _owner = FileOwner::of(data_dir);
            end_node(server::init(&config).await, data_dir)
        }
        Err(error) => fail(USAGE, &error),
    }
}

/// Logs the error. An `anyhow::Error` is logged with all its causes.
fn fail(status: u8, error: &dyn std::fmt::Display) -> ExitCode {
    tracing::error!(target: ALWAYS, "{error:#}");
    ExitCode::from(status)
}

fn fail_io(error: io::Error) -> ExitCode {
    let is_usage = error.kind() == io::ErrorKind::InvalidInput;
    fail(if is_usage { USAGE } else { FAILED }, &error)
}

async fn told_to_stop(stop_with_stdin: bool) {
    tokio::select! {
        () = terminated() => {}
        () = stdin_ended(), if stop_with_stdin => {}
    }
}

async fn terminated() {
    let (Ok(mut interrupt), Ok(mut terminate)) = (
        signal(SignalKind::interrupt()),
        signal(SignalKind::terminate()),
    ) else {
        tracing::error!("cannot handle signals; only SIGKILL will stop this process");
        return std::future::pending().await;
    };
    tokio::select! {
        _ = interrupt.recv() => {}
        _ = terminate.recv() => {}
    }
}

/// Waits until standard input is closed. Reads on a separate thread, because a runtime thread would delay the exit.
async fn stdin_ended() {
    let (ended, end) = tokio::sync::oneshot::channel::<()>();
    std::thread::spawn(move || {
        // An error also means that the other end is closed.
        let _ = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
        drop(ended);
    });
    let _ = end.await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefixes_may_be_written_with_a_space_after_the_comma() {
        let parse = |prefixes| {
            let words = ["palisaded", "token", "--name", "a", "--role", "lock"];
            let cli = Cli::try_parse_from(words.into_iter().chain(["--prefixes", prefixes]));
            match cli.map(|cli| cli.command) {
                Ok(Command::Token(args)) => Some(args.prefixes),
                _ => None,
            }
        };
        assert_eq!(parse("a/, b/").unwrap(), ["a/", "b/"]);
        assert_eq!(parse("a/, "), None);
        assert_eq!(parse("a/ b/"), None);
        assert_eq!(parse("billing/*,*").unwrap(), ["billing/", ""]);
    }
}

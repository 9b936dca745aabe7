//! `palisade`, the command line of the lock service: runs commands under locks, elects leaders for apps, and
//! shows and operates the cluster. It talks to the cluster only through lock-client.

mod access;
mod arguments;
mod bench;
mod cluster;
mod confirmation;
mod duration;
mod exit;
mod force_release;
mod help;
mod hold;
mod inspect;
mod io_thread;
mod jobs;
mod lock;
mod log;
mod manual;
mod output;
mod private_file;
mod process;
mod sidecar;
mod text;

use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::format::{FormatFields, debug_fn};
use tracing_subscriber::prelude::*;
use user_input::unquote;

use crate::access::connection::Connection;
use crate::access::{login, quota, token};
use crate::arguments::{Arguments, Command};
use crate::cluster::{backup, members, restore_hold, settings, status};
use crate::exit::{Failure, Outcome};
use crate::hold::pipeline;
use crate::inspect::{clients, holds, locks, top, watch};
use crate::jobs::{forget, history};
use crate::output::Output;
use crate::process::{signals, watchdog};

fn main() -> ExitCode {
    // Palisade starts these processes itself.
    let role = std::env::args_os().nth(1).unwrap_or_default();
    match role.to_str() {
        Some(lock::watchdog::ROLE) => return watchdog::run(lock::watchdog::main),
        Some(lock::decoy::ROLE) => return lock::decoy::main(),
        Some(sidecar::watchdog::ROLE) => return watchdog::run(sidecar::watchdog::main),
        _ => {}
    }
    clean_environment();
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    use_built_in_name_lookup();
    let matches = help::parser().try_get_matches();
    let arguments = match matches.and_then(|matches| Arguments::from_arg_matches(&matches)) {
        Ok(arguments) => arguments,
        Err(mut error) => {
            add_tip(&mut error);
            if error.use_stderr() {
                // The message quotes the wrong argument.
                exit::write_to_stderr(&user_input::printable(&error.render().to_string()));
            } else {
                // This is the help. A failure cannot be reported.
                let _ = error.print();
            }
            return ExitCode::from(u8::try_from(error.exit_code()).unwrap_or(exit::USAGE));
        }
    };
    let status = run(arguments).unwrap_or_else(Failure::report);
    log::flush();
    status
}

fn run(arguments: Arguments) -> Outcome {
    signals::end_first_process_at_signal()?;
    let output = Output::new(arguments.json);
    match &arguments.command {
        Command::Completions { shell } => {
            return manual::print_completions(Arguments::command(), *shell, output);
        }
        Command::Man(arguments) => return manual::run(Arguments::command(), arguments, output),
        Command::Logout { name } => return login::logout(name.as_deref()),
        Command::Bench(_) if !has_given_endpoints() && arguments.connection.cluster.is_none() => {
            let message =
                "specify the cluster to benchmark, with --endpoints or PALISADE_ENDPOINTS";
            return Err(Failure::usage(message));
        }
        _ => {}
    }
    log_if_asked();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(Failure::cannot("start"))?;
    let outcome = runtime.block_on(use_cluster(arguments, output));
    // Do not wait for a name lookup that hangs.
    runtime.shutdown_background();
    outcome
}

/// Runs a command that talks to a cluster.
async fn use_cluster(arguments: Arguments, output: Output) -> Outcome {
    if let Command::Login(login) = &arguments.command {
        return login::login(login, &arguments.connection).await;
    }
    let connection =
        Connection::new(&arguments.connection, has_given_endpoints()).map_err(Failure::usage)?;
    let client = connection.client().map_err(Failure::usage)?;
    match arguments.command {
        Command::Lock(arguments) => {
            Box::pin(lock::run(
                client,
                &connection.endpoints_to_pass_on,
                *arguments,
            ))
            .await
        }
        Command::Sidecar(arguments) => sidecar::run(client, *arguments).await,
        Command::Acquire(arguments) => {
            Box::pin(pipeline::acquire(&client, &arguments, output)).await
        }
        Command::Renew(hold) => pipeline::renew(&client, &hold, output).await,
        Command::Release { hold, result } => {
            pipeline::release(&client, &hold, result, output).await
        }
        Command::History(arguments) => history::show(&client, arguments, output).await,
        Command::Forget(arguments) => forget::run(&client, arguments, output).await,
        Command::Retire { name } => forget::retire(&client, name, output).await,
        Command::Status { details } => status::run(&client, &connection, details, output).await,
        Command::Locks { prefix } => locks::show_locks(&client, &prefix, output).await,
        Command::LockInfo { name } => locks::show_lock(&client, &name, output).await,
        Command::Leases => locks::show_leases(&client, output).await,
        Command::Watch(arguments) => Box::pin(watch::run(&client, arguments, output)).await,
        Command::Holds(arguments) => holds::run(&client, arguments, output).await,
        Command::Top(arguments) => top::run(&client, arguments, output).await,
        Command::Clients => clients::run(&client, output).await,
        Command::FenceCheck { name, token } => {
            locks::check_fencing_token(&client, &name, token, output).await
        }
        Command::Members { command } => members::run(&client, &connection, command, output).await,
        Command::Bench(arguments) => bench::run(&connection, &arguments, output).await,
        Command::Backup { file } => backup::run(&client, &file, output).await,
        Command::ForceRelease(arguments) => match arguments.name.clone() {
            Some(name) => force_release::one::run(&client, name, arguments, output).await,
            None => force_release::many::run(&client, &arguments, output).await,
        },
        Command::Settings { changes } => settings::run(&client, &changes, output).await,
        Command::Quota(arguments) => quota::run(&client, arguments, output).await,
        Command::Token { command } => token::run(&client, command, output).await,
        Command::EndRestoreHold { yes } => restore_hold::end(&client, yes, output).await,
        Command::Completions { .. }
        | Command::Man(_)
        | Command::Login(_)
        | Command::Logout { .. } => Ok(ExitCode::SUCCESS),
    }
}

/// Cleans the `PALISADE_*` variables. Removes empty variables, so that they count as unset. Strips the quotes that
/// `docker --env-file` leaves around values, and the carriage returns from Windows files. `PALISADE_ELECTION` and
/// `PALISADE_ID` keep their quotes, because other processes may use the same name with the quotes.
#[expect(
    unsafe_code,
    reason = "the environment can only be changed while there is one thread"
)]
fn clean_environment() {
    for (name, value) in std::env::vars_os() {
        let (Some(name), Some(value)) = (name.to_str(), value.to_str()) else {
            continue;
        };
        if !name.starts_with("PALISADE_") {
            continue;
        }
        let is_name = matches!(name, "PALISADE_ELECTION" | "PALISADE_ID");
        let cleaned = if is_name {
            value.trim_end_matches(['\r', '\n'])
        } else {
            unquote(value)
        };
        // SAFETY: this runs first in `main`, so there are no other threads.
        unsafe {
            match cleaned {
                "" => std::env::remove_var(name),
                text if text != value => std::env::set_var(name, text),
                _ => {}
            }
        }
    }
}

/// Looks up hosts only in `/etc/hosts` and DNS. Otherwise a static glibc loads the modules that `/etc/nsswitch.conf`
/// names, and may crash if they were built for another version.
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
#[expect(unsafe_code, reason = "no crate wraps this function of glibc")]
fn use_built_in_name_lookup() {
    use std::ffi::{c_char, c_int};
    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, services: *const c_char) -> c_int;
    }
    // SAFETY: the declaration is that of <nss.h>, both arguments are C strings, and there are no other threads yet.
    unsafe { __nss_configure_lookup(c"hosts".as_ptr(), c"files dns".as_ptr()) };
}

/// Whether the user gave the endpoints, with `--endpoints` or `PALISADE_ENDPOINTS`.
fn has_given_endpoints() -> bool {
    let matches = Arguments::command().get_matches();
    matches.value_source("endpoints") != Some(ValueSource::DefaultValue)
}

fn add_tip(error: &mut clap::Error) {
    let of = |kind| error.get(kind).map(ToString::to_string).unwrap_or_default();
    let invalid = of(ContextKind::InvalidArg);
    // Use `args_os`, because an argument may be invalid UTF-8.
    let has = |argument: &str| std::env::args_os().any(|given| given == argument);
    let unknown = error.kind() == ErrorKind::UnknownArgument;
    let usage = of(ContextKind::Usage);
    let is_lock = usage.contains("palisade lock ");
    let unlocks = of(ContextKind::InvalidSubcommand) == "unlock"
        || unknown && usage.contains("palisade release");
    if unknown {
        // Clap suggests dashes before an unknown option, which is wrong for every command here.
        error.remove(ContextKind::Suggested);
    }
    let tip = if invalid.contains("<COMMAND>") || (unknown && is_lock && !has("--")) {
        "two dashes come before the command: palisade lock NAME -- COMMAND"
    } else if unknown && is_lock && has("--schedule") && !invalid.starts_with('-') {
        "put the schedule in quotes, --schedule '0 22 * * 1-5', and also a name that contains spaces"
    } else if unknown && is_lock && !invalid.starts_with('-') {
        "quote a name that contains spaces; to take several locks, add --and NAME for each"
    } else if unknown && usage.contains("NAME") && !invalid.starts_with('-') {
        "quote a name that contains spaces"
    } else if unknown && is_lock && !invalid.starts_with("--") {
        "`palisade lock --help` lists the options. Here, the name of a lock cannot begin with a dash"
    } else if unknown && usage.contains("<NAME>") && !invalid.starts_with("--") {
        "two dashes come before a name that begins with a dash: -- -NAME"
    } else if invalid.starts_with("--result") {
        "nothing was changed, so the lock is still held. `palisade release` alone frees it"
    } else if unlocks {
        "a lock is released when its command exits, or by `palisade release --file FILE` after `acquire`; \
         `palisade force-release` revokes a holder's lease"
    } else {
        return;
    };
    let tips = ContextValue::StyledStrs(vec![tip.into()]);
    error.insert(ContextKind::Suggested, tips);
}

/// Logs to standard error if `PALISADE_LOG` is set, for example to `lock_client=debug`.
fn log_if_asked() {
    let Ok(filter) = std::env::var("PALISADE_LOG") else {
        return;
    };
    // The filter only knows the level `warn`. It would read `warning` as the name of a module.
    let filter = filter.to_ascii_lowercase().replace("warning", "warn");
    match filter.parse::<Targets>() {
        Ok(filter) => {
            let output = tracing_subscriber::fmt::layer().with_writer(|| log::Writer);
            tracing_subscriber::registry()
                .with(filter)
                .with(output.fmt_fields(printable_fields()))
                .init();
        }
        Err(error) => exit::say(format!("PALISADE_LOG is ignored: {error}")),
    }
}

/// Escapes hidden characters in all values of a log line.
fn printable_fields() -> impl for<'a> FormatFields<'a> {
    let fields = debug_fn(|line, field, value| {
        if field.name() != "message" {
            write!(line, "{field}=")?;
        }
        line.write_str(&user_input::printable(&format!("{value:?}")))
    });
    fields.delimited(" ")
}

//! Writes the log to standard error, with the level that the settings or `PALISADE_LOG` give.

use std::io::{self, IsTerminal, Write};

use anyhow::bail;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{FilterExt, Targets, filter_fn};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};
use user_input::{printable_except, unquote};

use super::log_queue::{ALWAYS, LogQueue};
use super::traces::{self, SpanRecorder};

/// openraft warns about every failed heartbeat, and logs errors during a clean stop. The node itself logs openraft's
/// real failures.
const DEFAULT_LOG: &str = "info,openraft=off";

/// The modules that write log lines and had no folder in 0.1.0, each with its folder. Filters may use the old paths.
const MOVED_MODULES: [(&str, &str); 10] = [
    ("certificate", "connections"),
    ("client_connections", "connections"),
    ("expiry_ticker", "replica"),
    ("file_owner", "files"),
    ("refused_callers", "connections"),
    ("restore", "offline"),
    ("restored_tokens", "offline"),
    ("server", "start"),
    ("signals", "start"),
    ("traces", "telemetry"),
];

/// Changes the filter of the log.
pub struct LogLevel(reload::Handle<Targets, Registry>);

impl LogLevel {
    /// Uses the filter `wanted`, or the default if it is empty. Logs a change.
    pub fn set(&self, wanted: &str) {
        let (filter, problem) = log_filter(wanted);
        if self.0.clone_current().as_ref() == Some(&filter) {
            return;
        }
        let wanted = or_default(wanted);
        match self.0.reload(filter) {
            Ok(()) => tracing::warn!(target: ALWAYS, problem, "the log level is now `{wanted}`"),
            Err(error) => tracing::error!(target: ALWAYS, %error, "cannot change the log level"),
        }
    }
}

/// Fails if a filter probably has a mistake.
pub fn check_log_level(wanted: &str) -> anyhow::Result<()> {
    if log_filter(wanted).1.is_some() {
        bail!(
            "`log_level` must be off, error, warn, info, debug or trace, with optional levels for modules, as in \
             `info,raft_core=debug`"
        );
    }
    Ok(())
}

/// Starts logging to standard error: as text on a terminal, as JSON otherwise. `PALISADE_LOG` sets the first filter.
/// Also returns the recorder for the spans of traces.
pub fn init_logging(queue: Option<&LogQueue>) -> (LogLevel, SpanRecorder) {
    let wanted = std::env::var("PALISADE_LOG").unwrap_or_default();
    let (filter, problem) = log_filter(&wanted);
    let (filter, handle) = reload::Layer::new(filter);
    let writer = match queue {
        Some(queue) => BoxMakeWriter::new(queue.writer.clone()),
        None => BoxMakeWriter::new(log_output),
    };
    let output = tracing_subscriber::fmt::layer().with_writer(writer);
    let output = if std::io::stderr().is_terminal() {
        output.boxed()
    } else {
        output.json().flatten_event(true).boxed()
    };
    let recorder = SpanRecorder::default();
    let is_logged = filter_fn(|metadata| !traces::is_our_span(metadata));
    tracing_subscriber::registry()
        .with(output.with_filter(filter.and(is_logged)))
        .with(recorder.layer())
        .init();
    if let Some(problem) = problem {
        tracing::warn!(target: ALWAYS, "PALISADE_LOG: {problem}");
    }
    (LogLevel(handle), recorder)
}

pub fn log_output() -> Box<dyn Write + Send> {
    if io::stderr().is_terminal() {
        Box::new(TerminalLog)
    } else {
        Box::new(io::stderr())
    }
}

/// Writes log lines to a terminal, without the invisible characters that names from users may contain. Escape
/// characters stay, because only the log's own colours use them: `tracing_subscriber` replaces them in values.
struct TerminalLog;

impl Write for TerminalLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        let shown = printable_except(&text, |c| c == '\u{1b}');
        io::stderr().write_all(shown.as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// Parses a log filter. Also returns a warning if the filter probably has a mistake.
fn log_filter(wanted: &str) -> (Targets, Option<String>) {
    let mut only_modules = Vec::new();
    let directives = or_default(wanted)
        .split(',')
        .map(str::trim)
        .filter(|it| !it.is_empty())
        .map(|directive| match directive.split_once('=') {
            Some((module, level)) => format!(
                "{}={}",
                current_path(module.trim()),
                level_name(level.trim())
            ),
            None => {
                let level = level_name(directive);
                if level.parse::<LevelFilter>().is_err() {
                    only_modules.push(directive);
                }
                current_path(level)
            }
        })
        .collect::<Vec<_>>()
        .join(",");
    let (filter, problem) = match directives.parse::<Targets>() {
        Ok(filter) if only_modules.is_empty() || filter.default_level().is_some() => (filter, None),
        Ok(filter) => {
            let problem = format!(
                "`{}` is not a log level, so only modules of this name are logged. Levels are off, error, warn, info, \
                 debug and trace",
                only_modules.join(",")
            );
            (filter, Some(problem))
        }
        Err(error) => {
            let default = DEFAULT_LOG.parse::<Targets>().unwrap_or_default();
            (default, Some(format!("ignored: {error}")))
        }
    };
    (filter.with_target(ALWAYS, LevelFilter::WARN), problem)
}

fn or_default(wanted: &str) -> &str {
    match unquote(wanted) {
        "" => DEFAULT_LOG,
        wanted => wanted,
    }
}

/// Translates the names that other programs use for log levels.
fn level_name(level: &str) -> &str {
    match level.to_ascii_lowercase().as_str() {
        "warning" => "warn",
        "err" | "critical" | "fatal" => "error",
        "information" => "info",
        _ => level,
    }
}

/// Translates the path that a module had in 0.1.0. Returns any other text as it is.
fn current_path(module: &str) -> String {
    let path = module.strip_prefix("lock_service::").unwrap_or_default();
    let first = path.split("::").next();
    match MOVED_MODULES.iter().find(|(name, _)| Some(*name) == first) {
        Some((_, folder)) => format!("lock_service::{folder}::{path}"),
        None => module.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn log_filter_takes_the_usual_names_of_levels() {
        for (wanted, logs_warnings, logs_info, is_doubtful) in [
            ("", true, true, false),
            ("warning", true, false, false),
            ("\"WARN\"", true, false, false),
            ("err", false, false, false),
            ("off", false, false, false),
            ("error, lock_service = info", true, true, false),
            ("lock_service", true, true, true),
            ("verbose", false, false, true),
            ("a=b", true, true, true),
        ] {
            let (filter, problem) = log_filter(wanted);
            let logs = |level| filter.would_enable("lock_service::start::server", &level);
            assert_eq!(logs(Level::WARN), logs_warnings, "{wanted}");
            assert_eq!(logs(Level::INFO), logs_info, "{wanted}");
            assert_eq!(problem.is_some(), is_doubtful, "{wanted}: {problem:?}");
            assert!(filter.would_enable(ALWAYS, &Level::ERROR), "{wanted}");
        }
    }

    #[test]
    fn log_filter_takes_the_old_paths_of_modules() {
        let (filter, _) = log_filter("warn,lock_service::server=debug,lock_service::redis=info");
        assert!(filter.would_enable("lock_service::start::server", &Level::DEBUG));
        assert!(filter.would_enable("lock_service::redis", &Level::INFO));
        assert!(!filter.would_enable("lock_service::start::signals", &Level::INFO));
    }
}

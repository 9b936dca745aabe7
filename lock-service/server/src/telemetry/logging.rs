//! Writes the log to standard error, with the level that the settings or `PALISADE_LOG` give.

use std::io::{self, IsTerminal, Write};

use anyhow::{Context, ensure};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::{FilterExt, Targets, filter_fn};
use tracing_subscriber::fmt::format::{FormatFields, debug_fn};
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::prelude::*;
use tracing_subscriber::{Registry, reload};
use user_input::{printable, printable_json, unquote};

use super::log_queue::{ALWAYS, LogQueue};
use super::traces::{self, SpanRecorder};

/// The target of audit records.
const AUDIT: &str = "audit";

/// Changes the filter of the log.
pub struct LogLevel(reload::Handle<Targets, Registry>);

impl LogLevel {
    /// Sets the first level of this process. An invalid one is only a warning, because released nodes start with it.
    pub fn set_at_start(&self, wanted: &str) {
        match log_filter(wanted) {
            Ok(filter) => _ = self.replace(filter),
            Err(error) => tracing::warn!(target: ALWAYS, "using the default log level: {error:#}"),
        }
    }

    /// Changes the level of a running node, and logs a change. If `wanted` is invalid, the level stays as it is.
    pub fn change(&self, wanted: &str) {
        match log_filter(wanted) {
            Ok(filter) => {
                if self.replace(filter.clone()) {
                    tracing::warn!(target: ALWAYS, "the log level is now `{filter}`");
                }
            }
            Err(error) => tracing::error!(target: ALWAYS, "the log level is unchanged: {error:#}"),
        }
    }

    /// Returns whether the filter has changed.
    fn replace(&self, filter: Targets) -> bool {
        let report = |error: &reload::Error| tracing::error!(target: ALWAYS, %error, "cannot change the log level");
        self.0.clone_current().as_ref() != Some(&filter)
            && self.0.reload(filter).inspect_err(report).is_ok()
    }
}

/// Starts logging to standard error, with the default level: as text on a terminal, as JSON otherwise. Also returns the
/// recorder for the spans of traces.
pub fn init_logging(queue: Option<&LogQueue>) -> (LogLevel, SpanRecorder) {
    let (filter, handle) = reload::Layer::new(with_fixed_levels(default_levels()));
    let writer = match queue {
        Some(queue) => BoxMakeWriter::new(queue.writer.clone()),
        None => BoxMakeWriter::new(log_output),
    };
    let output = tracing_subscriber::fmt::layer().with_writer(writer);
    let output = if std::io::stderr().is_terminal() {
        output.fmt_fields(printable_fields()).boxed()
    } else {
        output.json().flatten_event(true).boxed()
    };
    let recorder = SpanRecorder::default();
    let is_logged = filter_fn(|metadata| !traces::is_our_span(metadata));
    tracing_subscriber::registry()
        .with(output.with_filter(filter.and(is_logged)))
        .with(recorder.layer())
        .init();
    (LogLevel(handle), recorder)
}

pub fn log_output() -> Box<dyn Write + Send> {
    if io::stderr().is_terminal() {
        Box::new(io::stderr())
    } else {
        Box::new(JsonLog)
    }
}

/// Escapes hidden characters in all values. `tracing_subscriber` escapes only some of them, and only in the message.
fn printable_fields() -> impl for<'a> FormatFields<'a> {
    let fields = debug_fn(|line, field, value| {
        if field.name() != "message" {
            write!(line, "{field}=")?;
        }
        line.write_str(&printable(&format!("{value:?}")))
    });
    fields.delimited(" ")
}

/// Escapes the hidden characters that JSON allows in strings, because people read these lines on terminals too.
struct JsonLog;

impl Write for JsonLog {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(line);
        io::stderr().write_all(printable_json(&text).as_bytes())?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        io::stderr().flush()
    }
}

/// openraft logs every heartbeat, and errors during a clean stop. The node itself logs openraft's real failures.
fn default_levels() -> Targets {
    Targets::new()
        .with_default(LevelFilter::INFO)
        .with_target("openraft", LevelFilter::OFF)
}

/// Adds the levels that no setting can change.
fn with_fixed_levels(filter: Targets) -> Targets {
    filter
        .with_target(ALWAYS, LevelFilter::WARN)
        .with_target(AUDIT, LevelFilter::INFO)
}

/// Parses the setting `log_level`, and adds it to the defaults.
pub fn log_filter(wanted: &str) -> anyhow::Result<Targets> {
    let directives = unquote(wanted).split(',').map(str::trim);
    let has_level = directives.clone().any(|it| parse_level(it).is_ok());
    let add = |filter: Targets, directive: &str| {
        anyhow::Ok(match (directive.split_once('='), parse_level(directive)) {
            (Some((module, level)), _) => {
                filter.with_target(parse_module(module.trim())?, parse_level(level.trim())?)
            }
            // A module without a level logs everything. If there is no level at all, the word is a mistyped one.
            (None, Err(_)) if has_level => {
                filter.with_target(parse_module(directive)?, LevelFilter::TRACE)
            }
            (None, level) => filter.with_default(level?),
        })
    };
    directives
        .filter(|it| !it.is_empty())
        .try_fold(default_levels(), add)
        .map(with_fixed_levels)
        .context(
            "`log_level` must be off, error, warn, info, debug or trace, with optional levels for modules, as in \
             `info,raft_core=debug`",
        )
}

fn parse_level(text: &str) -> anyhow::Result<LevelFilter> {
    // `LevelFilter` reads an empty text as `error`.
    let level = level_name(text).parse().ok().filter(|_| !text.is_empty());
    level.with_context(|| format!("`{text}` is not a level"))
}

fn parse_module(text: &str) -> anyhow::Result<String> {
    let is_name = |name: &str| {
        !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
    };
    let mut names = text.trim_end_matches("::").split("::");
    ensure!(names.all(is_name), "`{text}` is not the name of a module");
    Ok(text.to_owned())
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

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn no_value_in_the_log_controls_a_terminal() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().fmt_fields(printable_fields());
        let log = log.with_ansi(false).with_writer(file.reopen().unwrap());
        let text = "\u{1b}[2J\u{202e}";
        tracing::subscriber::with_default(log.finish(), || tracing::info!(%text, "of {text}"));
        let line = std::fs::read_to_string(&file).unwrap();
        let expected = r"of \u{1b}[2J\u{202e} text=\u{1b}[2J\u{202e}";
        assert!(line.trim_end().ends_with(expected), "{line:?}");
    }

    #[test]
    fn log_filter_adds_to_the_defaults() {
        use LevelFilter as L;
        for (wanted, service, raft_core, openraft) in [
            ("", L::INFO, L::INFO, L::OFF),
            ("info", L::INFO, L::INFO, L::OFF),
            ("trace,", L::TRACE, L::TRACE, L::OFF),
            ("warning", L::WARN, L::WARN, L::OFF),
            ("\"WARN\"", L::WARN, L::WARN, L::OFF),
            ("err", L::ERROR, L::ERROR, L::OFF),
            ("off,audit=off,palisaded=off", L::OFF, L::OFF, L::OFF),
            ("info,raft_core=debug", L::INFO, L::DEBUG, L::OFF),
            ("raft_core::=debug", L::INFO, L::DEBUG, L::OFF),
            ("raft_core,warn", L::WARN, L::TRACE, L::OFF),
            ("error, lock_service = info", L::INFO, L::ERROR, L::OFF),
            ("info,openraft=error", L::INFO, L::INFO, L::ERROR),
            ("openraft::core=debug", L::INFO, L::INFO, L::DEBUG),
        ] {
            let filter = log_filter(wanted).unwrap();
            let level_of = |target| {
                let levels = [
                    Level::TRACE,
                    Level::DEBUG,
                    Level::INFO,
                    Level::WARN,
                    Level::ERROR,
                ];
                L::from(
                    levels
                        .into_iter()
                        .find(|it| filter.would_enable(target, it)),
                )
            };
            let targets = [
                "lock_service::start",
                "raft_core::node",
                "openraft::core",
                AUDIT,
                ALWAYS,
            ];
            let expected = [service, raft_core, openraft, L::INFO, L::WARN];
            assert_eq!(targets.map(level_of), expected, "{wanted}");
        }
    }

    #[test]
    fn log_filter_names_the_mistake() {
        for (wanted, mistake) in [
            ("verbose", "`verbose` is not a level"),
            ("info debug", "`info debug` is not a level"),
            ("a=b", "`b` is not a level"),
            ("raft_core=", "`` is not a level"),
            ("raft_core=debug info", "`debug info` is not a level"),
            ("info raft_core=debug", "`info raft_core` is not the name"),
            ("info;raft_core=debug", "`info;raft_core` is not the name"),
            ("info:raft_core=debug", "`info:raft_core` is not the name"),
            ("info,raft-core=debug", "`raft-core` is not the name"),
            ("info,raft_core:debug", "`raft_core:debug` is not the name"),
            ("audit[{by}]=off", "`audit[{by}]` is not the name"),
            ("=debug", "`` is not the name"),
        ] {
            let error = format!("{:#}", log_filter(wanted).unwrap_err());
            assert!(error.contains(mistake), "{wanted}: {error}");
        }
    }
}

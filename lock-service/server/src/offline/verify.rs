//! `palisaded verify`: shows and checks the data directory of a stopped node, or a backup, without changing it.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use humantime::format_rfc3339_seconds;
use lock_api::majority_of;
use raft_core::{BackupInfo, Inspection, LogPosition, StartError};
use serde_json::{Value, json};

use crate::files::file_owner::FileOwner;
use crate::replica::advice::{AFTER_DIVERGENCE, explain_error, has_diverged};
use crate::replica::machine::LockMachine;
use crate::replica::node_context::NodeContext;
use crate::settings::config::data_directory;
use crate::settings::setting_values as values;

#[derive(Args, Clone, Debug)]
pub struct VerifyArgs {
    /// Data directory of a stopped node [default: `data_dir` in --config, or ./palisade-data]
    #[arg(long, env = "PALISADE_DATA_DIR", value_name = "DIR", value_parser = values::path())]
    data_dir: Option<PathBuf>,

    /// Settings of the node, which name its data directory
    #[arg(long, env = "PALISADE_CONFIG", value_name = "FILE", value_parser = values::path())]
    config: Option<PathBuf>,

    /// Check this backup instead of a data directory
    #[arg(long, value_name = "FILE")]
    backup: Option<PathBuf>,

    /// Print JSON
    #[arg(long)]
    json: bool,
}

/// The result of a check; also the process's exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display)]
#[strum(serialize_all = "lowercase")]
#[repr(u8)]
pub enum Soundness {
    /// No problem was found.
    Sound = 0,
    /// A node cannot start with this data.
    Damaged = 1,
    /// The data cannot be checked: it is in use, missing or not readable.
    #[strum(to_string = "not checked")]
    Unknown = 2,
}

/// Checks a data directory or a backup, and prints the result. It checks the checksums, the order of the log, the
/// synced mark, and whether this build can read all commands and the snapshot. Unless the output is JSON, problems go
/// to standard error. Fails with [`io::ErrorKind::InvalidInput`] if --config cannot be used. Blocking.
pub fn verify(args: &VerifyArgs, out: &mut dyn Write) -> io::Result<Soundness> {
    let machine = LockMachine::new(NodeContext::default());
    let (kind, path, seen) = match &args.backup {
        None => {
            let data_dir = data_directory(args.data_dir.as_deref(), args.config.as_deref())
                .map_err(|error| {
                    io::Error::new(io::ErrorKind::InvalidInput, format!("{error:#}"))
                })?;
            let _owner = FileOwner::of(&data_dir);
            let mut seen = raft_core::verify(&data_dir, &machine);
            if let Ok(seen) = &mut seen
                && let Some(last) = seen.problems.last_mut()
                && has_diverged(&data_dir)
            {
                *last = format!("{last}. {AFTER_DIVERGENCE}");
            }
            ("data_dir", data_dir, seen.map(describe))
        }
        Some(path) => {
            let seen = raft_core::verify_backup(path, &machine);
            ("backup", path.clone(), seen.map(describe_backup))
        }
    };
    let (soundness, seen) = match seen {
        Ok(seen) if seen.problems.is_empty() => (Soundness::Sound, seen),
        Ok(seen) => (Soundness::Damaged, seen),
        Err(error) => {
            let soundness = match &error {
                StartError::Storage(io) if io.kind() == io::ErrorKind::InvalidData => {
                    Soundness::Damaged
                }
                _ => Soundness::Unknown,
            };
            let seen = Description {
                json: json!({}),
                lines: Vec::new(),
                problems: vec![explain_error(&error)],
            };
            (soundness, seen)
        }
    };
    if args.json {
        let mut body = seen.json;
        body[kind] = json!(path);
        body["verdict"] = json!(soundness.to_string());
        body["problems"] = json!(seen.problems);
        serde_json::to_writer_pretty(&mut *out, &body)?;
        writeln!(out)?;
        return Ok(soundness);
    }
    let kind = kind.replace("data_dir", "directory");
    writeln!(out, "{kind:12}{}", path.display())?;
    for (name, value) in seen.lines {
        writeln!(out, "{name:12}{value}")?;
    }
    for problem in seen.problems {
        // Use standard error, because scripts often discard standard output, and cron mails standard error.
        let _ = writeln!(io::stderr(), "problem     {problem}");
    }
    writeln!(out, "{soundness}")?;
    Ok(soundness)
}

/// The result of a check, as JSON for programs and as lines for people.
struct Description {
    json: Value,
    lines: Vec<(&'static str, String)>,
    problems: Vec<String>,
}

fn describe_backup(info: BackupInfo) -> Description {
    let members = info.members.iter().map(|(node, member)| {
        json!({
            "node_id": node.to_string(),
            "name": member.name,
        })
    });
    let taken = UNIX_EPOCH + Duration::from_millis(info.taken_unix_ms);
    let last = format!("index {} (term {})", info.index, info.term);
    Description {
        json: json!({
            "cluster_id": info.cluster.to_string(),
            "node_id": info.node.to_string(),
            "last": {"term": info.term, "index": info.index},
            "members": members.collect::<Vec<_>>(),
            "taken_unix_ms": info.taken_unix_ms,
        }),
        lines: vec![
            ("cluster", info.cluster.to_string()),
            ("made by", info.node.to_string()),
            ("last entry", last),
            ("taken", format_rfc3339_seconds(taken).to_string()),
        ],
        problems: Vec::new(),
    }
}

/// What an intact data directory can be used for.
fn purpose(seen: &Inspection) -> String {
    let Some(membership) = seen.membership.as_ref().filter(|_| seen.cluster.is_some()) else {
        return "starting its node for the first time, because nothing is stored yet".to_owned();
    };
    let voters = membership
        .members
        .keys()
        .filter(|node| membership.is_voter(**node))
        .count();
    match voters {
        _ if !membership.is_voter(seen.node) => {
            "starting its node, a learner, while a quorum of voters is running".to_owned()
        }
        1 => "starting its node, which is the only voter".to_owned(),
        _ => format!(
            "starting its node, which serves while {} of {voters} voters run. If the others are permanently lost, \
             restore a new cluster from it: `palisaded backup`",
            majority_of(voters)
        ),
    }
}

fn describe(seen: Inspection) -> Description {
    // First the text for people: who the node is, and which members it knows.
    let (mut members, mut lines) = (Vec::new(), vec![("node", seen.node.to_string())]);
    let or_none = |value: Option<String>| value.unwrap_or_else(|| "none".to_owned());
    let cluster = seen.cluster.map(|cluster| cluster.to_string());
    let known = cluster.clone().unwrap_or_else(|| "none yet".to_owned());
    lines.push(("cluster", known));
    let vote = seen
        .vote
        .map(|vote| format!("term {} for {}", vote.term, vote.node));
    lines.push(("vote", or_none(vote)));
    if let Some(membership) = &seen.membership {
        for (node, member) in &membership.members {
            let voter = membership.is_voter(*node);
            members.push(json!({
                "node_id": node.to_string(),
                "name": member.name,
                "peer_address": member.peer_address,
                "http_address": member.service_address,
                "voter": voter,
            }));
            let line = format!(
                "{node} {} peers {} http {} {}",
                member.name,
                member.peer_address,
                member.service_address,
                if voter { "voter" } else { "learner" }
            );
            lines.push(("member", line));
        }
    }
    // Then what the node has stored: the log, the synced mark and the snapshot.
    let json = |at: Option<LogPosition>| at.map(|at| json!({"term": at.term, "index": at.index}));
    let text = |at: Option<LogPosition>| {
        or_none(at.map(|at| format!("index {} (term {})", at.index, at.term)))
    };
    let mark = seen.mark.map(|mark| {
        let spoiled = if mark.one_slot_spoiled {
            "; one of its two copies is invalid (an interrupted write, or corruption)"
        } else {
            ""
        };
        format!(
            "entries below {}, vote of term {}{spoiled}",
            mark.synced_below, mark.vote_term
        )
    });
    let snapshot = seen.snapshot.as_ref().map(|snapshot| {
        let (last, path) = (text(snapshot.last), snapshot.path.display());
        format!("up to {last}, {} bytes, {path}", snapshot.bytes)
    });
    lines.extend([
        ("first entry", text(seen.first)),
        ("last entry", text(seen.last)),
        ("purged", text(seen.purged)),
        ("committed", format!("{} at least", text(seen.committed))),
        ("synced mark", or_none(mark)),
        ("snapshot", or_none(snapshot)),
    ]);
    // Explain what is unusual, and say for what a sound directory can be used.
    if seen.torn_tail {
        let note = "the write-ahead log ends with an incomplete record after the synced mark, which is normal after a \
                    crash";
        lines.push(("note", note.to_owned()));
    }
    if seen.problems.is_empty() {
        lines.push(("usable for", purpose(&seen)));
    }
    // The same as JSON, for programs.
    let json = json!({
        "node_id": seen.node.to_string(),
        "cluster_id": cluster,
        "vote": seen.vote.map(|vote| json!({
            "term": vote.term,
            "node_id": vote.node.to_string(),
        })),
        "members": members,
        "log": {
            "first": json(seen.first),
            "last": json(seen.last),
            "purged": json(seen.purged),
            "committed": json(seen.committed),
            "torn_tail": seen.torn_tail,
        },
        "synced_mark": seen.mark.map(|mark| json!({
            "vote_term": mark.vote_term,
            "synced_below": mark.synced_below,
            "one_slot_spoiled": mark.one_slot_spoiled,
        })),
        "snapshot": seen.snapshot.map(|snapshot| json!({
            "path": snapshot.path,
            "last": json(snapshot.last),
            "bytes": snapshot.bytes,
        })),
    });
    Description {
        json,
        lines,
        problems: seen.problems,
    }
}

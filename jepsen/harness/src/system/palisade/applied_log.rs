//! Reads the files in which Palisade's nodes record the entries that they apply (`palisaded serve --record-applied`).

use std::path::Path;

use jepsen_checker::Position;
use lock_specification::{AppliedLog, Event, EventKind};

use crate::system::LockEvent;

/// Reads one file for each pair of node name and path. A node that was never started has no file.
pub(crate) fn read<'a>(
    files: impl IntoIterator<Item = (&'a str, &'a Path)>,
) -> std::io::Result<AppliedLog> {
    let mut applied = AppliedLog::default();
    for (node, file) in files {
        match std::fs::read(file) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
            record => applied.add(node, &String::from_utf8_lossy(&record?)),
        }
    }
    Ok(applied)
}

/// Converts an event of the log to the form in which a subscription receives it.
pub(crate) fn lock_event(event: &Event) -> LockEvent {
    let (kind, token, request) = match &event.kind {
        EventKind::Queued { request, .. } => ("queued", None, Some(request)),
        EventKind::Granted { token, request, .. } => ("granted", Some(token), Some(request)),
        EventKind::WaitEnded { request, .. } => ("wait_ended", None, Some(request)),
        EventKind::Released { token, .. } => ("released", Some(token), None),
        EventKind::Expired { token, .. } => ("expired", Some(token), None),
        EventKind::Forced { token, .. } => ("forced", Some(token), None),
        EventKind::Updated { token, .. } => ("updated", Some(token), None),
    };
    LockEvent {
        position: position(event.position),
        kind: kind.to_owned(),
        lock: event.kind.lock().as_str().to_owned(),
        token: token.map(|token| token.0),
        lease: Some(event.kind.lease().to_string()),
        request: request.map(|request| request.as_str().to_owned()),
    }
}

pub(crate) fn position(of: lock_specification::Position) -> Position {
    Position {
        index: of.index,
        ordinal: of.ordinal,
    }
}

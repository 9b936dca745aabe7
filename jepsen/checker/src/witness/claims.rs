//! Sorts the calls by the log positions that their answers claim, and compares this order with the log and real time.

use rustc_hash::FxHashMap;

use super::{LogDump, WitnessReport, WitnessVerdict, describe};
use crate::check_report::name;
use crate::{
    History, Moment, OperationId, OperationOutcome, Origin, Position, Problem, Specification,
};

/// A call in the claimed order.
#[derive(Clone, Copy)]
pub(super) struct Place {
    pub(super) position: Position,
    /// Whether the call only reads. At the same position, such a call comes after the call that changes the state.
    is_read_only: bool,
    pub(super) operation: OperationId,
    /// The index of the call's problem. `call` is the index of the call within that problem.
    pub(super) part: u32,
    pub(super) call: u32,
    pub(super) invoked: Moment,
    pub(super) returned: Option<Moment>,
}

/// For every request id of the history: its positions in the log, each with whether an operation has claimed it.
type Requests<'h> = FxHashMap<&'h str, Vec<(Position, bool)>>;

/// Returns all calls that took effect, in the claimed order.
pub(super) fn find_order<S: Specification>(
    history: &History,
    log: &LogDump,
    problems: &[Problem<S>],
    report: &mut WitnessReport,
) -> Result<Vec<Place>, WitnessVerdict> {
    let mut requests = find_requests(history, log)?;
    let mut places = Vec::with_capacity(history.operations().len());
    let mut unknown = Vec::new();
    for (part, problem) in (0..).zip(problems) {
        for (call, timed) in (0..).zip(&problem.calls) {
            let Origin::Operation(id) = timed.origin else {
                continue;
            };
            let operation = history.operation(id);
            let claimed = history.position(operation);
            let place = Place {
                position: claimed.unwrap_or_default(),
                is_read_only: problem.specification.is_read_only(&timed.call),
                operation: id,
                part,
                call,
                invoked: timed.invoked,
                returned: timed.returned,
            };
            if claimed.is_some() {
                claim(history, &mut requests, &place)?;
                places.push(place);
            } else if operation.outcome != OperationOutcome::Info {
                let name = name(history, id);
                let words = format!("the response to operation {name} carries no position");
                return Err(WitnessVerdict::Unknown(words));
            } else if !place.is_read_only {
                // Read-only calls are left out: without an answer, they prove nothing.
                unknown.push(place);
            }
        }
    }
    // If a request was sent several times, the earliest delivery gets the first unclaimed log entry.
    unknown.sort_by_key(|place| place.invoked);
    for mut place in unknown {
        let why = |why: &str| {
            let name = name(history, place.operation);
            let words = format!("it is unknown whether operation {name} took effect: {why}");
            Err(WitnessVerdict::Unknown(words))
        };
        let Some(request) = history.request(history.operation(place.operation)) else {
            return why("it has no request id");
        };
        let mut entries = requests.get_mut(&**request).into_iter().flatten();
        if let Some((position, is_claimed)) = entries.find(|(_, is_claimed)| !*is_claimed) {
            *is_claimed = true;
            place.position = *position;
            places.push(place);
            report.unknown_applied += 1;
        } else if log.first_index > 1 {
            return why("the dump does not begin with the first entry of the log");
        } else {
            report.unknown_dropped += 1;
        }
    }
    report.placed = places.len();
    places.sort_by_key(|place| (place.position, place.is_read_only, place.invoked));
    check_order(history, &places)?;
    Ok(places)
}

/// Groups the log entries by request id. Fails if the log has an entry that no operation of the history requested.
fn find_requests<'h>(history: &'h History, log: &LogDump) -> Result<Requests<'h>, WitnessVerdict> {
    let mut requests: Requests<'_> = history
        .operations()
        .iter()
        .filter_map(|operation| history.request(operation))
        .map(|request| (&**request, Vec::new()))
        .collect();
    for entry in &log.entries {
        let request = entry.request.as_deref();
        let Some(known) = request.and_then(|request| requests.get_mut(request)) else {
            return Err(WitnessVerdict::Unknown(format!(
                "the log has {} at {}, request {}, which is not in the history",
                entry.command.as_deref().unwrap_or("an entry"),
                entry.position,
                request.unwrap_or("without id"),
            )));
        };
        known.push((entry.position, false));
    }
    Ok(requests)
}

/// Marks the operation's log entry as claimed. Fails if it is not at the answered position. Reads need no log entry.
fn claim(
    history: &History,
    requests: &mut Requests<'_>,
    place: &Place,
) -> Result<(), WitnessVerdict> {
    let (id, position) = (place.operation, place.position);
    let request = history.request(history.operation(id));
    let entries = request
        .and_then(|request| requests.get_mut(&**request))
        .map(Vec::as_mut_slice)
        .unwrap_or_default();
    if let Some((_, is_claimed)) = entries.iter_mut().find(|(at, _)| *at == position) {
        *is_claimed = true;
        return Ok(());
    }
    if place.is_read_only && entries.is_empty() {
        return Ok(());
    }
    if request.is_none() {
        let words = "has no request id to find it in the log by";
        let words = format!("operation #{} {words}", id.0);
        return Err(WitnessVerdict::Unknown(words));
    }
    let positions: Vec<String> = entries.iter().map(|(at, _)| at.to_string()).collect();
    let in_log = match &positions[..] {
        [] => "does not have its request".to_owned(),
        positions => format!("has its request at {}", positions.join(", ")),
    };
    Err(WitnessVerdict::Refuted(format!(
        "{} got a response as of position {position}, but the log {in_log}",
        describe(history, id)
    )))
}

/// Fails if two operations changed the state at the same position. Also fails if operation A ended before operation B
/// began, but A comes after B in the claimed order.
fn check_order(history: &History, places: &[Place]) -> Result<(), WitnessVerdict> {
    for pair in places.windows(2) {
        if pair[0].position == pair[1].position && !pair[1].is_read_only {
            let [one, other] = [0, 1].map(|at: usize| describe(history, pair[at].operation));
            let position = pair[0].position;
            let words = format!("{one} and {other} both claim position {position}");
            return Err(WitnessVerdict::Refuted(words));
        }
    }
    // Of the operations seen so far, those that began last: of all, and of each client.
    let Some(mut latest) = places.first() else {
        return Ok(());
    };
    let mut latest_of_clients: FxHashMap<u64, &Place> = FxHashMap::default();
    for place in places {
        let operation = history.operation(place.operation);
        let of_client = latest_of_clients.entry(operation.client).or_insert(place);
        for latest in [&mut latest, of_client] {
            if history.precedes(operation, history.operation(latest.operation)) {
                return Err(WitnessVerdict::Refuted(format!(
                    "{} had completed before {} began, but claims position {}, after its {}",
                    describe(history, place.operation),
                    describe(history, latest.operation),
                    place.position,
                    latest.position
                )));
            }
            if place.invoked > latest.invoked {
                *latest = place;
            }
        }
    }
    Ok(())
}

//! Decides whether two machines hold different states.
//!
//! The user's view and the bytes of `freeze_for_comparison` must be equal. Without both, only the snapshots are left,
//! and those of a correct machine may differ: a hash map is written in its own order, and a snapshot may be compressed
//! or hold the time of day. So a difference of snapshots counts only if it is *steady*: each machine, and each machine
//! that is restored from it, writes the same again and again.

use std::any::Any;

use super::machines::{Machines, freeze_for_comparison, restore, snapshot, write};
use super::view_difference::describe_views;
use super::violation::{Cause, Violation, catch};
use crate::machine::StateMachine;

/// How often snapshots are written to see whether they are steady. A hash map with two keys has the same order as
/// before in every second round.
const ROUNDS: usize = 32;
/// How many bytes before and after a difference are shown.
const CONTEXT_BYTES: usize = 24;

/// How two machines came to their states.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Histories {
    /// Both have applied all commands.
    Same,
    /// A machine may come from a snapshot. A heap, or a hash map with a fixed hasher, may then have another order.
    Different,
}

/// Describes how the states differ. `None` if nothing shows that they do.
pub(super) fn difference<M: StateMachine>(
    machines: &Machines<M>,
    pair: [&M; 2],
    histories: Histories,
) -> Result<Option<String>, Violation> {
    if let Some(view) = &machines.view {
        let [one, other] = catch(Cause::TestFunction, "the view", || pair.map(&**view))?;
        if !one.equals(&*other as &dyn Any) {
            return Ok(Some(describe_views(&*one, &*other)));
        }
    }
    match difference_for_comparison(pair[0], pair[1])? {
        Some(found) => Ok(found),
        None if machines.view.is_some() => Ok(None),
        None => difference_of_snapshots(machines, pair, histories),
    }
}

/// Describes how the results of `freeze_for_comparison` differ, if they do. `None` unless both machines have one.
pub(super) fn difference_for_comparison(
    one: &impl StateMachine,
    other: &impl StateMachine,
) -> Result<Option<Option<String>>, Violation> {
    let frozen = freeze_for_comparison(one)?.zip(freeze_for_comparison(other)?);
    let Some((one, other)) = frozen else {
        return Ok(None);
    };
    let (one, other) = (write(one)?, write(other)?);
    let what = "the results of `freeze_for_comparison`";
    Ok(Some(
        (one != other).then(|| describe_bytes(what, &one, &other)),
    ))
}

fn difference_of_snapshots<M: StateMachine>(
    machines: &Machines<M>,
    [one, other]: [&M; 2],
    histories: Histories,
) -> Result<Option<String>, Violation> {
    let (first, second) = (snapshot(one)?, snapshot(other)?);
    let only_order_differs = count_bytes(&first) == count_bytes(&second);
    let may_order_differ = histories == Histories::Different || machines.stores_responses;
    if first == second || (only_order_differs && may_order_differ) {
        return Ok(None);
    }
    let is_alike = |before: &[u8], now: &[u8]| {
        before == now || (!only_order_differs && count_bytes(before) == count_bytes(now))
    };
    let rewrite = |bytes: &[u8]| snapshot(&restore(&machines.empty()?, bytes)?);
    let rewritten = [rewrite(&first)?, rewrite(&second)?];
    for _ in 0..ROUNDS {
        let is_steady = is_alike(&first, &snapshot(one)?)
            && is_alike(&second, &snapshot(other)?)
            && is_alike(&rewritten[0], &rewrite(&first)?)
            && is_alike(&rewritten[1], &rewrite(&second)?);
        if !is_steady {
            return Ok(None);
        }
    }
    Ok(Some(format!(
        "{} (a `view` shows more, and is compared instead of the snapshots)",
        describe_bytes("their snapshots", &first, &second)
    )))
}

/// How often each byte occurs. This does not depend on the order in which a map is written.
fn count_bytes(bytes: &[u8]) -> [usize; 256] {
    let mut counts = [0; 256];
    for byte in bytes {
        counts[usize::from(*byte)] += 1;
    }
    counts
}

fn describe_bytes(what: &str, one: &[u8], other: &[u8]) -> String {
    let at = one.iter().zip(other).take_while(|(a, b)| a == b).count();
    let excerpt = |bytes: &[u8]| {
        let around = at.saturating_sub(CONTEXT_BYTES)..bytes.len().min(at + CONTEXT_BYTES);
        bytes[around]
            .escape_ascii()
            .to_string()
            .replace("\\\"", "\"")
    };
    let (one, other) = (excerpt(one), excerpt(other));
    format!("{what} differ from byte {at}: `{one}` and `{other}`")
}

//! Chooses the faults of a run from `--nemesis`, from what the system promises to survive, and from what this machine has.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use itertools::Itertools;

use crate::command::error_text;
use crate::nemesis::{Fault, select};
use crate::system::System;

/// With `all` or without `--nemesis`, a valid run needs only these groups. A slow system has no time for all others.
const MAIN_GROUPS: [&str; 3] = ["partition", "kill", "pause"];

/// Returns the faults to inject, and the names of the faults and groups that must count. If `asked` names a group, each
/// of its kinds must count. Adds notes to `left_out`.
pub(super) fn choose_faults(
    asked: &[String],
    system: &System,
    nodes: usize,
    left_out: &mut Vec<String>,
) -> Result<(Vec<Fault>, Vec<String>)> {
    let promised = system.faults.as_deref().map(select).transpose();
    let promised = promised.with_context(|| format!("the faults of {}", system.name))?;
    let offered = |fault: Fault| check_offered(fault, system, promised.as_deref());
    let is_named = |name: &&String| *name != "all" && *name != "none";
    for name in asked.iter().filter(is_named) {
        let faults = select(std::slice::from_ref(name))?;
        let mut refused = faults.iter().map(|fault| offered(*fault).err());
        if let Some(Some(why)) = refused.next()
            && refused.all(|why| why.is_some())
        {
            bail!("--nemesis {name}: {why:#}");
        }
    }
    let mut faults = select(asked)?;
    if asked.is_empty() {
        // Nobody has asked for a fault that the system lacks. A main one gets a note if the adapter could list it.
        let is_wanted = |fault: &Fault| {
            let may_be_listed =
                MAIN_GROUPS.contains(&fault.group()) && check_offered(*fault, system, None).is_ok();
            let has_nodes = system.nodes.is_none_or(|it| it >= fault.least_nodes());
            has_nodes && (offered(*fault).is_ok() || may_be_listed)
        };
        faults = Fault::ALL.iter().copied().filter(is_wanted).collect();
    }
    let mut impossible: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    faults.retain(|fault| {
        let why = match offered(*fault).and_then(|()| fault.check_library()) {
            Err(why) => error_text(why),
            Ok(()) if nodes < fault.least_nodes() => format!("needs {} nodes", fault.least_nodes()),
            Ok(()) if asked.is_empty() && !fault.is_in_all() => {
                "only --nemesis chooses faults under which systems may have weaker guarantees"
                    .to_owned()
            }
            Ok(()) => return true,
        };
        impossible.entry(why).or_default().push(fault.into_str());
        false
    });
    let impossible = impossible.into_iter();
    left_out.extend(impossible.map(|(why, faults)| format!("{}: {why}", faults.join(", "))));
    let mut expected = Vec::new();
    for name in asked.iter().filter(is_named) {
        let kinds = faults.iter().filter(|fault| fault.has_name(name));
        // A name stays expected if none of its kinds is possible, so that the run is not valid.
        let kinds = kinds.map(|fault| fault.into_str()).pad_using(1, |_| name);
        expected.extend(kinds.map(String::from));
    }
    if asked.is_empty() || asked.iter().any(|name| name == "all") {
        let groups = faults.iter().map(|fault| fault.group());
        let main = groups.clone().filter(|group| MAIN_GROUPS.contains(group));
        expected.extend(main.map(String::from));
        if expected.is_empty() {
            expected.extend(groups.take(1).map(String::from));
        }
    }
    Ok((faults, expected.into_iter().sorted().dedup().collect()))
}

fn check_offered(fault: Fault, system: &System, promised: Option<&[Fault]>) -> Result<()> {
    let name = &system.name;
    let mut needed = fault.needed_features().iter();
    if let Some(missing) = needed.find(|feature| !system.features.contains(feature)) {
        bail!("{name} has no {}", missing.description());
    }
    if promised.is_some_and(|promised| !promised.contains(&fault)) {
        let why = match fault.group() {
            "partition" | "links" => {
                "; it works only if nodes dial each other at the ports in `peers`"
            }
            _ => "",
        };
        bail!("not among the faults of {name}{why}");
    }
    Ok(())
}

//! The rule of coverage: a fault counts only if a client used a lock or key with success before it, and another client
//! did so after it, before the next fault began. Only then could the system have shown that it has lost something.
//!
//! A lock must be granted both times. A key must be changed before, and read afterwards. The rule must hold in each
//! workload on data, and in the workloads on locks together.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use jepsen_checker::{EventKind, Value};

use super::Workload;
use super::slots::SLOTS;
use crate::history::{Completion, Invocation, locks_of, steps_of};

/// A workload on data, or `None` for all workloads on locks.
pub(crate) type Part = Option<Workload>;
/// For each fault that has ended, by its number: the parts in which the rule does not hold. A fault without any counts.
pub(crate) type Uncovered = BTreeMap<u64, BTreeSet<Part>>;
/// How often faults have begun or ended. It tells whether a request came before or after a fault.
pub(super) type Epoch = u64;
/// The number of the lock or key that was changed last, for each slot of each workload.
type Newest = BTreeMap<(Workload, u64), u64>;

#[derive(Debug, Default)]
pub(crate) struct FaultCoverage {
    workloads: Vec<Workload>,
    epoch: Epoch,
    /// The first two clients that have changed each lock or key, and when.
    users: HashMap<(Workload, u64), Vec<(usize, Epoch)>>,
    newest: Newest,
    /// The workloads whose last request had no answer.
    unanswered: BTreeSet<Workload>,
    /// The faults that are active, or that can still come to count.
    open: BTreeMap<u64, OpenFault>,
    closed: Uncovered,
}

#[derive(Debug)]
struct OpenFault {
    began: Epoch,
    ended: Option<Epoch>,
    newest_before: Newest,
    uncovered: BTreeSet<Part>,
}

impl OpenFault {
    fn is_waiting_for(&self, workload: Workload) -> bool {
        self.ended.is_some() && self.uncovered.contains(&part_of(workload))
    }
}

fn part_of(workload: Workload) -> Part {
    workload.data_check().map(|_| workload)
}

impl FaultCoverage {
    pub(super) fn new(workloads: &[Workload]) -> Self {
        FaultCoverage {
            workloads: workloads.to_vec(),
            ..FaultCoverage::default()
        }
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.epoch
    }

    pub(crate) fn has_locks(&self) -> bool {
        self.workloads.iter().any(|it| part_of(*it).is_none())
    }

    /// Whether each workload has something that a fault could destroy.
    pub(crate) fn is_ready_for_faults(&self) -> bool {
        let has_begun = |workload| self.newest.keys().any(|(begun, _)| begun == workload);
        self.workloads.iter().all(has_begun)
    }

    /// Call this before the fault takes effect. Faults that have ended cannot come to count any more.
    pub(crate) fn begin_fault(&mut self, number: u64) {
        let ended = self.open.extract_if(.., |_, fault| fault.ended.is_some());
        self.closed
            .extend(ended.map(|(number, fault)| (number, fault.uncovered)));
        self.epoch += 1;
        let fault = OpenFault {
            began: self.epoch,
            ended: None,
            newest_before: self.newest.clone(),
            uncovered: self.workloads.iter().copied().map(part_of).collect(),
        };
        self.open.insert(number, fault);
    }

    pub(crate) fn skip_fault(&mut self, number: u64) {
        self.open.remove(&number);
    }

    pub(crate) fn end_fault(&mut self, number: u64) {
        self.epoch += 1;
        if let Some(fault) = self.open.get_mut(&number) {
            fault.ended = Some(self.epoch);
        }
    }

    /// Whether a fault has ended, and further successes can bring it nearer to counting.
    pub(crate) fn is_waiting(&self) -> bool {
        self.open.values().any(|fault| {
            let mut used = fault.newest_before.keys();
            used.any(|(workload, _)| fault.is_waiting_for(*workload))
        })
    }

    /// The lock or key that this slot had before a fault that does not count yet. Clients go back to it, but not while
    /// requests get no answers: too many unknown outcomes make a key's history too hard to search.
    pub(super) fn find_object_to_revisit(&self, workload: Workload, slot: u64) -> Option<u64> {
        if self.unanswered.contains(&workload) {
            return None;
        }
        let mut faults = self.open.values();
        let fault = faults.find(|fault| fault.is_waiting_for(workload))?;
        fault.newest_before.get(&(workload, slot)).copied()
    }

    /// `asked` is the epoch in which the client sent its request.
    pub(super) fn note_answer(
        &mut self,
        (client, workload): (usize, Workload),
        asked: Epoch,
        request: &Invocation,
        answer: &Completion,
    ) {
        match answer.kind {
            EventKind::Info => self.unanswered.insert(workload),
            _ => self.unanswered.remove(&workload),
        };
        if answer.kind != EventKind::Ok {
            return;
        }
        let (changed, read) = find_used_objects(workload, request, &answer.value);
        for object in read {
            let users = self.users.get(&(workload, object));
            for fault in self.open.values_mut() {
                let is_earlier =
                    |(user, epoch): &(usize, Epoch)| *user != client && *epoch < fault.began;
                if fault.ended.is_some_and(|ended| ended <= asked)
                    && users.into_iter().flatten().any(is_earlier)
                {
                    fault.uncovered.remove(&part_of(workload));
                }
            }
        }
        for object in changed {
            self.newest.insert((workload, object % SLOTS), object);
            let users = self.users.entry((workload, object)).or_default();
            if users.len() < 2 && users.iter().all(|(user, _)| *user != client) {
                users.push((client, self.epoch));
            }
        }
    }

    pub(crate) fn uncovered(&self) -> Uncovered {
        let ended = self.open.iter().filter(|(_, fault)| fault.ended.is_some());
        let ended = ended.map(|(number, fault)| (*number, fault.uncovered.clone()));
        self.closed.clone().into_iter().chain(ended).collect()
    }
}

/// The numbers of the locks or keys that a successful request has changed, and of those that it has read.
fn find_used_objects(
    workload: Workload,
    request: &Invocation,
    answer: &Value,
) -> (Vec<u64>, Vec<u64>) {
    let number_of = |name: &Value| match name.as_str() {
        Some(name) => name.split_once('/')?.1.parse().ok(),
        None => u64::try_from(name.as_integer()?).ok(),
    };
    let key = request.key.as_deref().map(Value::text);
    let named = locks_of(key.as_ref(), answer).into_iter();
    let named: Vec<u64> = named.filter_map(number_of).collect();
    let lists = |function| {
        let steps = steps_of(&request.value, function).into_iter();
        steps.filter_map(|(list, _)| number_of(list)).collect()
    };
    let waits = answer.field("granted") == Some(&Value::Bool(false));
    match (part_of(workload), request.function) {
        (None, "acquire") if !waits => (named.clone(), named),
        (None, _) => (Vec::new(), Vec::new()),
        (Some(_), "txn") => (lists("append"), lists("r")),
        (Some(_), "read" | "dequeue") => (Vec::new(), named),
        (Some(_), _) => (named, Vec::new()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workload::by_name;

    /// Each case has the faults that count, and a story. `(N` begins a fault and `N)` ends it. `CLIENT:F:KEY` is a success.
    /// It is a refusal with `!` at its end, and with `<` it was sent before the last fault ended.
    const CASES: &str = "
        0   = 1:acquire:lock/0 (0 0) 2:acquire:lock/0
            = 1:acquire:lock/0 (0 0) 1:acquire:lock/0
            = 1:acquire:lock/0 (0 0) 2:acquire:lock/8
            = 1:acquire:lock/0 (0 0) 2:acquire:lock/0!
            = 1:acquire:lock/0 (0 0) 2:acquire:lock/0<
            = 1:acquire:lock/0 (0 0) 2:release:lock/0 2:read:lock/0
            = 1:acquire:lock/0 (0 2:acquire:lock/0 0)
            = (0 1:acquire:lock/0 0) 2:acquire:lock/0
        0   = 1:acquire:lock/0 2:acquire:lock/0 (0 0) 1:acquire:lock/0
        1   = 1:acquire:lock/0 (0 0) (1 1) 2:acquire:lock/0
        0 1 = 1:acquire:lock/0 (0 (1 0) 1) 2:acquire:lock/0
        0   = 1:write:register/0 (0 0) 2:read:register/0
            = 1:read:register/0 (0 0) 2:read:register/0
            = 1:write:register/0 (0 0) 2:write:register/0
            = 1:acquire:lock/0 3:add:set/0 (0 0) 4:read:set/0
        0   = 1:acquire:lock/0 3:acquire:election/0 (0 0) 2:acquire:lock/0";

    fn play(story: &'static str) -> FaultCoverage {
        let workload_of = |word: &str| by_name(word.split([':', '/']).nth(2)?).ok()?.pop();
        let workloads: Vec<Workload> = story.split_whitespace().filter_map(workload_of).collect();
        let mut coverage = FaultCoverage::new(&workloads);
        for word in story.split_whitespace() {
            if let Some(number) = word.strip_prefix('(') {
                coverage.begin_fault(number.parse().unwrap());
            } else if let Some(number) = word.strip_suffix(')') {
                coverage.end_fault(number.parse().unwrap());
            } else {
                let fields: Vec<&str> = word.trim_end_matches(['!', '?', '<']).split(':').collect();
                let client = (fields[0].parse().unwrap(), workload_of(word).unwrap());
                let request = Invocation::new(fields[1], Some(fields[2]), Value::Nil);
                let answer = match word.chars().last() {
                    Some('!') => Completion::failed(Value::Nil),
                    Some('?') => Completion::unknown("timeout"),
                    _ => Completion::ok(Value::Nil),
                };
                let asked = coverage.epoch() - u64::from(word.ends_with('<'));
                coverage.note_answer(client, asked, &request, &answer);
            }
        }
        coverage
    }

    #[test]
    fn a_fault_counts_between_successes_of_two_clients_on_one_key() {
        for case in CASES.trim().lines() {
            let (expected, story) = case.split_once('=').unwrap();
            let mut faults = play(story).uncovered();
            faults.retain(|_, uncovered| uncovered.is_empty());
            let counted = itertools::join(faults.keys(), " ");
            assert_eq!(counted, expected.trim(), "{story}");
        }
    }

    #[test]
    fn clients_go_back_to_a_lock_until_the_fault_counts() {
        for (story, lock, is_waiting) in [
            ("1:acquire:lock/8 (0", None, false),
            ("1:acquire:lock/8 (0 2:acquire:lock/16 0)", Some(8), true),
            ("1:acquire:lock/8 (0 0) 2:acquire:lock/8!", Some(8), true),
            ("1:acquire:lock/8 (0 0) 2:acquire:lock/8?", None, true),
            ("1:acquire:lock/8 (0 0) 2:acquire:lock/8", None, false),
            ("1:acquire:lock/8! (0 0)", None, false),
        ] {
            let coverage = play(story);
            let found = coverage.find_object_to_revisit(Workload::Lock, 0);
            assert_eq!(
                (found, coverage.is_waiting()),
                (lock, is_waiting),
                "{story}"
            );
        }
    }
}

//! Asks whether the clients have used the system so that a wrong one would have shown: whether they reached every node,
//! and met each other there. A run with a gap is not valid.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use itertools::Itertools;
use jepsen_checker::bank::INITIAL_BALANCE;
use jepsen_checker::lock_checks::GrantHistory;
use jepsen_checker::{History, Malformed, Operation, OperationOutcome, Value};

use super::contention;
use crate::gap::{Gap, GapKind};
use crate::history::{steps_of, workload_of};
use crate::nemesis::HEALED;
use crate::workload::Workload;

/// What a run must reach.
pub(crate) struct Reach {
    pub(crate) workloads: Vec<Workload>,
    /// The members at the end of the run: the name in the history, and the name for people.
    pub(crate) nodes: Vec<(String, String)>,
    /// The process `p` of the history belongs to the client `p % clients`.
    pub(crate) clients: u64,
    /// Whether the system says that some nodes serve no clients. These must only have been asked.
    pub(crate) some_nodes_refuse: bool,
}

type Nodes<'h> = BTreeSet<&'h str>;

/// What has happened at which nodes, in one workload on data or in all workloads on locks.
#[derive(Default)]
struct Use<'h> {
    /// The requests that show that a node serves, if they succeed.
    requests: Vec<&'h Operation>,
    /// Nodes that used a key after another node had changed it, and these other nodes.
    sharing: Nodes<'h>,
    /// For each node that answered reads, how many of them showed a write of another client.
    seen_writes: BTreeMap<&'h str, usize>,
}

impl Reach {
    /// Says what is missing. A longer run may close these gaps.
    pub(crate) fn find_gaps(&self, history: &History) -> Result<Vec<Gap>, Malformed> {
        let (on_data, on_locks): (Vec<Workload>, Vec<Workload>) = self
            .workloads
            .iter()
            .partition(|workload| workload.data_check().is_some());
        let mut gaps = Vec::new();
        for workload in on_data {
            let name = workload.into_str();
            let words = [
                format!("no request of `{name}` succeeded"),
                format!("no key of `{name}` was written at one node and then read at another"),
            ];
            let used = self.use_of_data(history, workload);
            let blind = self.name_nodes(|node| {
                !self.some_nodes_refuse && used.seen_writes.get(node) == Some(&0)
            });
            let blind = blind.map(|nodes| {
                let words =
                    format!("at {nodes}, no read of `{name}` saw a write of another client");
                Gap::new(GapKind::ClientsDidNotMeet, words)
            });
            gaps.extend(self.describe_gap(history, &used, words).or(blind));
        }
        if !on_locks.is_empty() {
            let words = [
                "no lock was granted",
                "no lock was held through one node and asked for at another",
            ];
            let used = self.use_of_locks(history)?;
            gaps.extend(self.describe_gap(history, &used, words.map(String::from)));
        }
        Ok(gaps)
    }

    /// Counts the reads of a workload on data that showed a write of another client.
    pub(super) fn count_seen_writes(&self, history: &History, workload: Workload) -> usize {
        self.use_of_data(history, workload)
            .seen_writes
            .values()
            .sum()
    }

    fn name_nodes(&self, is_wanted: impl Fn(&str) -> bool) -> Option<String> {
        let wanted = self.nodes.iter().filter(|(node, _)| is_wanted(node));
        Some(wanted.map(|(_, shown)| shown).join(", ")).filter(|names| !names.is_empty())
    }

    /// Describes the first gap, because it explains the later ones.
    fn describe_gap(
        &self,
        history: &History,
        used: &Use<'_>,
        [unserved, unshared]: [String; 2],
    ) -> Option<Gap> {
        let not_served = |words: String| Gap::new(GapKind::NodeDidNotServe, words);
        let not_met = |words: String| Gap::new(GapKind::ClientsDidNotMeet, words);
        let healed = history.last_remark(HEALED);
        let nodes_with = |is_wanted: &dyn Fn(&Operation) -> bool| -> Nodes<'_> {
            let wanted = used.requests.iter().filter(|it| is_wanted(it));
            wanted.map(|it| node_of(history, it)).collect()
        };
        let asked = nodes_with(&|it| it.outcome != OperationOutcome::Info);
        let served = nodes_with(&|it| it.answer().is_some());
        let recovered = nodes_with(&|it| it.answer().is_some() && Some(it.invocation) > healed);
        if self.some_nodes_refuse {
            let silent = self.name_nodes(|node| !asked.contains(node));
            let silent = silent.map(|nodes| format!("{unserved} or was rejected at {nodes}"));
            return silent.map(not_served);
        }
        if let Some(nodes) = self.name_nodes(|node| !served.contains(node)) {
            return Some(not_served(format!("{unserved} at {nodes}")));
        }
        if let Some(nodes) = self.name_nodes(|node| !recovered.contains(node)) {
            return Some(not_served(format!(
                "{unserved} at {nodes} after everything was healed"
            )));
        }
        let alone = self.name_nodes(|node| self.nodes.len() > 1 && !used.sharing.contains(node));
        alone.map(|nodes| not_met(format!("for {nodes}, {unshared}")))
    }

    fn are_of_different_clients(&self, one: &Operation, other: &Operation) -> bool {
        one.client % self.clients != other.client % self.clients
    }

    fn use_of_data<'h>(&self, history: &'h History, workload: Workload) -> Use<'h> {
        let is_own = |it: &&Operation| workload_of(it) == Some(workload.into_str());
        let mut used = Use {
            requests: history.operations().iter().filter(is_own).collect(),
            ..Use::default()
        };
        let mut writers: HashMap<(&Value, &Value), &Operation> = HashMap::new();
        let mut acknowledged: HashMap<&Value, Vec<&Operation>> = HashMap::new();
        for write in used.requests.iter().sorted_by_key(|it| it.completion) {
            for (object, value) in writes_of(write) {
                writers.insert((object, value), write);
                if write.answer().is_some() {
                    acknowledged.entry(object).or_default().push(write);
                }
            }
        }
        for read in &used.requests {
            let node = node_of(history, read);
            let is_of_other = |write: &&Operation| self.are_of_different_clients(write, read);
            for (object, answer) in reads_of(read) {
                let writes = acknowledged.get(object).map_or(&[][..], Vec::as_slice);
                let before = writes.partition_point(|it| it.completion < Some(read.invocation));
                let last = writes[..before].last();
                let other = last.map(|write| node_of(history, write));
                if let Some(other) = other.filter(|other| *other != node) {
                    used.sharing.extend([node, other]);
                }
                let has_seen = match workload {
                    // Sums do not show whose changes they contain. Their checks demand those that were acknowledged.
                    Workload::Counter | Workload::Bank => {
                        last.is_some_and(is_of_other) && has_changed(answer)
                    }
                    _ => {
                        let values = answer.as_list().unwrap_or(std::slice::from_ref(answer));
                        let writer = |value| writers.get(&(object, value));
                        values.iter().filter_map(writer).any(is_of_other)
                    }
                };
                *used.seen_writes.entry(node).or_default() += usize::from(has_seen);
            }
        }
        used
    }

    fn use_of_locks<'h>(&self, history: &'h History) -> Result<Use<'h>, Malformed> {
        let is_acquire = |it: &&Operation| &*it.function == "acquire";
        let mut used = Use {
            requests: history.operations().iter().filter(is_acquire).collect(),
            ..Use::default()
        };
        let record = GrantHistory::read(history)?;
        for contention in contention::find_all(&record, self.clients) {
            let nodes = [contention.acquire, contention.holder].map(|it| node_of(history, it));
            if nodes[0] != nodes[1] {
                used.sharing.extend(nodes);
            }
        }
        Ok(used)
    }
}

fn node_of<'h>(history: &'h History, operation: &Operation) -> &'h str {
    history.node(operation).unwrap_or_default()
}

/// The objects that an operation asks to change, each with the value.
fn writes_of(operation: &Operation) -> Vec<(&Value, &Value)> {
    let value = match &*operation.function {
        "txn" => return steps_of(&operation.input, "append"),
        "read" | "dequeue" => None,
        "cas" => operation.input.as_list().and_then(<[Value]>::last),
        _ => Some(&operation.input),
    };
    Vec::from_iter(operation.key.as_ref().zip(value))
}

/// The objects that an operation has read, each with the answer.
fn reads_of(operation: &Operation) -> Vec<(&Value, &Value)> {
    match (&*operation.function, &operation.key, operation.answer()) {
        ("txn", _, Some(steps)) => steps_of(steps, "r"),
        ("read" | "dequeue", Some(key), Some(answer)) => vec![(key, answer)],
        _ => Vec::new(),
    }
}

/// Whether a counter or a bank is not as it was in the beginning.
fn has_changed(answer: &Value) -> bool {
    match answer {
        Value::Map(accounts) => accounts
            .iter()
            .any(|(_, balance)| balance.as_integer() != Some(INITIAL_BALANCE)),
        sum => sum.as_integer().is_some_and(|sum| sum != 0),
    }
}

#[cfg(test)]
mod tests {
    use super::super::test_histories::story;
    use super::*;

    /// Each case has a workload, a part of its gap, and a story on two nodes and three clients.
    const CASES: &str = r#"
        # register =>
            0 n1 write 1 -> null
            1 n2 read null -> 1
        # register => succeeded at n1
            0 n2 write 1 -> null
            1 n2 read null -> 1
        # register => succeeded at n2
            0 n1 write 1 -> null
            1 n1 read null -> 1
            2 n2 read null -> fail
        # register => at n1 after everything was healed
            0 n1 write 1 -> null
            heal-all
            1 n2 read null -> 1
        # register => for n1, n2, no key
            0 n1 write 1 -> null
            1 n1 read null -> 1
            2 n2 write 2 -> null
        # register => no read of `register` saw a write of another client
            0 n1 write 1 -> null
            3 n2 read null -> 1
        # cas-register =>
            0 n1 cas [null,1] -> null
            1 n2 read null -> 1
        # set => at n2, no read
            0 n1 add 1 -> null
            1 n1 read null -> [1]
            2 n2 read null -> []
        # queue =>
            0 n1 enqueue 1 -> null
            1 n2 dequeue null -> 1
        # counter =>
            0 n1 add 1 -> null
            1 n2 read null -> 1
        # counter => no read
            0 n1 add 1 -> null
            1 n2 read null -> 0
        # bank =>
            0 n1 transfer {} -> null
            1 n2 read null -> {"0":9,"1":11}
        # bank => no read
            0 n1 transfer {} -> null
            1 n2 read null -> {"0":10,"1":10}
        # transactions =>
            0 n1 txn [["append",7,1]] -> [["append",7,1]]
            1 n2 txn [["r",7,null]] -> [["r",7,[1]]]
        # transactions => no read
            0 n1 txn [["append",7,1]] -> [["append",7,1]]
            1 n2 txn [["append",7,2],["r",7,null]] -> [["append",7,2],["r",7,[2]]]
        # lock =>
            0 n1 acquire {} -> null
            1 n2 acquire {} -> null
        # lock => no lock was granted at n2
            0 n1 acquire {} -> null
            1 n2 acquire {} -> fail
        # lock => for n1, n2, no lock was held
            0 n1 acquire {} -> null
            1 n1 acquire {} -> fail
            0 n1 release {} -> null
            2 n2 acquire {} -> null
    "#;

    fn gaps(workload: &str, lines: &str, some_nodes_refuse: bool) -> String {
        let reach = Reach {
            workloads: crate::workload::by_name(workload).unwrap(),
            nodes: ["n1", "n2"].map(|it| (it.into(), it.into())).into(),
            clients: 3,
            some_nodes_refuse,
        };
        let history = story(&format!("{workload}/0"), lines);
        let gaps = reach.find_gaps(&history).unwrap();
        gaps.iter().map(|gap| &gap.words).join("; ")
    }

    #[test]
    fn find_gaps_says_what_clients_have_not_done() {
        for case in CASES.split("# ").skip(1) {
            let (head, lines) = case.split_once('\n').unwrap();
            let (workload, expected) = head.split_once(" =>").unwrap();
            let found = gaps(workload, lines, false);
            assert!(found.contains(expected.trim()), "{case}{found}");
            assert_eq!(found.is_empty(), expected.is_empty(), "{case}{found}");
        }
    }

    #[test]
    fn find_gaps_needs_a_refusal_of_a_node_that_may_refuse() {
        let at_leader = "0 n1 write 1 -> null\n1 n1 read null -> 1";
        assert!(gaps("register", at_leader, true).ends_with("was rejected at n2"));
        let refused = format!("{at_leader}\n2 n2 read null -> fail");
        assert_eq!(gaps("register", &refused, true), "");
    }
}

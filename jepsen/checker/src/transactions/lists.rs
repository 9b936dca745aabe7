//! Reconstructs the order of the appends to each list, and how many of these appends each read saw.

use itertools::Itertools;
use rustc_hash::{FxHashMap, FxHashSet};

use super::steps::{Action, steps};
use super::{Anomaly, AnomalyKind};
use crate::{EventIndex, History, Malformed, OperationId, OperationOutcome, Value};

pub(super) struct Lists<'h> {
    /// The transactions, in the order of their operations.
    pub(super) transactions: Vec<Transaction>,
    pub(super) lists: Vec<List<'h>>,
    pub(super) anomalies: Vec<Anomaly>,
}

#[derive(Clone)]
pub(super) struct Transaction {
    pub(super) id: OperationId,
    /// Whether the transaction succeeded, or has an unknown outcome but somebody read what it appended.
    pub(super) took_effect: bool,
    pub(super) client: u64,
    /// See [`History::earliest_invocation`].
    pub(super) invoked: EventIndex,
    /// The event that reported the success of the transaction.
    pub(super) acknowledged: Option<EventIndex>,
    failed: bool,
}

pub(super) struct List<'h> {
    pub(super) key: &'h Value,
    appends: FxHashMap<&'h Value, Append<'h>>,
    /// The appended elements and their transactions, in order. The elements from index `read_until` on were never read.
    /// They come after all elements that were read, but their order among themselves is unknown. Each transaction has
    /// only one of them here.
    pub(super) order: Vec<(&'h Value, usize)>,
    pub(super) read_until: usize,
    pub(super) reads: Vec<Read<'h>>,
}

#[derive(Clone)]
struct Append<'h> {
    transaction: usize,
    /// The previous element that the same transaction appended to this list.
    after: Option<&'h Value>,
    /// How many elements the same transaction appended to this list before.
    earlier: usize,
    /// Whether this is the transaction's last append to this list.
    is_last: bool,
}

pub(super) struct Read<'h> {
    pub(super) transaction: usize,
    /// The list that was read, without the reader's own appends at its end.
    content: Vec<&'h Value>,
    /// How many elements the reader had appended to the list before.
    own: usize,
    /// The length of `content` if it is a prefix of the list's order; `None` if it contradicts the order.
    pub(super) seen: Option<usize>,
}

impl<'h> Lists<'h> {
    pub(super) fn read(history: &'h History) -> Result<Self, Malformed> {
        let mut all = Lists {
            transactions: Vec::new(),
            lists: Vec::new(),
            anomalies: Vec::new(),
        };
        let mut numbers: FxHashMap<&Value, usize> = FxHashMap::default();
        for operation in history.operations() {
            let transaction = all.transactions.len();
            all.transactions.push(Transaction {
                id: operation.id,
                took_effect: operation.answer().is_some(),
                client: operation.client,
                invoked: history.earliest_invocation(operation),
                acknowledged: operation.acknowledgement(),
                failed: matches!(operation.outcome, OperationOutcome::Fail(_)),
            });
            let mut own: FxHashMap<usize, Vec<&Value>> = FxHashMap::default();
            for step in steps(history, operation)? {
                let number = *numbers.entry(step.list).or_insert(all.lists.len());
                if number == all.lists.len() {
                    all.lists.push(List::new(step.list));
                }
                let own = own.entry(number).or_default();
                let list = &mut all.lists[number];
                let value = step.value.unwrap_or(&Value::Nil);
                if step.action == Action::Read {
                    let wrong = list.add_read(operation.id, transaction, value, own);
                    all.anomalies.extend(wrong);
                    continue;
                }
                let after = own.last().copied();
                if let Some(before) = after.and_then(|before| list.appends.get_mut(before)) {
                    before.is_last = false;
                }
                own.push(value);
                let append = Append {
                    transaction,
                    after,
                    earlier: own.len() - 1,
                    is_last: true,
                };
                if list.appends.insert(value, append).is_some() {
                    let problem = format!("{value} is appended to list {} twice", step.list);
                    return Err(history.bad_request(operation, problem));
                }
            }
        }
        for list in &mut all.lists {
            all.anomalies
                .extend(list.find_reads_of_future(&all.transactions));
            all.anomalies.extend(list.find_order(&all.transactions));
            for (_, writer) in &list.order {
                all.transactions[*writer].took_effect |= !all.transactions[*writer].failed;
            }
        }
        for list in &mut all.lists {
            all.anomalies.extend(list.add_unread(&all.transactions));
        }
        Ok(all)
    }

    /// The lists as they would be if all transactions without an acknowledgement had been undone. This is the kindest
    /// view for a system that allows dirty reads, so each contradiction in it breaks even that promise.
    pub(super) fn only_acknowledged(&self) -> Self {
        let mut transactions = self.transactions.clone();
        for transaction in &mut transactions {
            transaction.took_effect = transaction.acknowledged.is_some();
        }
        let (mut lists, mut anomalies) = (Vec::new(), Vec::new());
        for whole in &self.lists {
            let mut list = List::new(whole.key);
            list.appends.clone_from(&whole.appends);
            list.appends
                .retain(|_, append| transactions[append.transaction].took_effect);
            for read in &whole.reads {
                let mut content = read.content.clone();
                content.retain(|element| list.appends.contains_key(element));
                list.reads.push(Read {
                    content,
                    transaction: read.transaction,
                    own: read.own,
                    seen: None,
                });
            }
            // The whole lists report all other anomalies.
            for mut found in list.find_order(&transactions) {
                if found.kind == AnomalyKind::IncompatibleOrder {
                    found.kind = AnomalyKind::DivergentList;
                    anomalies.push(found);
                }
            }
            list.add_unread(&transactions);
            lists.push(list);
        }
        Lists {
            transactions,
            lists,
            anomalies,
        }
    }

    /// Finds the anomalies that need no search for cycles.
    pub(super) fn anomalies(&self) -> Vec<Anomaly> {
        let mut anomalies = self.anomalies.clone();
        for list in &self.lists {
            let id = |transaction: usize| self.transactions[transaction].id;
            let key = list.key;
            for (at, (element, writer)) in list.order[..list.read_until].iter().enumerate() {
                let mut readers = list.reads.iter().filter(|read| read.seen > Some(at));
                if let (true, Some(read)) = (self.transactions[*writer].failed, readers.next()) {
                    let words = format!(
                        "T1 read {element} in list {key}, which T2 had appended, and T2 failed"
                    );
                    let operations = [id(read.transaction), id(*writer)];
                    anomalies.push(anomaly(AnomalyKind::AbortedRead, operations, words));
                }
            }
            for read in &list.reads {
                let last = read.seen.and_then(|seen| list.order[..seen].last());
                let Some((element, writer)) = last else {
                    continue;
                };
                if !list.appends[element].is_last && *writer != read.transaction {
                    let words = format!(
                        "T1 read list {key} up to {element}, and T2 appended more to it after that"
                    );
                    let operations = [id(read.transaction), id(*writer)];
                    anomalies.push(anomaly(AnomalyKind::IntermediateRead, operations, words));
                }
            }
        }
        anomalies
    }
}

impl<'h> List<'h> {
    fn new(key: &'h Value) -> Self {
        List {
            key,
            appends: FxHashMap::default(),
            order: Vec::new(),
            read_until: 0,
            reads: Vec::new(),
        }
    }

    /// Adds a read. `own` is what the same transaction had appended before.
    fn add_read(
        &mut self,
        reader: OperationId,
        transaction: usize,
        content: &'h Value,
        own: &[&'h Value],
    ) -> Option<Anomaly> {
        let content = content.as_list().unwrap_or_default();
        let is_own = |element: &&Value| own.contains(element);
        let of_others = content.iter().rposition(|element| !is_own(&element));
        self.reads.push(Read {
            transaction,
            content: content[..of_others.map_or(0, |last| last + 1)]
                .iter()
                .collect(),
            own: own.len(),
            seen: None,
        });
        let seen: Vec<&Value> = content.iter().filter(is_own).collect();
        (seen != own).then(|| {
            let key = self.key;
            let (own, seen) = (join_elements(own), join_elements(&seen));
            let words = format!("T1 had appended {own} to list {key}, and of this it read {seen}");
            anomaly(AnomalyKind::Corrupted, [reader], words)
        })
    }

    /// Finds the reads that show an element which the reader itself appends only later.
    fn find_reads_of_future(&self, transactions: &[Transaction]) -> Vec<Anomaly> {
        let find = |read: &Read<'_>| {
            let element = read.content.iter().find(|element| {
                self.appends.get(**element).is_some_and(|append| {
                    append.transaction == read.transaction && append.earlier >= read.own
                })
            })?;
            let key = self.key;
            let words = format!("T1 read {element} in list {key} before it appended {element}");
            let reader = transactions[read.transaction].id;
            Some(anomaly(AnomalyKind::FutureRead, [reader], words))
        };
        self.reads.iter().filter_map(find).collect()
    }

    /// Takes the longest read as the order of the elements. Returns anomalies for the reads that contradict this order.
    fn find_order(&mut self, transactions: &[Transaction]) -> Vec<Anomaly> {
        let mut anomalies = Vec::new();
        let key = self.key;
        let mut by_length: Vec<usize> = (0..self.reads.len()).collect();
        by_length.sort_by_key(|at| std::cmp::Reverse(self.reads[*at].content.len()));
        let mut longest: Option<(Vec<&Value>, OperationId)> = None;
        for at in by_length {
            let content = &self.reads[at].content;
            let reader = transactions[self.reads[at].transaction].id;
            if let Some((order, _)) = &longest
                && order.starts_with(content)
            {
                self.reads[at].seen = Some(content.len());
                continue;
            }
            if let Some(wrong) = self.explain_contradiction(content) {
                anomalies.push(anomaly(AnomalyKind::Corrupted, [reader], wrong));
            } else if let Some((order, other)) = &longest {
                let equal = order
                    .iter()
                    .zip(content)
                    .take_while(|(one, other)| one == other)
                    .count();
                let words = format!(
                    "T1 read {} in list {key} where T2 read {}, after {equal} equal elements",
                    content[equal], order[equal]
                );
                let kind = AnomalyKind::IncompatibleOrder;
                anomalies.push(anomaly(kind, [reader, *other], words));
            } else {
                let writers = content
                    .iter()
                    .map(|element| (*element, self.appends[element].transaction));
                self.order = writers.collect();
                self.read_until = content.len();
                longest = Some((content.clone(), reader));
                self.reads[at].seen = Some(content.len());
            }
        }
        anomalies
    }

    /// Explains why no order of the transactions can produce this content; `None` if the content is possible.
    fn explain_contradiction(&self, content: &[&Value]) -> Option<String> {
        let key = self.key;
        let mut known = FxHashSet::default();
        content.iter().copied().find_map(|element| {
            let Some(append) = self.appends.get(element) else {
                return Some(format!(
                    "T1 read {element} in list {key}, which nobody had appended"
                ));
            };
            if let Some(before) = append.after.filter(|before| !known.contains(before)) {
                return Some(format!(
                    "T1 read {element} in list {key} without {before}, which the same transaction had appended before it"
                ));
            }
            let is_new = known.insert(element);
            (!is_new).then(|| format!("T1 read {element} in list {key} twice"))
        })
    }

    /// Adds the appends that nobody read to the order. Returns anomalies for lost appends, which a read must have seen.
    fn add_unread(&mut self, transactions: &[Transaction]) -> Vec<Anomaly> {
        let read: FxHashSet<&Value> = self
            .reads
            .iter()
            .flat_map(|read| &read.content)
            .copied()
            .collect();
        let mut unread: Vec<(&Value, usize)> = self
            .appends
            .iter()
            .filter(|(element, append)| {
                !read.contains(*element) && transactions[append.transaction].took_effect
            })
            .map(|(element, append)| (*element, append.transaction))
            .collect();
        unread.sort_unstable_by_key(|(element, writer)| (*writer, *element));
        // Of the appends that were read, the one that began last.
        let last = read
            .iter()
            .filter_map(|element| Some((*element, self.appends.get(element)?.transaction)))
            .max_by_key(|(element, writer)| (*writer, *element));
        let mut anomalies = Vec::new();
        unread.retain(|(element, writer)| {
            let acknowledged = transactions[*writer].acknowledged;
            let (Some((later, last)), Some(acknowledged)) = (last, acknowledged) else {
                return true;
            };
            let is_own = transactions[last].client == transactions[*writer].client;
            if transactions[last].invoked <= acknowledged && !(is_own && *writer < last) {
                return true;
            }
            let operations = [*writer, last].map(|transaction| transactions[transaction].id);
            let words = format!(
                "T1 had appended {element} to list {} when T2 began and appended {later}. {later} was read, \
                 {element} never",
                self.key
            );
            anomalies.push(anomaly(AnomalyKind::LostAppend, operations, words));
            false
        });
        unread.dedup_by_key(|(_, writer)| *writer);
        self.order.extend(unread);
        anomalies
    }
}

fn join_elements(elements: &[&Value]) -> String {
    match elements {
        [] => "nothing".to_owned(),
        elements => elements.iter().join(" "),
    }
}

pub(super) fn anomaly(
    kind: AnomalyKind,
    operations: impl IntoIterator<Item = OperationId>,
    words: String,
) -> Anomaly {
    Anomaly {
        kind,
        operations: operations.into_iter().collect(),
        words,
    }
}

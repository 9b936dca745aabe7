//! Finds elements of sets and lists that a system acknowledged and then lost. The search for a linearization detects
//! such a loss too, but it stops at the first wrong answer and does not count the lost elements.

use std::collections::{BTreeMap, BTreeSet};

use crate::check_report::{CheckReport, name};
use crate::{History, Operation, Value};

/// Checks that the last read of an object contains every element that `add` or `append` put there before. Only reads
/// after the last event named `healed` count, because earlier reads may come from an old copy.
pub fn lost_elements(history: &History, healed: &str) -> CheckReport {
    let promise = "every acknowledged element is still present after the faults are healed";
    let mut report = CheckReport::new("acknowledged elements", promise);
    let Some(healed_at) = history.last_remark(healed) else {
        return report.unknown(format!("no event `{healed}` says that faults were healed"));
    };
    let mut last_reads: BTreeMap<&Option<Value>, (&Operation, BTreeSet<&Value>)> = BTreeMap::new();
    for operation in history.operations() {
        if let ("read", Some(answer)) = (&*operation.function, operation.answer())
            && operation.invocation > healed_at
        {
            let elements = answer.as_list().unwrap_or_default().iter().collect();
            last_reads.insert(&operation.key, (operation, elements));
        }
    }
    for operation in history.operations() {
        let is_addition = matches!(&*operation.function, "add" | "append");
        if let Some((read, elements)) = last_reads.get(&operation.key)
            && is_addition
            && operation.answer().is_some()
            && operation.completion < Some(read.invocation)
        {
            report.examined += 1;
            if !elements.contains(&operation.input) {
                let (addition, read) = (name(history, operation.id), name(history, read.id));
                let words = format!("{addition} succeeded, and {read} lacks {}", operation.input);
                report.find([operation.id], words);
            }
        }
    }
    report.conclude("nothing was read after all faults were healed")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock_checks::tests::{check_cases, history};

    #[test]
    fn lost_elements_are_missing_from_the_last_read() {
        let cases = "
            # the last read has it => 1
                2 read set/0 nil -> []
                heal-all
                2 read set/0 nil -> [7]
            # the last read lacks it => lacks 7
                heal-all
                2 read set/0 nil -> [7]
                2 read set/0 nil -> [8]
            # the set was not read after healing => unknown
                2 read set/0 nil -> []
                heal-all
                2 read set/1 nil -> []
        ";
        let check = |lines: &str| {
            let lines = format!("1 add set/0 7 -> nil\n{lines}");
            lost_elements(&history(&lines), "heal-all")
        };
        check_cases(cases, &[&check]);
    }
}

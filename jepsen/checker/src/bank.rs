//! Checks histories of transfers between accounts: the total amount of money must never change.
//!
//! | function | argument | `ok` answer |
//! |---|---|---|
//! | `transfer` | `{:from, :to, :amount}` | anything |
//! | `read` | | a map from account to balance, with every account that was ever used |
//!
//! Every account begins with the same [`INITIAL_BALANCE`]. A transfer must fail if `from` has less than `amount`.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;

use crate::check_report::{CheckReport, name};
use crate::explain::origin_words;
use crate::{EventIndex, History, Malformed, Operation, OperationOutcome, Origin, Value};

pub const INITIAL_BALANCE: i64 = 10;

/// Checks that every read shows the initial total of money, and no account below zero. All operations of the history
/// must be bank operations. Each bank has its own key.
pub fn bank(history: &History) -> Result<CheckReport, Malformed> {
    let promise = "every read shows the initial total, and no negative balance";
    let mut report = CheckReport::new("bank", promise);
    for operation in history.operations() {
        let ("read", Some(answer)) = (&*operation.function, operation.answer()) else {
            continue;
        };
        let balances = read_balances(history, operation, answer)?;
        report.examined += 1;
        let changes = balances.iter().map(|balance| balance - INITIAL_BALANCE);
        let (read, change) = (name(history, operation.id), changes.sum::<i64>());
        let (by, words) = (change.abs(), format!("in the accounts {answer}"));
        let wrong = match change {
            1.. => format!("{read} saw {by} too much {words}"),
            ..0 => format!("{read} saw {by} too little {words}"),
            0 if balances.iter().any(|balance| *balance < 0) => {
                format!("{read} saw an account below zero: {answer}")
            }
            0 => continue,
        };
        report.find([operation.id], wrong);
    }
    Ok(report.conclude("no read of a bank succeeded"))
}

/// Checks a bank that another program recorded, such as Jepsen's: each read names all accounts, and must show `total`.
/// Without a `total`, a bank's first sum that occurs twice counts, or else its first sum.
/// `allows_debts` lets balances be below zero.
pub fn constant_total(
    history: &History,
    total: Option<i64>,
    allows_debts: bool,
) -> Result<CheckReport, Malformed> {
    let mut report = CheckReport::new("bank", "every read shows the same total of money");
    let mut banks: BTreeMap<&Option<Value>, Vec<(&Operation, Vec<i64>)>> = BTreeMap::new();
    for operation in history.operations() {
        match (&*operation.function, operation.answer()) {
            ("read", Some(answer)) => {
                let read = (operation, read_balances(history, operation, answer)?);
                banks.entry(&operation.key).or_default().push(read);
            }
            ("read" | "transfer", _) => {}
            (other, _) => {
                let problem = format!("a bank has `read` and `transfer`, not `{other}`");
                return Err(history.bad_request(operation, problem));
            }
        }
    }
    let sum = |balances: &[i64]| balances.iter().copied().map(i128::from).sum::<i128>();
    // Without a `total`, a read can only be compared with another one.
    let has_comparison = banks.values().any(|reads| {
        reads
            .iter()
            .filter(|(_, balances)| !balances.is_empty())
            .count()
            > usize::from(total.is_none())
    });
    for reads in banks.values() {
        let counts = reads.iter().map(|(_, balances)| sum(balances)).counts();
        let Some((_, usual)) = reads.iter().min_by_key(|(_, it)| counts[&sum(it)] < 2) else {
            continue;
        };
        let expected = total.map_or(sum(usual), i128::from);
        for (operation, balances) in reads {
            report.examined += 1;
            let (found, count) = (sum(balances), balances.len());
            let wrong = if found == expected {
                let has_debts = balances.iter().any(|balance| *balance < 0);
                (has_debts && !allows_debts).then(|| "an account below zero".to_owned())
            } else if total.is_none() && count != usual.len() {
                let problem = format!(
                    "the read has {count} accounts, and another read {}. If each read should have all accounts, name \
                     their total: --model bank:TOTAL",
                    usual.len()
                );
                return Err(history.bad_answer(operation, problem));
            } else {
                Some(format!("a total of {found} instead of {expected}"))
            };
            if let (Some(wrong), Some(answer)) = (wrong, operation.answer()) {
                let read = origin_words(history, Origin::Operation(operation.id));
                report.find(
                    [operation.id],
                    format!("a read saw {wrong}: {answer}  ({read})"),
                );
            }
        }
    }
    if report.examined > 0 && report.findings_in_all == 0 && !has_comparison {
        return Ok(report.unknown(match total {
            Some(_) => "no read shows an account",
            None => "fewer than two reads show accounts, so no totals were compared; name the total: --model bank:TOTAL",
        }));
    }
    Ok(report.conclude("no read of a bank succeeded"))
}

fn read_balances(
    history: &History,
    read: &Operation,
    answer: &Value,
) -> Result<Vec<i64>, Malformed> {
    let balances: Option<Vec<i64>> = match answer {
        Value::Map(accounts) => accounts.iter().map(|(_, of)| of.as_integer()).collect(),
        _ => None,
    };
    let wanted = "a bank read must return a map from accounts to integers";
    balances.ok_or_else(|| history.bad_answer(read, format!("{wanted}, not {answer}")))
}

/// Checks that reads include all earlier acknowledged transfers: [`bank`] would pass if all transfers were lost. If
/// `sees_newest` is false, reads may be stale during faults, so only reads after the last event named `healed` count.
pub fn lost_transfers(history: &History, healed: &str, sees_newest: bool) -> CheckReport {
    let promise = "every acknowledged transfer is visible to later reads";
    let mut report = CheckReport::new("acknowledged transfers", promise);
    let healed_at = history.last_remark(healed);
    let mut transfers: BTreeMap<&Option<Value>, Vec<Transfer>> = BTreeMap::new();
    for operation in history.operations() {
        let of_bank = transfers.entry(&operation.key).or_default();
        of_bank.extend(Transfer::read(operation));
    }
    for read in history.operations() {
        let ("read", Some(Value::Map(accounts)), Some(end)) =
            (&*read.function, read.answer(), read.completion)
        else {
            continue;
        };
        if !sees_newest && healed_at.is_none_or(|healed| read.invocation < healed) {
            continue;
        }
        report.examined += 1;
        let transfers = &transfers[&&read.key];
        let used = transfers
            .iter()
            .flat_map(|transfer| [transfer.from, transfer.to]);
        for account in used.collect::<BTreeSet<u64>>() {
            let balance = accounts
                .iter()
                .find(|(name, _)| name.as_count() == Some(account))
                .and_then(|(_, balance)| balance.as_integer())
                .unwrap_or(INITIAL_BALANCE);
            let (mut least, mut most) = (INITIAL_BALANCE, INITIAL_BALANCE);
            for transfer in transfers {
                let change = transfer.change(account);
                let certain = transfer.certain_from;
                if certain.is_some_and(|done| done < read.invocation) {
                    least += change;
                    most += change;
                } else if transfer.begun < end {
                    least += change.min(0);
                    most += change.max(0);
                }
            }
            if !(least..=most).contains(&balance) {
                let name = name(history, read.id);
                let to = match most - least {
                    0 => String::new(),
                    _ => format!(" to {most}"),
                };
                let words = format!(
                    "{name} saw {balance} in account {account}, where the transfers that had succeeded leave {least}{to}"
                );
                report.find([read.id], words);
                break;
            }
        }
    }
    report.conclude("no bank was read after all faults were healed")
}

/// A transfer that may have happened.
struct Transfer {
    from: u64,
    to: u64,
    amount: i64,
    begun: EventIndex,
    /// The event that acknowledged the transfer; `None` if the outcome is unknown.
    certain_from: Option<EventIndex>,
}

impl Transfer {
    fn read(operation: &Operation) -> Option<Self> {
        let has_failed = matches!(operation.outcome, OperationOutcome::Fail(_));
        if has_failed || &*operation.function != "transfer" {
            return None;
        }
        let field = |name| operation.input.field(name);
        Some(Transfer {
            from: field("from")?.as_count()?,
            to: field("to")?.as_count()?,
            amount: field("amount")?.as_integer()?,
            begun: operation.invocation,
            certain_from: operation.acknowledgement(),
        })
    }

    fn change(&self, account: u64) -> i64 {
        (i64::from(self.to == account) - i64::from(self.from == account)) * self.amount
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lock_checks::tests::{check_cases, history};

    const TRANSFER: &str = "1 transfer bank/0 {:from 1, :to 2, :amount 4} -> nil\n";

    #[test]
    fn bank_finds_reads_with_a_wrong_sum() {
        let cases = "
            # all the money => 2
                2 read bank/0 nil -> {1 6, 2 14}
                2 read bank/1 nil -> {}
            # lost money => 4 too little
                2 read bank/0 nil -> {1 6, 2 10}
            # new money => 1 too much
                2 read bank/0 nil -> {1 10, 2 11}
            # a debt => below zero
                2 read bank/0 nil -> {1 -1, 2 21}
            # no read => unknown
        ";
        let check = |lines: &str| bank(&history(&[TRANSFER, lines].concat())).unwrap();
        check_cases(cases, &[&check]);
    }

    #[test]
    fn lost_transfers_finds_a_forgotten_transfer() {
        // Each case is checked twice: first with `sees_newest` false, then with `sees_newest` true.
        let cases = r#"
            # a read that has it
                heal-all
                2 read bank/0 nil -> {"1" 6, "2" 14}
            # a read before healing => unknown / saw 10 in account 1
                2 read bank/0 nil -> {"1" 10, "2" 10}
            # a read without accounts => unknown / leave 6
                2 read bank/0 nil -> {}
            # a read after healing => leave 6
                heal-all
                2 read bank/0 nil -> {"1" 10, "2" 10}
        "#;
        let check = |lines: &str, sees_newest| {
            let history = history(&[TRANSFER, lines].concat());
            lost_transfers(&history, "heal-all", sees_newest)
        };
        let of_old = |lines: &str| check(lines, false);
        let of_newest = |lines: &str| check(lines, true);
        check_cases(cases, &[&of_old, &of_newest]);
    }

    #[test]
    fn bank_rejects_an_answer_without_balances() {
        assert!(bank(&history("2 read bank/0 nil -> [1 2]")).is_err());
    }
}

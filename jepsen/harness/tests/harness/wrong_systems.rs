//! Tests that runs convict systems that are wrong in the plainest ways. `wrong_system.py` lists them.

use super::remote::Servers;
use super::*;

fn begin(wrong: &str, arguments: &str) -> Watched {
    let folder = temporary_folder();
    let arguments = format!("--system tests/harness/wrong_system.py --seed 1 {arguments}");
    let mut command = run_command(&arguments, folder.path());
    command.env("WRONG", wrong);
    Watched::start(command, folder)
}

/// Interrupts a run without faults after 300 successes.
fn run_briefly(wrong: &str, arguments: &str) -> Run {
    let run = begin(
        wrong,
        &format!("--nemesis none --time 1h --rate 200 {arguments}"),
    );
    run.until_recorded("history.jsonl", 300, |event| event["type"] == "ok");
    run.press_ctrl_c();
    run.finish()
}

#[test]
fn run_convicts_nodes_that_share_nothing() {
    let run = run_briefly(
        "shares-nothing",
        "--workload register --nodes 2 --clients 4",
    );
    run.must_end(1, "no order explains read");
}

#[test]
fn run_convicts_a_first_node_that_misses_holders() {
    let run = run_briefly(
        "stale-holders-n1",
        "--workload election --nodes 2 --clients 6",
    );
    run.must_end(1, "invalid  reads of holders");
}

#[test]
fn run_names_a_node_that_only_refuses() {
    let run = run_briefly("refuses-n1", "--workload set --nodes 2 --clients 4");
    run.must_end(2, "no request of `set` succeeded at n1");
}

#[test]
fn run_is_unknown_if_no_check_applies() {
    let arguments = "--workload bank --isolation read-committed --nodes 1 --clients 4";
    run_briefly("drops-writes", arguments).must_end(2, "no check of the responses applies");
}

#[test]
fn run_waits_for_a_node_that_opens_other_ports_first() {
    let run = begin(
        "starts-late",
        "--nemesis none --time 1h --nodes 1 --clients 1",
    );
    run.until_recorded("history.jsonl", 1, |event| event["type"] == "ok");
    run.interrupt();
}

#[test]
fn run_checks_data_beside_renewals() {
    let arguments = "--workload mixed --search 1s --nemesis none --time 1h --nodes 1 --clients 14";
    let run = begin("nothing", arguments);
    run.until_recorded("history.jsonl", 1, |event| event["f"] == "renew");
    run.until_recorded("history.jsonl", 2, |event| event["key"] == "register/0");
    // Each workload has one client, which sees only its own writes.
    run.interrupt().must_end(
        2,
        "register: nothing to check: no read that saw a write of another client",
    );
}

#[test]
fn run_says_that_renew_has_no_key() {
    let arguments = "--workload election --nemesis none --time 1h --nodes 1 --clients 2";
    let told = "the `key` of a `renew` is null";
    begin("needs-key", arguments).must_be_unknown_as(told);
    let run = begin("renews-by-key", arguments);
    run.until_recorded("history.jsonl", 3, |event| {
        event["f"] == "renew" && event["type"] == "ok"
    });
    run.press_ctrl_c();
    run.must_be_unknown_as(told);
}

mod real_time {
    use super::*;

    const ON_DATA: &str = "register cas-register set list counter queue bank transactions";
    const ON_LOCKS: &str = "lock fenced-counter lease-churn election";
    /// The workloads that only Palisade offers, as far as they work with `--endpoints`.
    const OF_PALISADE: &str =
        "read-write semaphore several-locks blind-retries failover long-waits";

    /// Runs these workloads side by side, each in a run of its own, and asserts how each run ends.
    fn assert_all(workloads: &str, begin: impl Fn(&str) -> Watched, (status, words): (i32, &str)) {
        let begin = |workload| {
            // These clients keep most locks for a TTL or longer. In 5 s, a node may take part in no handover.
            let is_slow = matches!(workload, "lease-churn" | "late-holders");
            let time = if is_slow { 30 } else { 5 };
            begin(&format!(
                "--workload {workload} --time {time}s --clients 6 --rate 40"
            ))
        };
        let runs: Vec<Watched> = workloads.split(' ').map(begin).collect();
        for run in runs {
            run.finish().must_end(status, words);
        }
    }

    fn assert_of_adapter(wrong: &str, workloads: &str, end: (i32, &str)) {
        let begin = |arguments: &str| begin(wrong, &format!("{arguments} --nemesis none"));
        assert_all(workloads, begin, end);
    }

    fn assert_of_palisade(wrong: &str, end: (i32, &str)) {
        let servers = Servers::of_palisade().behind_wrong_proxies(wrong);
        assert_all(OF_PALISADE, |arguments| servers.begin(arguments, &[]), end);
    }

    fn assert_of_all(wrong: &str, end: (i32, &str)) {
        assert_of_adapter(wrong, ON_DATA, end);
        assert_of_adapter(wrong, ON_LOCKS, end);
        assert_of_palisade(wrong, end);
    }

    const CONVICTED: (i32, &str) = (1, "invalid: failed: ");

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn workloads_accept_a_correct_system() {
        let valid = (0, "passed without faults");
        assert_of_all("nothing", valid);
        assert_of_adapter("nothing", "long-holds late-holders", valid);
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn workloads_convict_nodes_that_share_nothing() {
        assert_of_all("shares-nothing", CONVICTED);
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn workloads_convict_a_stale_node_in_each_position() {
        for wrong in ["stale-n1", "stale-n2", "stale-n3"] {
            assert_of_all(wrong, CONVICTED);
        }
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn workloads_convict_a_lock_that_is_always_granted() {
        assert_of_adapter("always-grants", ON_LOCKS, CONVICTED);
        assert_of_palisade("always-grants", CONVICTED);
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn workloads_convict_dropped_writes() {
        assert_of_adapter("drops-writes", &format!("{ON_DATA} {ON_LOCKS}"), CONVICTED);
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn workloads_name_a_node_that_only_refuses() {
        assert_of_all("refuses-n1", (2, " at n1"));
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_does_not_blame_a_system_whose_adapter_ignores_the_ttl() {
        let run = begin(
            "ignores-ttl",
            "--nodes 1 --clients 6 --search 10s --time 20s",
        )
        .finish();
        run.must_end(
            0,
            "left out: long-holds: a lease expired long before its `ttl_ms`",
        );
    }

    #[test]
    #[ignore = "real time: `make campaigns` runs it"]
    fn run_is_unknown_with_one_client() {
        let run = begin(
            "always-grants",
            "--nemesis none --time 5s --nodes 1 --clients 1 --workload fenced-counter",
        );
        run.finish()
            .must_end(2, "no request for a lock that another client held");
    }
}

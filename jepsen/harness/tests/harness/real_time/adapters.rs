//! Tests that the adapters in `jepsen/adapters` still find what docs/testing/findings.md says about their systems.
//! `scripts/set-up systems` installs the systems.

use super::*;

fn assert_verdict(adapter: &str, arguments: &str, check: &str, verdict: &str) {
    let arguments = format!("--system ../adapters/{adapter} --seed 3 --time 30s {arguments}");
    let run = Run::within(Path::new("."), &arguments);
    assert!(matches!(run.status(), 0 | 1), "{adapter}: {}", run.words());
    assert_eq!(
        run.check(check)["verdict"],
        verdict,
        "{adapter}: {}",
        run.words()
    );
}

/// Defines a test for each system. A row has the adapter, the arguments of the run, a check, and its expected verdict.
macro_rules! adapters {
    ($($name:ident: $([$adapter:literal $arguments:literal] $check:literal is $verdict:literal),*;)*) => {
        $(
            #[test]
            #[ignore = "real time: `make campaigns` runs it"]
            fn $name() { $(assert_verdict($adapter, $arguments, $check, $verdict);)* }
        )*
    };
}

adapters! {
    postgresql_keeps_the_isolation_that_it_promises:
        ["postgresql" "--workload transactions --nemesis kill --rate 300 --isolation snapshot-isolation"]
            "transactions" is "valid",
        ["postgresql" "--workload transactions --nemesis kill --rate 300 --isolation serializable"]
            "transactions" is "valid";
    mariadb_has_snapshot_isolation_only_if_it_is_told_to:
        ["mariadb" "--workload transactions --nemesis none --rate 300 --isolation snapshot-isolation"]
            "transactions" is "valid",
        ["mariadb-default" "--workload transactions --nemesis none --rate 300 --isolation snapshot-isolation"]
            "transactions" is "invalid";
    etcd_is_linearizable:
        ["etcd" "--workload cas-register --nemesis partition,kill"] "cas-register" is "valid";
    etcd_is_linearizable_while_members_change:
        ["etcd" "--workload cas-register --nemesis transfer,membership,snapshot"] "cas-register" is "valid";
    zookeeper_is_linearizable:
        ["zookeeper" "--workload cas-register --nemesis kill-one,partition-halves"] "cas-register" is "valid";
    nats_keeps_acknowledged_messages:
        ["nats" "--workload set --nemesis kill-one"] "set" is "valid";
    a_single_redis_server_keeps_what_it_acknowledged:
        ["redis" "--workload list --nemesis kill"] "list" is "valid";
    beanstalkd_keeps_acknowledged_jobs_in_power_cuts:
        ["beanstalkd" "--workload set --nemesis power"] "set" is "valid";
}

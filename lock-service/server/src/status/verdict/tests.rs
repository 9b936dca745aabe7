use lock_api::{ClusterResponse, NodeId, Verdict};
use serde_json::{Value, json};

use super::{MemberFacts, NodeFacts};

type Change = fn(&mut ClusterResponse, &mut NodeFacts);

const A: NodeId = NodeId(0xa);

/// Assesses a cluster that `a` leads and answers for. Each word is a member, from `a` on: how it is, or `-` and the members
/// to which it cannot connect.
fn assess(members: &str, change: Change) -> Verdict {
    let id = |name: char| format!("00000000000{name}");
    let members = Vec::from_iter(('a'..).zip(members.split(' ')).map(|(name, state)| {
        let blocked = state.strip_prefix('-').unwrap_or_default().chars().map(id);
        json!({
            "node_id": id(name), "name": name, "http_address": "h:1", "peer_address": format!("{name}:1"),
            "voter": state != "learner", "reachable": state != "down", "low_on_space": state == "full",
            "sickness": (state.contains('_')).then_some(state), "cannot_connect_to": blocked.collect::<Value>(),
        })
    }));
    let voters = || members.iter().filter(|it| it["voter"] == true);
    let working = voters().filter(|it| it["reachable"] == true && it["sickness"].is_null());
    let cluster = json!({
        "cluster_id": "c0ffee00000000000000000000000000", "answered_by": id('a'), "term": 3, "members": members,
        "leader": {"node_id": id('a'), "name": "a"}, "may_fail": working.count().checked_sub(lock_api::majority_of(voters().count())),
    });
    let (mut cluster, mut facts) = (
        serde_json::from_value(cluster).unwrap(),
        NodeFacts::default(),
    );
    change(&mut cluster, &mut facts);
    super::assess(&cluster, &facts)
}

fn of(facts: &mut NodeFacts, member: u64) -> &mut MemberFacts {
    facts.members.entry(NodeId(member)).or_default()
}

fn set_dates(facts: &mut NodeFacts, seconds: &[u64]) {
    for (member, date) in (0xa..).zip(seconds) {
        of(facts, member).unix_ms = date * 1_000;
    }
}

const NOTHING: Change = |_, _| {};
const NO_COMMITS: Change = |cluster, _| cluster.commits = Some(false);
const NO_MEMORY: Change = |_, facts| facts.refusal = Some("no memory".to_owned());
const SHORT_LEASE: Change =
    |_, it| (it.needed_ttl_ms, it.shortest_ttl_ms) = ([(A, 20_000)].into(), Some(15_000));
const JOINT: Change = |cluster, _| cluster.joint = true;

#[test]
#[rustfmt::skip]
fn verdict_says_whether_locks_are_granted_how_many_may_fail_and_why() {
    let expired: Change = |_, facts| of(facts, 0xa).blocked = [0xb, 0xc].map(|id| (NodeId(id), Some("expired".to_owned()))).into();
    let both_replicate: Change = |_, facts| facts.replicating = [NodeId(0xb), NodeId(0xc)].into();
    // The members, what else is the case, `can_grant`, `may_fail`, and how each finding begins.
    let table: [(&str, Change, bool, u32, &[&str]); _] = [
        ("ok ok ok", NOTHING, true, 1, &[]),
        ("ok ok down", NOTHING, true, 0, &[]),
        ("ok down down", NOTHING, false, 0, &["quorum lost: 1 of 3 voters are reachable"]),
        ("down ok ok", NOTHING, false, 0, &["election in progress"]),
        ("ok disk_hangs down", NOTHING, false, 0, &["quorum lost: 1 of 3 voters are healthy", "sick b has a stalled disk"]),
        ("ok ok new_kind", NOTHING, true, 0, &["sick c is unhealthy: new_kind"]),
        ("ok ok ok", NO_COMMITS, false, 1, &["commits NO"]),
        ("full full ok", NOTHING, true, 1, &["disk nearly full: a, b"]),
        ("full full disk_hangs", NOTHING, false, 0, &["locks rejected", "sick c", "disk nearly full"]),
        ("ok ok ok", NO_MEMORY, false, 1, &["locks rejected: no memory"]),
        ("ok -a -a", NOTHING, true, 1, &["network b and c cannot open connections to a (a:1), though a can"]),
        ("ok -c -b", NOTHING, true, 0, &["network b (b:1) and c (c:1) cannot reach each other"]),
        ("ok ok ok -e -d", NOTHING, true, 2, &["network d"]),
        ("ok -e -e -e -bcd", NOTHING, true, 1, &["network b", "network c", "network d"]),
        ("-bc -ac -ab", expired, true, 0, &["tls a cannot open connections to b: expired", "tls a"]),
        ("ok ok ok", |_, it| it.slow_members = [(A, 2_000)].into(), true, 1, &["slow a has a very slow disk"]),
        ("ok ok ok", |it, _| it.members[0].needed_election_timeout_ms = Some(600), true, 1, &["timing"]),
        ("ok ok ok", |_, it| it.nearer_voter = Some((NodeId(0xb), 1, 140)), true, 1, &["distance to a majority: 140 ms from the leader, but 1 ms from b"]),
        ("ok ok down", |_, it| it.nearer_voter = Some((NodeId(0xb), 1, 140)), true, 0, &[]),
        ("ok ok ok", |_, it| (it.nearer_voter, of(it, 0xa).is_overloaded) = (Some((NodeId(0xb), 1, 140)), true), true, 1, &["load too high"]),
        ("ok ok ok", JOINT, true, 1, &["voters changing"]),
        ("ok ok ok", |it, _| it.held_back_ms = Some(3_599_000), true, 1, &["grants none for another 60m"]),
        ("ok ok ok", |_, it| of(it, 0xb).is_overloaded = true, true, 1, &["load too high"]),
        ("ok ok ok", |_, it| it.unfinished_upgrade = Some((8, 9)), true, 1, &["upgrade not finished"]),
        ("ok ok ok", |_, it| it.used_up_quotas = vec!["memory"], true, 1, &["quota exhausted"]),
        ("ok ok ok", |_, it| it.are_histories_full = true, true, 1, &["histories full"]),
        ("ok ok ok", |_, it| it.old_run_ratio = 0.69, true, 1, &[]),
        ("ok ok ok", |_, it| it.old_run_ratio = 0.71, true, 1, &["runs use 71%"]),
        ("ok ok ok", |_, it| it.locks_blocked_forever = 2, true, 1, &["blocked since a restore: 2"]),
        ("ok ok ok", |_, it| it.slow_members = [(A, 1)].into(), true, 1, &["slow a measures very slow round trips"]),
        ("ok learner", NOTHING, true, 0, &[]),
        ("commits_nothing ok ok", NOTHING, false, 0, &["commits NO", "sick a is the leader"]),
        ("-c ok down", NOTHING, true, 0, &[]),
        ("-c ok down", |_, it| of(it, 0xb).hears = [NodeId(0xc)].into(), true, 0, &["network a (a:1) and c (c:1) cannot"]),
        ("ok -c ok", |_, it| of(it, 0xb).blocked.clear(), true, 1, &[]),
        ("ok -c ok", |_, it| of(it, 0xb).blocked = [(NodeId(0xc), None)].into(), true, 1, &["network b cannot open"]),
        ("ok -c ok", |_, it| of(it, 0xb).blocked = [(NodeId(0xc), Some("expired".into()))].into(), true, 1, &["tls b cannot open"]),
        ("ok data_lost data_lost", both_replicate, true, 0, &["sick b has lost its data", "sick c"]),
        ("ok ok keeps_crashing", |_, it| of(it, 0xc).crashes_ms_ago = vec![3, 2, 1], true, 0, &["crashes c keeps crashing"]),
        ("ok ok down", |_, it| of(it, 0xc).crashes_ms_ago = vec![3, 2, 1], true, 0, &["crashes c"]),
        ("ok ok ok", |_, it| of(it, 0xc).crashes_ms_ago = vec![600_000, 2, 1], true, 1, &[]),
        ("ok ok ok", |_, it| of(it, 0xb).restart_obstacle = Some("settings".into()), true, 1, &["files b cannot restart with the settings"]),
        ("ok ok ok", |_, it| of(it, 0xb).has_invalid_issuer = true, true, 1, &["https b has a CA"]),
        ("ok ok ok", |_, it| (0xa..=0xc).for_each(|id| of(it, id).certificate_has_host = Some(false)), true, 1, &[]),
        ("ok ok ok", |_, it| (0xa..=0xc).for_each(|id| of(it, id).certificate_has_host = Some(id != 0xa)), true, 1, &["https a has a certificate that is not valid for the host"]),
        ("ok ok ok", |_, it| set_dates(it, &[0, 30, 60]), true, 1, &[]),
        ("ok ok ok", |_, it| set_dates(it, &[0, 1, 8_640_000]), true, 1, &["clock c is 100 days ahead of most"]),
        ("ok ok ok", |_, it| set_dates(it, &[0, 300, 300]), true, 1, &["clock a is 5 minutes behind most"]),
        ("ok ok down", |_, it| set_dates(it, &[0, 90, 0]), true, 0, &["clock b is 90 seconds ahead of a"]),
        ("ok ok ok ok ok", |_, it| set_dates(it, &[900, 900, 0, 0, 0]), true, 2, &["clock a", "clock b"]),
        ("ok", |_, it| set_dates(it, &[900]), true, 0, &[]),
        ("ok", |_, it| it.expiring_tokens = Some((2, "noon".into())), true, 0, &["tokens expire: the first of 2"]),
        ("ok ok ok", |_, it| of(it, 0xa).requires_token = Some(false), true, 1, &[]),
        ("ok ok ok", |_, it| (0xa..=0xc).for_each(|id| of(it, id).requires_token = Some(id != 0xa)), true, 1, &["access open: authentication is disabled on a,"]),
        ("ok ok ok", |_, it| of(it, 0xb).failing_issuers = [("x".into(), "404".into())].into(), true, 1, &["issuer b cannot fetch the signing keys of x: 404"]),
    ];
    for (members, change, can_grant, may_fail, beginnings) in table {
        let verdict = assess(members, change);
        let found = (verdict.can_grant, verdict.may_fail, verdict.findings.len());
        assert_eq!(found, (can_grant, may_fail, beginnings.len()), "{members}: {verdict:?}");
        for (finding, beginning) in verdict.findings.iter().zip(beginnings) {
            assert!(format!("{} {}", finding.topic, finding.text).starts_with(beginning), "{finding:?}");
        }
    }
}

#[test]
#[rustfmt::skip]
fn member_may_stop_if_a_majority_works_without_it_and_leases_survive() {
    let long_lease: Change = |_, it| (it.needed_ttl_ms, it.shortest_ttl_ms) = ([(A, 20_000)].into(), Some(20_000));
    // The answer is for the first member.
    let table: [(&str, Change, bool, &str); _] = [
        ("ok ok ok", NOTHING, true, "2 of 3 voters are healthy"),
        ("disk_hangs ok ok", NOTHING, true, "2 of 3 voters are healthy"),
        ("learner ok down", NOTHING, true, "learner"),
        ("ok ok down", NOTHING, false, "c is unreachable"),
        ("ok disk_hangs ok", NOTHING, false, "b has a stalled disk"),
        ("ok data_lost ok", NOTHING, false, "b has lost its data"),
        ("data_lost ok ok", NOTHING, true, "2 of 3 voters are healthy"),
        ("ok certificate_invalid certificate_invalid", NOTHING, false, "b has an HTTPS certificate that clients reject"),
        ("certificate_invalid ok ok", NOTHING, true, "2 of 3 voters are healthy"),
        ("ok ok ok", |_, it| of(it, 0xa).restart_obstacle = Some("settings".into()), false, "a cannot restart with the settings"),
        ("ok ok ok", |_, it| of(it, 0xb).restart_obstacle = Some("settings".into()), true, "2 of 3 voters are healthy"),
        ("ok ok keeps_crashing", NOTHING, false, "c keeps crashing"),
        ("ok ok learner", NOTHING, false, "two voters"),
        ("ok learner learner", NOTHING, false, "only voter"),
        ("ok full full", NOTHING, false, "nearly full"),
        ("ok -c ok", NOTHING, true, "2 of 3 voters are healthy"),
        ("ok -c -b", NOTHING, false, "each other"),
        ("disk_hangs ok down", NO_COMMITS, true, "grants no locks now"),
        ("ok ok ok", NO_COMMITS, false, "grants no locks now"),
        ("ok ok ok", JOINT, false, "changing"),
        ("ok ok ok", NO_MEMORY, true, "2 of 3 voters are healthy"),
        ("ok ok ok", SHORT_LEASE, false, "a TTL of at least 20s, and a lease has a TTL of 15s"),
        ("down ok ok", |it, facts| { SHORT_LEASE(it, facts); it.leader.as_mut().unwrap().node_id = NodeId(0xb) }, true, "2 of 3"),
        ("ok ok ok", long_lease, true, "the default TTL may expire"),
    ];
    for (members, change, may_stop, words) in table {
        let stop = &assess(members, change).stops[0];
        assert!(stop.may_stop == may_stop && stop.reason.contains(words), "{members}: {stop:?}");
    }
}

#[test]
fn member_that_keeps_crashing_works_again_after_a_minute() {
    for (crashes_ms_ago, is_sick) in [
        (vec![2, 1], false),
        (vec![90_000, 80_000, 59_000], true),
        (vec![90_000, 80_000, 60_000], false),
    ] {
        let facts = MemberFacts {
            crashes_ms_ago,
            ..MemberFacts::default()
        };
        assert_eq!(facts.sickness().is_some(), is_sick, "{facts:?}");
    }
}

//! Tests with examples what each model accepts and rejects, and how it explains that. Also tests the limits of a check.

use jepsen_checker::format::Format;
use jepsen_checker::models::AnyModel;
use jepsen_checker::{Budget, FailMeaning, History, LeadsTo, UnknownReason, Verdict};

/// Builds a history from events that `/` or line breaks separate. `MS@PROCESS TYPE F VALUE | MORE` is one event, where
/// `MS@`, `VALUE` and `| MORE` are optional. `MS@PROCESS F VALUE -> ANSWER` is a call that is answered 1 ms later.
fn history(events: &str, fail: FailMeaning) -> History {
    let mut text = String::new();
    let has_times = events.contains('@');
    let mut event = |ms: u64, process: &str, kind: &str, function: &str, value: &str| {
        let (value, more) = value.split_once(" | ").unwrap_or((value, ""));
        let value = if value.is_empty() { "nil" } else { value };
        let time = if has_times {
            format!(", :time {}", ms * 1_000_000)
        } else {
            String::new()
        };
        text.push_str(&format!(
            "{{:process {process}, :type :{kind}, :f :{function}, :value {value}{time}{more}}}\n"
        ));
    };
    let events = events.split(['\n', '/']).map(str::trim);
    for words in events.filter(|event| !event.is_empty()) {
        let (ms, words) = words.split_once('@').unwrap_or(("0", words));
        let (ms, (process, rest)) = (ms.parse().unwrap(), words.split_once(' ').unwrap());
        let (first, rest) = rest.split_once(' ').unwrap_or((rest, ""));
        if let Some((value, answer)) = rest.split_once("-> ") {
            event(ms, process, "invoke", first, value.trim());
            event(ms + 1, process, "ok", first, answer);
        } else {
            let (function, value) = rest.split_once(' ').unwrap_or((rest, ""));
            event(ms, process, first, function, value);
        }
    }
    Format::Edn.read(text.as_bytes(), fail).unwrap()
}

fn verdict_of(model: &str, history: &History) -> Verdict {
    let model: AnyModel = model.parse().unwrap();
    let report = model.check(history, &Budget::GENEROUS);
    report.unwrap().verdict
}

/// A line with `=` names a model. Each other line is a history, followed by `! REASON` if the model must reject it. A
/// line that begins with `…` continues the last history that does not begin with `…`.
const EXAMPLES: &str = r#"
= cas-register: a failure without an error saw another value
0 write 1 -> 1 / 0 invoke cas [1 2]
… 0 fail cas [1 2]                                          ! the register does hold 1
… 0 fail cas nil | , :error :timed-out

= register: an open write may take effect late, and not be undone
0 invoke write 1 / 0 info write 1 / 1 invoke read nil
… 1 ok read nil / 1 read -> 1
… 1 ok read 1 / 1 read -> nil                               ! the register holds 1, not nil

= set: an added element stays, and an open addition may take effect
0 add 1 -> 1 / 1 invoke add 2 / 1 info add 2
… 2 read -> [1]
… 2 read -> [2 1]
… 2 read -> [2]                                             ! the set has 1, which the response lacks
… 2 read -> [1 3]                                           ! the response has 3, which the set lacks
… 2 read -> [1 2] / 2 read -> [1]                           ! the set has 2, which the response lacks

= list: all reads see one order
0 invoke append 1 / 1 invoke append 2 / 0 ok append 1 / 1 ok append 2 / 0 read -> [2 1]
… 0 read -> [2 1]
… 0 read -> [1 2]                                           ! the list is [2 1], not [1 2]
… 0 read -> [2]                                             ! the list is [2 1], not [2]

= counter: each addition counts once
0 add 1 -> 1 / 0 invoke add 1 / 0 info add 1
… 1 read -> 1
… 1 read -> 2
… 1 read -> nil                                             ! the counter is 1, not 0
… 1 read -> 3                                               ! the counter is 1, not 3
0 add 2 -> 2 / 0 add -1 -> -1 / 0 read -> 1

= queue: each element is answered once, in order, unless somebody took it without an answer
0 enqueue 1 -> 1 / 0 enqueue 2 -> 2
… 1 dequeue -> 2                                            ! the first element is 1, not 2
… 1 dequeue -> nil                                          ! the first element is 1, not nil
… 1 dequeue -> 1 / 1 dequeue -> 1                           ! the first element is 2, not 1
… 1 dequeue -> 1 / 1 dequeue -> 2 / 1 dequeue -> nil
… 2 invoke dequeue / 2 info dequeue / 1 dequeue -> 2

= mutex: anybody may release it
0 acquire -> nil / 1 acquire -> nil                         ! the lock: somebody holds it already
0 acquire -> nil / 1 release -> nil

= owner-mutex: only its owner may, whoever asks
0 acquire -> nil / 1 acquire -> nil                         ! the lock: process 0 holds
0 acquire -> nil / 1 release -> nil                         ! process 1 does not hold the lock
0 acquire {:owner 7} -> nil / 1 release {:owner 7} -> nil
0 acquire -> 5 / 0 release 5 -> nil / 1 acquire -> 5

= fenced-mutex: tokens rise, also those whose answer was lost
0 acquire -> 5 / 0 release 5 -> nil
… 1 acquire -> 6
… 1 acquire -> nil
… 1 acquire -> 5                                            ! the lock: token 5 is not above 5, which the last one reached
0 acquire {:owner 1} -> 5 / 0 release {:owner 1} -> nil / 1 invoke acquire {:owner 2} / 1 info acquire
… 2 release {:owner 2} -> nil / 2 acquire {:owner 3} -> 6   ! the lock: token 6 is not above 6, which the last one reached
… 2 release {:owner 2} -> nil / 2 acquire {:owner 3} -> 7
… 2 release {:owner 2, :token 5} -> nil                     ! owner 2 holds the lock with a token from 6 on, not 5
… 2 release {:owner 2, :token 6} -> nil

= rw-lock: readers share a token, and exclude writers
0 acquire {:mode :shared} -> 5
… 1 acquire {:mode :shared} -> 5
… 1 acquire {:mode :shared} -> 6                            ! the lock: token 6 is not 5, which the other sharers have: process 0
… 1 acquire {:mode :shared} -> 5 / 2 acquire -> 6           ! the lock: process 0 holds a share with token 5, process 1 holds a share with token 5

= semaphore:3: no more permits are taken than there are
0 acquire {:permits 2} -> nil
… 1 acquire {:permits 1} -> nil / 0 release {:permits 1} -> nil / 0 acquire -> nil
… 1 acquire {:permits 2} -> nil                             ! the lock: process 0 holds 2 of 3 permits
0 acquire -> nil / 0 release {:permits 2} -> nil            ! process 0 has 1 permits, not 2

= multi-lock: one operation acquires all or nothing, and a refusal has to have a reason
0 acquire {:locks ["a" {:name "b", :mode :shared}]} -> {:locks [{:name "a", :token 1} {:name "b", :token 2}]}
… 1 acquire {:locks ["c" {:name "b", :mode :shared}]} -> nil
… 1 acquire {:locks ["c" "b"]} -> nil                       ! lock "b": process 0 holds a share with token 2
0 invoke acquire {:locks ["a" "b"]}
… 0 fail acquire nil | , :error "lock_held"                 ! all requested locks are free
… 0 fail acquire nil | , :error {:code "lock_held", :reason "queued"}

= lease-lock: a lease of a second, renewed after 500 ms, lives until 1,490 ms
0@0 acquire {:lease "a", :ttl_ms 1000} -> 1 / 500@0 renew {:lease "a", :ttl_ms 1000} -> nil / 600@1 invoke acquire {:lease "b"}
… 1490@1 ok acquire 2
… 1489@1 ok acquire 2                                       ! the lock: lease a holds with token 1

= lease-lock: an owner may release from another client
0@0 acquire {:owner 7, :ttl_ms 1000} -> 1
… 10@1 release {:owner 7} -> nil / 20@1 acquire {:owner 8, :ttl_ms 1000} -> 2
… 10@1 release {:owner 9} -> nil                            ! the lease of operation 1 does not hold the lock

= lease-lock: a lease never comes back, and only one that was due or revoked has ended
0@0 acquire {:lease "a", :ttl_ms 10} -> 1
… 20@1 acquire {:lease "b", :ttl_ms 10} -> 2 / 22@0 invoke renew {:lease "a"} / 23@0 ok renew ! lease a has expired or was revoked
… 20@1 acquire {:lease "b", :ttl_ms 10} -> 2 / 22@0 invoke renew {:lease "a"} / 23@0 fail renew nil | , :error :lease-ended
… 2@0 invoke renew {:lease "a", :ttl_ms 10} / 3@0 fail renew nil | , :error :lease-ended ! lease a is still valid, and holds a lock
… 2@1 revoke {:lease "a"} -> nil / 4@0 invoke renew {:lease "a"} / 5@0 fail renew nil | , :error :lease-ended
"#;

#[test]
fn models_accept_and_refuse_examples() {
    let (mut model, mut beginning) = ("", "");
    for line in EXAMPLES.lines().filter(|line| !line.is_empty()) {
        if let Some(title) = line.strip_prefix("= ") {
            model = title.rsplit_once(": ").unwrap().0;
            continue;
        }
        let (events, reason) = line.split_once(" ! ").unwrap_or((line, ""));
        let events = match events.strip_prefix('…') {
            Some(rest) => format!("{beginning} / {rest}"),
            None => {
                beginning = events;
                events.to_owned()
            }
        };
        let verdict = verdict_of(model, &history(&events, FailMeaning::Observation));
        let Verdict::Invalid(violation) = &verdict else {
            assert!(verdict.is_valid() && reason.is_empty(), "{model}: {line}");
            continue;
        };
        let reasons: Vec<_> = violation
            .partial_linearizations
            .iter()
            .flat_map(|partial| &partial.alternatives)
            .filter_map(|alternative| match &alternative.leads_to {
                LeadsTo::Refusal(reason) => Some(reason),
                LeadsTo::State(_) => None,
            })
            .collect();
        let is_given = reasons.iter().any(|given| *given == reason.trim());
        assert!(is_given, "{model}: {line}: {reasons:?}");
    }
}

#[test]
fn check_explains_the_shortest_illegal_prefix() {
    let events = "0 invoke write 1 / 1 invoke write 2 / 0 ok write 1 / 2 read -> 3 / 1 ok write 2";
    let verdict = verdict_of("register", &history(events, FailMeaning::DidNotHappen));
    let Verdict::Invalid(violation) = verdict else {
        panic!("it read what was not there")
    };
    assert_eq!((violation.stuck.0, violation.prefix_end.0), (2, 4));
    let [partial, _] = &violation.partial_linearizations[..] else {
        panic!("with 1 and with 2: {violation:?}")
    };
    let stuck = &partial.alternatives[0];
    let reason = format!("the register holds {}, not 3", partial.state);
    assert_eq!(
        (&*stuck.call, &stuck.leads_to),
        ("read -> 3", &LeadsTo::Refusal(reason))
    );
    assert_eq!(partial.calls.last().unwrap().state, partial.state);
}

/// Many overlapping writes, and a read of a value that was never written.
fn hard_history(clients: u64) -> History {
    let mut lines = String::new();
    for client in 0..clients {
        let (from, to) = (client % 7, (client + 3) % 11);
        lines.push_str(&format!("{client} invoke cas [{from} {to}]\n"));
    }
    lines.push_str("1000 write 0 -> 0\n1001 read -> 99\n");
    for client in 0..clients {
        let end = if client % 2 == 0 { "ok" } else { "info" };
        lines.push_str(&format!("{client} {end} cas nil\n"));
    }
    history(&lines, FailMeaning::DidNotHappen)
}

#[test]
fn check_stops_at_its_limits() {
    let history = hard_history(60);
    let model: AnyModel = "cas-register".parse().unwrap();
    let asked = std::sync::atomic::AtomicU32::new(0);
    let stop = || asked.fetch_add(1, std::sync::atomic::Ordering::Relaxed) >= 3;
    let (steps, memory_bytes, all) = (10_000, 1 << 20, Budget::GENEROUS);
    let (limit, limit_bytes) = (steps, memory_bytes);
    for (budget, reason) in [
        (Budget { steps, ..all }, UnknownReason::Steps { limit }),
        (
            Budget {
                memory_bytes,
                ..all
            },
            UnknownReason::Memory { limit_bytes },
        ),
        (Budget { stop: &stop, ..all }, UnknownReason::Stopped),
    ] {
        let report = model.check(&history, &budget).unwrap();
        assert_eq!(report.verdict, Verdict::Unknown(reason));
    }
}

/// Builds writes that all overlap. If `with_open` is true, every second write has an unknown outcome.
fn concurrent_writes(clients: u32, with_open: bool) -> String {
    let mut lines = String::new();
    for client in 0..clients {
        lines.push_str(&format!("{client} invoke write {}\n", client % 5));
    }
    for client in 0..clients {
        let is_open = with_open && client % 2 == 1;
        let end = if is_open { "info" } else { "ok" };
        lines.push_str(&format!("{client} {end} write {}\n", client % 5));
    }
    lines
}

#[test]
fn check_is_unknown_with_too_many_open_calls() {
    let writes = concurrent_writes(1_100, false);
    let verdict = verdict_of("register", &history(&writes, FailMeaning::DidNotHappen));
    let (calls, limit) = (1_100, 1_024);
    let reason = UnknownReason::TooConcurrent { calls, limit };
    assert_eq!(verdict, Verdict::Unknown(reason));
}

#[test]
fn check_decides_hundreds_of_concurrent_calls() {
    for clients in [70, 600] {
        let writes = concurrent_writes(clients, true);
        let read = "5000 invoke read\n5000 ok read 3\n";
        let early = writes.replacen("0 ok write 0", &format!("{read}0 ok write 0"), 1);
        for events in [writes + read, early] {
            let history = history(&events, FailMeaning::Observation);
            assert!(verdict_of("register", &history).is_valid(), "{clients}");
        }
    }
}

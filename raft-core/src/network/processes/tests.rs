use std::time::Duration;

use super::*;
use crate::timing::Timing;

use Event::*;
use Rejection::*;

type Expected = Result<(), Rejection>;
const USED: Expected = Ok(());

#[derive(Clone, Copy, Debug)]
enum Event {
    Calls(u64, Expected),
    CallsAsClone(u64, Expected),
    /// A process responds to a handshake that was sent to the member's address this many milliseconds ago.
    AtAddress(u64, u64, Expected),
    /// The current process responds to a request that was sent this many milliseconds ago.
    Responds(u64),
    ConnectionsClose,
    Passes(u64),
    Reported(usize),
}

/// Plays the events, one in each millisecond. At all times, only one process may have connections.
fn play(events: &[Event]) {
    let (ms, timing) = (Duration::from_millis, Timing::default());
    let (mut member, mut now) = (MemberProcesses::default(), Instant::now() + ms(10_000));
    let mut connections: Vec<(u64, Arc<Permit>)> = Vec::new();
    for (step, &event) in events.iter().enumerate() {
        now += ms(1);
        let mut connect = |id, admitted: Result<_, _>, expected| {
            let connected = admitted.map(|permit| connections.push((id, permit)));
            assert_eq!(connected, expected, "step {step}: {event:?}");
        };
        match event {
            Calls(id, expected) | CallsAsClone(id, expected) => {
                let process = Process {
                    id: ProcessId(id),
                    is_clone: matches!(event, CallsAsClone(..)),
                };
                connect(
                    id,
                    member.admit_caller(process, None, now, timing),
                    expected,
                );
            }
            AtAddress(id, ago, expected) => {
                let admitted = member.admit_at_address(ProcessId(id), now - ms(ago), now, timing);
                connect(id, admitted, expected);
            }
            Responds(ago) => connections[0].1.record_response(now - ms(ago)),
            ConnectionsClose => connections.clear(),
            Passes(time) => now += ms(time),
            Reported(count) => assert_eq!(member.clones(now).count(), count, "step {step}"),
        }
        connections.retain(|(_, permit)| !permit.revoked.is_cancelled());
        assert!(
            connections.iter().all(|(id, _)| *id == connections[0].0),
            "step {step}"
        );
    }
}

#[test]
fn restarted_process_is_used_immediately() {
    play(&[AtAddress(1, 0, USED), ConnectionsClose, Calls(2, USED)]);
    play(&[AtAddress(1, 0, USED), AtAddress(2, 0, USED)]);
}

#[test]
fn process_behind_a_firewall_is_used_when_its_predecessor_stays_silent() {
    play(&[
        Calls(1, USED),
        Calls(2, Err(Undecided)),
        Responds(50),
        Calls(2, Err(Undecided)),
        Passes(2_000),
        Calls(2, USED),
        Reported(0),
    ]);
}

#[test]
fn delayed_handshakes_of_a_predecessor_change_nothing() {
    play(&[
        AtAddress(2, 0, USED),
        AtAddress(1, 500, Err(Undecided)),
        Calls(1, Err(Undecided)),
        Responds(0),
        Calls(1, Err(NotAtAddress)),
        Reported(0),
        Calls(2, USED),
    ]);
}

#[test]
fn clone_stays_rejected_until_it_has_the_address() {
    play(&[
        AtAddress(1, 0, USED),
        Calls(2, Err(Undecided)),
        Responds(0),
        ConnectionsClose,
        Passes(60_000),
        Calls(2, Err(SecondProcess)),
        Reported(1),
        AtAddress(2, 0, USED),
        Reported(0),
    ]);
}

#[test]
fn process_that_has_lost_the_address_to_its_clone_is_no_restart() {
    play(&[
        AtAddress(1, 0, USED),
        Calls(2, Err(Undecided)),
        Responds(0),
        ConnectionsClose,
        AtAddress(2, 0, USED),
        Responds(0),
        ConnectionsClose,
        Reported(0),
        Passes(60_000),
        Calls(1, Err(SecondProcess)),
    ]);
}

#[test]
fn original_replaces_a_connected_clone_after_a_failover() {
    play(&[
        Calls(2, USED),
        AtAddress(1, 0, Err(Undecided)),
        Calls(2, Err(Undecided)),
        AtAddress(1, 0, Err(Undecided)),
        Passes(3_200),
        Calls(2, Err(SecondProcess)),
        Calls(1, USED),
    ]);
}

#[test]
fn rejection_by_another_peer_counts_unless_the_process_is_at_the_address() {
    play(&[
        Calls(1, USED),
        CallsAsClone(1, Err(SecondProcess)),
        Reported(1),
    ]);
    play(&[AtAddress(1, 0, USED), CallsAsClone(1, USED), Reported(0)]);
    play(&[
        AtAddress(1, 0, USED),
        Passes(5_000),
        Responds(0),
        CallsAsClone(1, Err(SecondProcess)),
    ]);
}

//! Tests which cause the client names when no renewal was confirmed before the local deadline.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lock_client::{LockGuard, LossCause, ObservationKind};
use test_support::until;
use tokio::time::{Instant, advance, sleep};

use crate::fake_server::{FakeServer, Reaction, cluster, problem, renewed};
use crate::simulation::Machine;
use crate::support::{builder, clock};

/// The first renewal is due after 2 s, and the local deadline comes after 18.55 s.
const TTL: Duration = Duration::from_secs(20);

fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

/// Grants at once, and reacts to a renewal by the number of whole seconds since the start.
fn server(renew: impl Fn(u64) -> Reaction + Send + Sync + 'static) -> FakeServer {
    let start = Instant::now();
    cluster(move |request| renew((request.at - start).as_secs()))
}

async fn take(servers: &[&FakeServer]) -> (LockGuard, Machine) {
    let machine = Machine::default();
    let client = builder(servers).clock(clock(&machine)).build().unwrap();
    let request = client.lock("a").ttl(TTL).stop_time(seconds(1));
    (request.acquire().await.unwrap(), machine)
}

/// Waits for the loss, and returns the part of its message that names the cause.
async fn expect_loss(held: &LockGuard, cause: LossCause) -> String {
    let loss = held.lost().await;
    assert_eq!(held.loss_cause(), Some(cause), "{loss}");
    assert_eq!(held.check(), Err(loss.clone()));
    let message = loss.to_string();
    let rest = message.strip_prefix("no node confirmed a renewal before the local deadline: ");
    rest.unwrap().to_owned()
}

#[tokio::test(start_paused = true)]
async fn rejected_access_token_is_named_even_after_an_outage_and_a_pause() {
    for code in ["unauthenticated", "forbidden"] {
        let server = server(move |second| {
            if second < 4 {
                Reaction::Drop
            } else {
                problem(code)
            }
        });
        let (held, machine) = take(&[&server]).await;
        sleep(seconds(12)).await;
        assert_eq!(held.loss_cause(), None);
        machine.freeze(TTL);
        let text = expect_loss(&held, LossCause::Rejected).await;
        assert_eq!(
            text,
            format!("a credential was rejected ({code}: scripted by the test)")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_is_down_does_not_hide_a_rejection() {
    let down = server(|_| Reaction::Drop);
    let [one, two] = [(); 2].map(|()| server(|_| problem("unauthenticated")));
    // Each client asks the nodes in an order of its own, and has random pauses.
    for _ in 0..20 {
        let (held, _) = take(&[&one, &down, &two]).await;
        let text = expect_loss(&held, LossCause::Rejected).await;
        assert!(text.contains("unauthenticated"), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn outage_is_named_with_its_last_failure_even_after_a_rejection() {
    let outages: [(fn() -> Reaction, _); 3] = [
        (|| Reaction::Hang, "no response within"),
        (|| Reaction::Drop, "closed by the test"),
        (|| problem("no_leader"), "no_leader"),
    ];
    for (nodes, (outage, failure)) in [1, 3]
        .into_iter()
        .flat_map(|nodes| outages.map(|it| (nodes, it)))
    {
        let react = move |second: u64| {
            if second < 12 {
                problem("unauthenticated")
            } else {
                outage()
            }
        };
        let servers: Vec<_> = (0..nodes).map(|_| server(react)).collect();
        let (held, _) = take(&servers.iter().collect::<Vec<_>>()).await;
        let text = expect_loss(&held, LossCause::Unreachable).await;
        assert!(text.starts_with("the cluster was unreachable ("), "{text}");
        assert!(text.contains(failure), "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn pause_is_named_before_the_renewal_loop_runs_again() {
    let server = server(|_| renewed(20_000));
    let (held, machine) = take(&[&server]).await;
    machine.freeze(seconds(40));
    sleep(seconds(30)).await;
    assert_eq!(held.loss_cause(), Some(LossCause::Paused));
    let text = expect_loss(&held, LossCause::Paused).await;
    assert_eq!(text, "this process was paused for 28.0 s");
}

#[tokio::test(start_paused = true)]
async fn pause_during_an_outage_counts_from_a_quarter_of_the_ttl() {
    for (begin, length, cause) in [
        (0, 6, LossCause::Unreachable),
        (0, 8, LossCause::Paused),
        // These begin while a request runs. The last two end just after the deadline.
        (3, 8, LossCause::Paused),
        (11, 8, LossCause::Paused),
        (15, 4, LossCause::Unreachable),
    ] {
        let server = server(|_| Reaction::Hang);
        let (held, _) = take(&[&server]).await;
        sleep(seconds(begin)).await;
        // Unlike a freeze, this also delays the timeouts of the request.
        advance(seconds(length)).await;
        expect_loss(&held, cause).await;
    }
}

#[tokio::test(start_paused = true)]
async fn confirmed_renewal_clears_an_earlier_pause() {
    let server = server(|second| {
        if second < 12 {
            renewed(20_000)
        } else {
            Reaction::Drop
        }
    });
    let (held, machine) = take(&[&server]).await;
    machine.freeze(seconds(10));
    expect_loss(&held, LossCause::Unreachable).await;
}

#[tokio::test(start_paused = true)]
async fn slow_response_is_no_pause() {
    let count = AtomicUsize::new(0);
    let server = server(move |_| match count.fetch_add(1, Ordering::SeqCst) {
        // After these, an attempt may last 3 s.
        0 | 1 => problem("deadline_exceeded"),
        2 => Reaction::Later(Duration::from_millis(2_900), Box::new(renewed(6_000))),
        _ => Reaction::Drop,
    });
    let client = builder(&[&server]).build().unwrap();
    let request = client.lock("a").ttl(seconds(6)).stop_time(Duration::ZERO);
    let held = request.acquire().await.unwrap();
    let first_deadline = held.check().unwrap();
    // When the response arrives, the next renewal is overdue by more than a quarter of the TTL.
    sleep(seconds(4)).await;
    assert!(held.check().unwrap() > first_deadline);
    expect_loss(&held, LossCause::Unreachable).await;
}

#[tokio::test(start_paused = true)]
async fn observers_get_the_cause_and_other_losses_have_none() {
    for (code, cause) in [
        ("forbidden", Some(LossCause::Rejected)),
        ("lease_ended", None),
    ] {
        let server = server(move |_| problem(code));
        let seen = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&seen);
        let client = builder(&[&server]).observer(move |it| {
            if it.kind == ObservationKind::Lost {
                shared.lock().unwrap().push(it.loss_cause);
            }
        });
        let held = client.build().unwrap().lock("a").acquire().await.unwrap();
        held.lost().await;
        sleep(TTL).await;
        assert_eq!(held.loss_cause(), cause);
        until("the observer is told", async || {
            !seen.lock().unwrap().is_empty()
        })
        .await;
        assert_eq!(*seen.lock().unwrap(), [cause]);
    }
}

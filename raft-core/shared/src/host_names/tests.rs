use std::sync::atomic::{AtomicU32, Ordering};

use tokio::time::sleep;

use super::*;

const NAME: &str = "a.test:1";
const LIMIT: Duration = Duration::from_secs(20);

/// A resolver that fails while it has no address, and hangs while somebody holds `gate`.
#[derive(Default)]
struct FakeDns {
    address: Mutex<Option<SocketAddr>>,
    gate: tokio::sync::Mutex<()>,
    lookups: AtomicU32,
}

impl FakeDns {
    fn set(&self, address: Option<SocketAddr>) {
        *self.address.lock() = address;
    }

    fn lookups(&self) -> u32 {
        self.lookups.load(Ordering::SeqCst)
    }
}

fn address(number: u8) -> SocketAddr {
    ([127, 0, 0, number], 1).into()
}

fn start(first: Option<SocketAddr>) -> (Arc<FakeDns>, HostNames) {
    let dns = Arc::new(FakeDns::default());
    dns.set(first);
    let shared = dns.clone();
    let names = HostNames::with_resolver(move |_| {
        shared.lookups.fetch_add(1, Ordering::SeqCst);
        drop(shared.gate.blocking_lock());
        let address = *shared.address.lock();
        Ok(vec![address.ok_or(io::Error::other("no such name"))?])
    });
    (dns, names)
}

async fn wait_for_address(names: &HostNames, expected: SocketAddr) {
    let found = async {
        while names.resolve(NAME).await.ok() != Some(vec![expected]) {
            sleep(Duration::from_millis(10)).await;
        }
    };
    timeout(LIMIT, found).await.unwrap();
}

/// Resolves the name again and again until `is_done`. Each call must return the first address.
async fn expect_first_address(names: &HostNames, is_done: impl Fn() -> bool) {
    let calls = async {
        while !is_done() {
            assert_eq!(names.resolve(NAME).await.unwrap(), [address(1)]);
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(LIMIT, calls).await.unwrap();
}

#[tokio::test]
async fn resolve_keeps_the_address_and_asks_rarely() {
    let began = Instant::now();
    let (dns, names) = start(Some(address(1)));
    wait_for_address(&names, address(1)).await;
    dns.set(None);
    expect_first_address(&names, || dns.lookups() >= 3).await;
    assert!(began.elapsed() >= 2 * LOOKUP_INTERVAL);

    dns.set(Some(address(2)));
    wait_for_address(&names, address(2)).await;
}

#[tokio::test]
async fn resolve_does_not_wait_for_a_lookup_that_hangs() {
    let (dns, names) = start(Some(address(1)));
    wait_for_address(&names, address(1)).await;
    let gate = dns.gate.lock().await;
    expect_first_address(&names, || dns.lookups() >= 2).await;
    let began = Instant::now();
    expect_first_address(&names, || began.elapsed() > 2 * LOOKUP_INTERVAL).await;
    assert_eq!(dns.lookups(), 2);

    dns.set(Some(address(2)));
    drop(gate);
    wait_for_address(&names, address(2)).await;
}

#[tokio::test]
async fn resolve_fails_until_the_name_has_had_an_address() {
    let (dns, names) = start(None);
    let error = names.resolve(NAME).await.unwrap_err();
    assert_eq!(error.to_string(), "no such name");

    dns.set(Some(address(1)));
    wait_for_address(&names, address(1)).await;
}

#[tokio::test]
async fn resolve_does_not_look_up_an_ip_address() {
    let (_, names) = start(None);
    assert_eq!(names.resolve("127.0.0.7:1").await.unwrap(), [address(7)]);
}

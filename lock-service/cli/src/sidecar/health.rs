//! Watches the app: either whether its process runs, or whether it passes its HTTP health check.

use std::error::Error;
use std::io::{self, ErrorKind};
use std::os::fd::OwnedFd;
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::header::LOCATION;
use hyper::{StatusCode, Uri};
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::{self, Client};
use hyper_util::rt::TokioExecutor;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinSet;
use url::{Host, Position, Url};

use super::arguments::SidecarArguments;
use super::metrics;
use crate::duration;
use crate::exit::say;

/// The app is unhealthy after this many failed checks in a row. A single failure can be bad luck.
const FAILURES_TO_BE_UNHEALTHY: u32 = 2;
/// The default interval and timeout of the check. The timeout is longer because many apps serve one request at a time.
const INTERVAL: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(3);
const MAX_REDIRECTS: usize = 10;
/// The check reads up to this many bytes of a response body, so that the app can finish sending the body.
const MAX_BODY_BYTES: usize = 64 * 1024;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum HealthState {
    Healthy,
    Unhealthy,
    Ended,
}

/// Whether the app still runs. An unhealthy app often does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Life {
    /// Its process runs, it responds to its health check with whatever result, or its loopback port is open.
    Alive,
    /// Its process has exited, or its port is closed.
    Dead,
    Unknown,
}

/// Watches the app until this value is dropped. Without `--health-url` and `--pid`, the app always counts as healthy.
pub(super) struct Health {
    state: watch::Receiver<HealthState>,
    life: watch::Receiver<Life>,
    _check: JoinSet<()>,
}

impl Health {
    /// Must be called inside a tokio runtime.
    pub(super) fn start(arguments: &SidecarArguments) -> anyhow::Result<Self> {
        let (sender, state) = watch::channel(HealthState::Healthy);
        let (life_sender, life) = watch::channel(Life::Unknown);
        let mut tasks = JoinSet::new();
        match (&arguments.health_url, arguments.pid) {
            (Some(url), _) => {
                let uri: Uri = url.parse().with_context(|| format!("--health-url {url}"))?;
                if uri.scheme_str() != Some("http") || uri.host().is_none() {
                    bail!("--health-url {url}: expected http://HOST:PORT/PATH");
                }
                sender.send_replace(HealthState::Unhealthy);
                metrics::set_app_healthy(false);
                let interval = arguments.health_interval.unwrap_or(INTERVAL);
                // Without --health-timeout, a given --health-interval is also the timeout.
                let timeout = arguments.health_timeout.or(arguments.health_interval);
                let check = HttpCheck::new(uri, timeout.unwrap_or(TIMEOUT));
                let shortest = Duration::from_millis(10);
                tasks.spawn(check.run(interval.max(shortest), sender, life_sender));
            }
            (None, Some(number)) => {
                let process = open_pidfd(number).with_context(|| format!("--pid {number}"))?;
                life_sender.send_replace(Life::Alive);
                tasks.spawn(async move {
                    // The descriptor becomes readable when the process ends.
                    let (state, life) = match process.readable().await {
                        Ok(_) => (HealthState::Ended, Life::Dead),
                        Err(_) => (HealthState::Unhealthy, Life::Unknown),
                    };
                    life_sender.send_replace(life);
                    sender.send_replace(state);
                    sender.closed().await;
                });
            }
            (None, None) => {
                tasks.spawn(async move { sender.closed().await });
            }
        }
        Ok(Self {
            state,
            life,
            _check: tasks,
        })
    }

    pub(super) fn life(&self) -> Life {
        *self.life.borrow()
    }

    /// Waits for a state. Cancellation safe.
    pub(super) async fn wait_for(&self, wanted: HealthState) {
        let mut state = self.state.clone();
        if state.wait_for(|state| *state == wanted).await.is_err() {
            // The checking task has ended, so the state will not change.
            std::future::pending::<()>().await;
        }
    }

    /// Waits until the app is unhealthy or has ended. Cancellation safe.
    pub(super) async fn wait_until_unhealthy(&self) {
        let mut state = self.state.clone();
        // If the checking task has ended, the app counts as unhealthy.
        let _ = state.wait_for(|state| *state != HealthState::Healthy).await;
    }
}

/// Opens a pidfd for the process. Unlike a process id, a pidfd never refers to another process later.
fn open_pidfd(number: i32) -> io::Result<AsyncFd<OwnedFd>> {
    let pid = Pid::from_raw(number).ok_or(ErrorKind::InvalidInput)?;
    let descriptor = pidfd_open(pid, PidfdFlags::empty())?;
    #[expect(
        deprecated,
        reason = "unsound only for types whose descriptor can change; an OwnedFd's cannot, and the \
                  replacement is unsafe"
    )]
    let process = AsyncFd::with_interest(descriptor, Interest::READABLE)?;
    Ok(process)
}

/// Why a health check has failed, and what that shows.
#[derive(Debug, PartialEq, Eq)]
struct Failed(String, Life);

/// Checks the app's health over HTTP, as Kubernetes does: any status from 200 to 399 is good, and redirects are
/// followed as long as they lead to the app itself.
struct HttpCheck {
    client: Client<HttpConnector, Empty<Bytes>>,
    uri: Uri,
    timeout: Duration,
    /// What it shows if there is no response. On this machine, the port of a dead app would refuse the connection.
    life_if_silent: Life,
}

impl HttpCheck {
    fn new(uri: Uri, timeout: Duration) -> Self {
        // Each check opens a new connection, so that an app that accepts no connections counts as unhealthy.
        let client = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(0)
            .build_http();
        Self {
            client,
            life_if_silent: if is_loopback(&uri) {
                Life::Alive
            } else {
                Life::Unknown
            },
            uri,
            timeout,
        }
    }

    async fn run(
        self,
        interval: Duration,
        state: watch::Sender<HealthState>,
        life: watch::Sender<Life>,
    ) {
        let (mut failures, mut reported) = (0_u32, None);
        let mut ticks = tokio::time::interval(interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            let late = |_| {
                let timeout = duration::show(self.timeout);
                Err(Failed(
                    format!("no response within {timeout}"),
                    self.life_if_silent,
                ))
            };
            let checked = tokio::time::timeout(self.timeout, self.check())
                .await
                .unwrap_or_else(late);
            let now = match &checked {
                Ok(()) => {
                    failures = 0;
                    HealthState::Healthy
                }
                Err(failed @ Failed(reason, _)) => {
                    if reported.as_ref() != Some(failed) {
                        say(format_args!("the app's health check failed: {reason}"));
                    }
                    failures = failures.saturating_add(1);
                    HealthState::Unhealthy
                }
            };
            life.send_replace(match &checked {
                Ok(()) => Life::Alive,
                // An app that reloads may close its port for a moment.
                Err(failed @ Failed(_, Life::Dead)) if reported.as_ref() != Some(failed) => {
                    Life::Unknown
                }
                Err(Failed(_, life)) => *life,
            });
            reported = checked.err();
            if now == HealthState::Healthy || failures >= FAILURES_TO_BE_UNHEALTHY {
                state.send_if_modified(|state| std::mem::replace(state, now) != now);
                metrics::set_app_healthy(now == HealthState::Healthy);
            }
        }
    }

    async fn check(&self) -> Result<(), Failed> {
        let mut uri = self.uri.clone();
        for _ in 0..=MAX_REDIRECTS {
            let response = self
                .client
                .get(uri.clone())
                .await
                .map_err(|error| self.explain(&error))?;
            let (head, body) = response.into_parts();
            tokio::spawn(tokio::time::timeout(self.timeout, async {
                // Read and discard the body. Only the status decides the result.
                let _ = Limited::new(body, MAX_BODY_BYTES).collect().await;
            }));
            if head.status.is_success() {
                return Ok(());
            }
            if !head.status.is_redirection() {
                // These come from a proxy that cannot reach the app.
                let life = match head.status {
                    StatusCode::BAD_GATEWAY | StatusCode::GATEWAY_TIMEOUT => Life::Unknown,
                    _ => Life::Alive,
                };
                return Err(Failed(format!("HTTP {}", head.status), life));
            }
            let location = head.headers.get(LOCATION);
            let Some(next) = location.and_then(|to| redirect_target(&uri, to.to_str().ok()?))
            else {
                return Ok(());
            };
            uri = next;
        }
        Err(Failed(
            format!("more than {MAX_REDIRECTS} redirects"),
            Life::Alive,
        ))
    }

    /// Names the innermost error, because "Connection refused" helps more than "client error (Connect)".
    fn explain(&self, error: &legacy::Error) -> Failed {
        let outermost: &(dyn Error + 'static) = error;
        let causes = std::iter::successors(Some(outermost), |&error| error.source());
        let cause = causes.last().unwrap_or(outermost);
        let life = match cause.downcast_ref().map(io::Error::kind) {
            Some(ErrorKind::ConnectionRefused) => Life::Dead,
            _ if error.is_connect() => Life::Unknown,
            _ => self.life_if_silent,
        };
        Failed(cause.to_string(), life)
    }
}

fn is_loopback(uri: &Uri) -> bool {
    match uri.host().map(Host::parse) {
        Some(Ok(Host::Domain(name))) => name == "localhost",
        Some(Ok(Host::Ipv4(address))) => address.is_loopback() || address.is_unspecified(),
        Some(Ok(Host::Ipv6(address))) => address.is_loopback() || address.is_unspecified(),
        Some(Err(_)) | None => false,
    }
}

/// Returns the target of a redirect, or `None` if the target is on another server.
fn redirect_target(from: &Uri, location: &str) -> Option<Uri> {
    let base = Url::parse(&from.to_string()).ok()?;
    let target = base.join(location).ok()?;
    if target.origin() != base.origin() {
        return None;
    }
    let path = &target[Position::BeforePath..Position::AfterQuery];
    format!("http://{}{path}", from.authority()?).parse().ok()
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts an app that answers each connection with `answer` and closes it. If `answer` is empty, the app redirects.
    async fn app(answer: &'static str, pause: Duration) -> Uri {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let uri = format!("http://{}/health", listener.local_addr().unwrap());
        tokio::spawn(async move {
            while let Ok((mut connection, _)) = listener.accept().await {
                let mut request = [0; 1024];
                let count = connection.read(&mut request).await.unwrap();
                tokio::time::sleep(pause).await;
                let moved = "HTTP/1.0 302 Found\r\nLocation: ok\r\n\r\n";
                let answer = match answer {
                    "" if request[..count].starts_with(b"GET /health ") => moved,
                    "" => "HTTP/1.0 200 OK\r\n\r\n",
                    answer => answer,
                };
                connection.write_all(answer.as_bytes()).await.unwrap();
            }
        });
        uri.parse().unwrap()
    }

    #[tokio::test]
    async fn check_accepts_good_answers_on_broken_connections() {
        let limit = Duration::from_secs(60);
        for answer in [
            "HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 2\r\n\r\nok",
            "HTTP/1.1 200 OK\r\nConnection: close\r\n\r\nok",
            "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n",
            // The rest of the answer never comes.
            "HTTP/1.1 204 No Content\r\n\r\n",
            "HTTP/1.1 200 OK\r\nContent-Length: 200\r\n\r\nok",
            "HTTP/1.0 200 OK\r\n\r\nok",
            "HTTP/1.1 301 Moved\r\nLocation: https://other/\r\n\r\n",
            // The server redirects to itself.
            "",
        ] {
            let check = HttpCheck::new(app(answer, Duration::ZERO).await, limit);
            for _ in 0..300 {
                assert_eq!(check.check().await, Ok(()), "{answer}");
            }
        }
        let slow = app("HTTP/1.0 200 OK\r\n\r\nok", Duration::from_millis(1_500)).await;
        assert_eq!(HttpCheck::new(slow, limit).check().await, Ok(()));
    }

    #[tokio::test]
    async fn check_explains_a_bad_answer() {
        for (answer, said, life) in [
            (
                "HTTP/1.1 503 Busy\r\nConnection: close\r\n\r\n",
                "503",
                Life::Alive,
            ),
            ("HTTP/1.1 502 Bad Gateway\r\n\r\n", "502", Life::Unknown),
            (
                "HTTP/1.1 302 Found\r\nLocation: /health\r\n\r\n",
                "redirects",
                Life::Alive,
            ),
            (
                "HTTP/1.1 302 Found\r\nLocation: /login?next=http://x/\r\n\r\n",
                "redirects",
                Life::Alive,
            ),
            ("nonsense\r\n\r\n", "HTTP", Life::Alive),
        ] {
            let uri = app(answer, Duration::ZERO).await;
            let why = HttpCheck::new(uri, Duration::from_secs(60)).check().await;
            let Failed(why, shown) = why.unwrap_err();
            assert!(why.contains(said), "{why}");
            assert_eq!(shown, life, "{why}");
        }
    }

    #[test]
    fn silence_shows_life_only_on_this_machine() {
        for (host, life) in [
            ("127.0.0.1", Life::Alive),
            ("[::1]", Life::Alive),
            ("localhost", Life::Alive),
            ("192.0.2.1", Life::Unknown),
            ("app.example", Life::Unknown),
        ] {
            let uri = format!("http://{host}:8080/").parse().unwrap();
            assert_eq!(HttpCheck::new(uri, TIMEOUT).life_if_silent, life, "{host}");
        }
    }

    #[test]
    fn redirects_are_followed_on_the_same_server_only() {
        let from: Uri = "http://app:8080/a/health?x".parse().unwrap();
        for (location, to) in [
            ("/ok", Some("http://app:8080/ok")),
            ("health/", Some("http://app:8080/a/health/")),
            ("?y=1", Some("http://app:8080/a/health?y=1")),
            ("http://app:8080/b?c#d", Some("http://app:8080/b?c")),
            ("//app:8080/b", Some("http://app:8080/b")),
            (
                "/login?next=http://x/",
                Some("http://app:8080/login?next=http://x/"),
            ),
            ("../x", Some("http://app:8080/x")),
            ("./b/../c", Some("http://app:8080/a/c")),
            ("#top", Some("http://app:8080/a/health?x")),
            ("/a b", Some("http://app:8080/a%20b")),
            ("HTTP://APP:8080/b", Some("http://app:8080/b")),
            ("http://me:secret@app:8080/b", Some("http://app:8080/b")),
            ("mailto:me@app", None),
            ("http://app/b", None),
            ("https://app:8080/b", None),
            ("//other:8080/b", None),
            ("http://", None),
        ] {
            let followed = redirect_target(&from, location).map(|uri| uri.to_string());
            assert_eq!(followed.as_deref(), to, "{location}");
        }
    }
}

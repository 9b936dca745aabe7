//! Serves the HTTP API, and limits the memory for responses that clients have not read yet.

use std::collections::HashMap;
use std::convert::Infallible;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::http::HeaderName;
use axum::response::IntoResponse;
use futures::{TryStreamExt, stream};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use lock_api::{ErrorCode, NONCE_HEADER};
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::io::InspectWriter;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt;

use crate::connections::client_connections::{Accepted, Listener};
use crate::connections::presence::Presence;
use crate::http::problem::unavailable;
use crate::telemetry::metrics::AnsweredProblem;

const NONCE: HeaderName = HeaderName::from_static(NONCE_HEADER);
/// The buffer size of a connection. It limits the request head, and the response data that waits for a slow reader. It
/// is small, because thousands of clients may read events slowly or never finish their request head. The API needs 4
/// KiB: a name, a prefix and a cursor of 512 escaped bytes each, and an access token.
const MAX_BUFFER: usize = 16 << 10;
/// A response above this size counts against [`MAX_UNSENT_BYTES`] until the client has read most of it.
const LARGE_RESPONSE_BYTES: usize = 64 << 10;
/// The limit for the unsent responses of one user. The limit for all users together is twice as high.
const MAX_UNSENT_BYTES: usize = 128 << 20;

/// Serves until `stop` is cancelled, then finishes the requests in progress.
pub async fn run(listener: impl Listener, router: Router, stop: CancellationToken) {
    let unsent = Arc::new(Unsent::default());
    let stopping = stop.clone();
    let serve = move |accepted: Accepted| {
        let (unsent, router) = (unsent.clone(), router.clone());
        serve(accepted, unsent, router, stopping.clone())
    };
    listener.run(stop, serve).await;
}

async fn serve(
    Accepted {
        stream,
        activity,
        state,
        visitor,
    }: Accepted,
    unsent: Arc<Unsent>,
    router: Router,
    stop: CancellationToken,
) -> io::Result<()> {
    let client = Arc::new(Presence::new(state));
    let answer = async |mut request: Request<Incoming>| {
        let Some(in_progress) = activity.begin_request() else {
            // The listener is closing this connection, and will abort this task.
            return pending().await;
        };
        if activity.user() == 0 {
            request.extensions_mut().insert(activity.clone());
        }
        request.extensions_mut().insert(client.clone());
        request.extensions_mut().insert(visitor.clone());
        let nonce = request.headers_mut().remove(NONCE);
        let Ok(mut response) = router.clone().oneshot(request).await;
        if let Some(nonce) = nonce {
            response.headers_mut().insert(NONCE, nonce);
        }
        if let Some(AnsweredProblem(problem)) = response.extensions().get() {
            visitor.record_error(&problem.code, &problem.detail);
        }
        let size = HttpBody::size_hint(response.body());
        // hyper takes a small body at once, so it is not split.
        if size.upper().is_some_and(|size| size <= MAX_BUFFER as u64) {
            return Ok(response);
        }
        let size = size.lower() as usize;
        let reserved = if size <= LARGE_RESPONSE_BYTES {
            None
        } else {
            unsent.reserve(activity.user(), size).or_else(|| {
                let why = "too many responses wait for clients that read slowly; try again later";
                response = unavailable(ErrorCode::Overloaded, why).into_response();
                None
            })
        };
        Ok::<_, Infallible>(response.map(|body| split_body(body, (in_progress, reserved))))
    };
    let stream = InspectWriter::new(stream, |_| activity.sent());
    let http = http1::Builder::new()
        .max_buf_size(MAX_BUFFER)
        // Most responses are small: to copy them costs less than a vectored write.
        .writev(false)
        .serve_connection(TokioIo::new(stream), service_fn(answer));
    let mut http = pin!(http);
    tokio::select! {
        biased;
        served = &mut http => return served.map_err(io::Error::other),
        () = stop.cancelled() => http.as_mut().graceful_shutdown(),
    }
    http.await.map_err(io::Error::other)
}

/// Limits the bytes of large responses that clients have not read.
struct Unsent {
    of_all: Arc<Semaphore>,
    of_user: Mutex<HashMap<u64, Arc<Semaphore>>>,
}

impl Default for Unsent {
    fn default() -> Self {
        Self {
            of_all: Arc::new(Semaphore::new(2 * MAX_UNSENT_BYTES)),
            of_user: Mutex::default(),
        }
    }
}

impl Unsent {
    /// Reserves `bytes` for an unsent response, until the result is dropped. Returns `None` if a limit is reached.
    fn reserve(&self, user: u64, bytes: usize) -> Option<[OwnedSemaphorePermit; 2]> {
        let bytes = u32::try_from(bytes).ok()?;
        let mut users = self.of_user.lock();
        let of_user = users
            .entry(user)
            .or_insert_with(|| Arc::new(Semaphore::new(MAX_UNSENT_BYTES)))
            .clone()
            .try_acquire_many_owned(bytes)
            .ok()?;
        let of_all = self.of_all.clone().try_acquire_many_owned(bytes).ok()?;
        Some([of_user, of_all])
    }
}

/// Splits a body into small pieces, which hyper takes one by one. `kept` is dropped after the last piece.
fn split_body<T: Send + 'static>(body: Body, kept: T) -> Body {
    let state = (body.into_data_stream(), Bytes::new(), kept);
    Body::from_stream(stream::try_unfold(
        state,
        async |(mut body, mut rest, kept)| {
            if rest.is_empty() {
                match body.try_next().await? {
                    Some(data) => rest = data,
                    None => return Ok::<_, axum::Error>(None),
                }
            }
            let piece = rest.split_to(rest.len().min(MAX_BUFFER));
            Ok(Some((piece, (body, rest, kept))))
        },
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use axum::Extension;
    use axum::routing::get;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::Barrier;
    use tokio::time::{sleep, timeout};

    use super::*;
    use crate::connections::client_connections::ClientListener;
    use crate::connections::open_connections::Activity;
    use crate::service::tests::PATIENCE;

    const MAX_CONNECTIONS: usize = 8;
    const LARGE_BODY: usize = 32 << 20;

    /// Returns the address, and a barrier that a request for `/slow` passes twice: when it begins, and before it ends.
    async fn start(idle_timeout: Option<Duration>) -> (std::net::SocketAddr, Arc<Barrier>) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let never_alone = async |Extension(connection): Extension<Arc<Activity>>| {
            connection.set_user("somebody else");
            pending::<()>().await;
        };
        let barrier = Arc::new(Barrier::new(2));
        let shared = barrier.clone();
        let slow = move || async move {
            shared.wait().await;
            shared.wait().await;
            "slow"
        };
        let router = Router::new()
            .route("/", get("ok"))
            .route("/large", get(vec![b'a'; LARGE_BODY]))
            .route("/never", get(pending::<()>))
            .route("/never-alone", get(never_alone))
            .route("/slow", get(slow));
        let listener = ClientListener {
            listener,
            certificate: None,
            max_connections: MAX_CONNECTIONS,
            idle_timeout,
            open_connections: metrics::Gauge::noop(),
            clients: Arc::default(),
            protocol: "http",
        };
        tokio::spawn(run(listener, router, CancellationToken::new()));
        (address, barrier)
    }

    async fn request(address: std::net::SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(address).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        let mut response = String::new();
        // The write fails if the server has closed this connection to make room for a new connection.
        if stream.write_all(request.as_bytes()).await.is_ok() {
            let _ = stream.read_to_string(&mut response).await;
        }
        response
    }

    #[tokio::test]
    async fn silent_connections_are_closed_for_new_ones() {
        let (address, barrier) = start(None).await;
        let slow = tokio::spawn(request(address, "/slow"));
        barrier.wait().await;
        let mut silent = Vec::new();
        for _ in 0..5 * MAX_CONNECTIONS {
            let mut stream = TcpStream::connect(address).await.unwrap();
            stream.write_all(b"GET / HTTP/1.1\r\n").await.unwrap();
            silent.push(stream);
        }
        let answered = timeout(PATIENCE, request(address, "/"));
        assert!(answered.await.unwrap().ends_with("ok"));
        barrier.wait().await;
        assert!(slow.await.unwrap().ends_with("slow"));
        let mut buffer = [0; 1];
        let closed = timeout(PATIENCE, silent[0].read(&mut buffer));
        assert!(matches!(closed.await.unwrap(), Ok(0) | Err(_)));
    }

    #[tokio::test]
    async fn user_with_most_connections_loses_one_to_a_new_client() {
        let (address, _) = start(None).await;
        let others = (0..MAX_CONNECTIONS - 1).map(|_| request(address, "/never"));
        let others = tokio::spawn(futures::future::join_all(others));
        let alone = tokio::spawn(request(address, "/never-alone"));
        let answered = async {
            while !request(address, "/").await.ends_with("ok") {
                sleep(Duration::from_millis(50)).await;
            }
        };
        timeout(PATIENCE, answered).await.unwrap();
        assert!(!alone.is_finished());
        others.abort();
    }

    #[test]
    fn reserve_limits_the_unsent_responses_of_one_user() {
        let unsent = Unsent::default();
        let first = unsent.reserve(1, MAX_UNSENT_BYTES);
        assert!(first.is_some() && unsent.reserve(1, 1).is_none());
        let second = unsent.reserve(2, MAX_UNSENT_BYTES);
        assert!(second.is_some() && unsent.reserve(3, 1).is_none());
        drop(first);
        assert!(unsent.reserve(1, 1).is_some());
    }

    #[tokio::test]
    async fn request_head_of_32_kib_is_rejected_and_8_kib_accepted() {
        let (address, _) = start(None).await;
        let small = request(address, &format!("/?{}", "a".repeat(8 << 10))).await;
        assert!(small.starts_with("HTTP/1.1 200"), "{small}");
        let mut stream = TcpStream::connect(address).await.unwrap();
        let half = format!("GET / HTTP/1.1\r\ncookie: {}", "a".repeat(32 << 10));
        stream.write_all(half.as_bytes()).await.unwrap();
        let mut response = [0; 12];
        stream.read_exact(&mut response).await.unwrap();
        assert_eq!(&response, b"HTTP/1.1 431");
    }

    mod real_time {
        use super::*;

        #[tokio::test]
        #[ignore = "real time: `make campaigns` runs it"]
        async fn slow_reader_gets_the_whole_response() {
            const IDLE_TIMEOUT: Duration = Duration::from_millis(600);
            let (address, _) = start(Some(IDLE_TIMEOUT)).await;
            let mut stream = TcpStream::connect(address).await.unwrap();
            let request = b"GET /large HTTP/1.1\r\nhost: a\r\n\r\n";
            stream.write_all(request).await.unwrap();
            let mut part = vec![0; LARGE_BODY / 16];
            for _ in 0..16 {
                sleep(IDLE_TIMEOUT / 6).await;
                stream.read_exact(&mut part).await.unwrap();
            }
            // After that, the connection is idle.
            let closed = timeout(10 * IDLE_TIMEOUT, stream.read_to_end(&mut part));
            assert!(closed.await.is_ok());
        }
    }
}

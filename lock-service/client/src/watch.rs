//! Watches the events of locks, as one stream over many connections. If a connection ends, the stream
//! continues after the last event on another node, without gaps or repeats.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{BoxStream, Stream, StreamExt, TryStreamExt};
use lock_api::{DatedEvent, EventPosition, EventsQuery, LockEvent, LockName, ResponseBody, path};
use tokio::time::{Instant, timeout};
use tokio_util::codec::{FramedRead, LinesCodec, LinesCodecError};
use tokio_util::io::StreamReader;

use crate::transport::WireRequest;
use crate::{Client, Error};

/// The client closes a connection that is silent for this long. Nodes send comments while there are no events.
const MAX_SILENCE: Duration = Duration::from_secs(45);
/// The longest allowed line. Nodes write the data of each event on one line.
const MAX_LINE_BYTES: usize = 1024 * 1024;
/// The pause after all nodes have failed.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

/// Which locks to watch, and from which position. See [`Client::watch_lock`].
#[derive(Debug, Clone)]
#[must_use = "nothing is watched before `stream`"]
pub struct WatchRequest {
    client: Client,
    query: EventsQuery,
}

impl Client {
    /// Watches one lock, by default from now on.
    ///
    /// ```no_run
    /// # async fn run(client: lock_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use futures::StreamExt;
    /// let events = client.watch_lock("nightly-billing".parse()?).stream();
    /// let mut events = std::pin::pin!(events);
    /// while let Some(event) = events.next().await {
    ///     let event = event?;
    ///     println!("{} {}", event.position, event.event_type);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_lock(&self, name: LockName) -> WatchRequest {
        WatchRequest {
            client: self.clone(),
            query: EventsQuery {
                lock: Some(name),
                ..EventsQuery::default()
            },
        }
    }

    /// Watches all locks whose names begin with `prefix`. The empty prefix matches all locks.
    pub fn watch_prefix(&self, prefix: impl Into<String>) -> WatchRequest {
        WatchRequest {
            client: self.clone(),
            query: EventsQuery {
                prefix: Some(prefix.into()),
                ..EventsQuery::default()
            },
        }
    }
}

impl WatchRequest {
    /// Starts after this position instead of now.
    pub fn after(mut self, position: EventPosition) -> Self {
        self.query.after = Some(position);
        self
    }

    /// Starts the watch at the current position, and returns this position. The stream will contain every event that
    /// happens after this method has returned. Without this method, the stream starts when it is first polled. The
    /// errors are those of [`Client::lock_view`].
    ///
    /// Cancellation safe.
    pub async fn from_now(self) -> Result<(EventPosition, Self), Error> {
        let position = current_position(&self.client, &self.query).await?;
        Ok((position.clone(), self.after(position)))
    }

    /// Returns the events in order, each exactly once. The stream reconnects as often as necessary. It ends with the
    /// first error:
    /// - [`Error::Refused`] with `position_gone`: the cluster no longer has the next events. Read the locks again, and
    ///   watch from the position of that read.
    /// - Another [`Error::Refused`]: the caller lacks permission.
    /// - [`Error::Unavailable`]: the stream has no position yet, and the client rejects the certificates of all nodes.
    ///
    /// The stream sends nothing before it is polled. Dropping it closes the connection.
    pub fn stream(self) -> impl Stream<Item = Result<LockEvent, Error>> + Send + use<> {
        self.dated_stream().map_ok(|dated| dated.event)
    }

    /// Like [`Self::stream`], with the date of each event if the node knows it.
    pub fn dated_stream(self) -> impl Stream<Item = Result<DatedEvent, Error>> + Send + use<> {
        let watch = Watch {
            client: self.client,
            query: self.query,
            connection: None,
            failures: 0,
        };
        futures::stream::try_unfold(watch, |mut watch| async move {
            let event = watch.next().await?;
            Ok(Some((event, watch)))
        })
    }
}

struct Watch {
    client: Client,
    query: EventsQuery,
    connection: Option<Connection>,
    /// The number of failures since the last event.
    failures: u32,
}

/// A stream of server-sent events.
struct Connection {
    endpoint: usize,
    begin: Instant,
    lines: FramedRead<StreamReader<BoxStream<'static, io::Result<Bytes>>, Bytes>, LinesCodec>,
    /// The id and the data of the event that is being read.
    id: Option<EventPosition>,
    data: String,
}

/// Why a connection brings no more events.
#[derive(Debug, thiserror::Error)]
enum Interruption {
    #[error(transparent)]
    Broken(LinesCodecError),
    #[error("the node closed the stream")]
    Ended,
    #[error("nothing received for {} s", MAX_SILENCE.as_secs())]
    SilentStream,
    #[error("unresponsive")]
    SilentNode,
}

impl Watch {
    async fn next(&mut self) -> Result<DatedEvent, Error> {
        loop {
            let Some(connection) = &mut self.connection else {
                self.connect().await?;
                continue;
            };
            let endpoint = connection.endpoint;
            let line = tokio::select! {
                biased;
                next = timeout(MAX_SILENCE, connection.lines.next()) => match next {
                    Ok(Some(line)) => line.map_err(Interruption::Broken),
                    Ok(None) => Err(Interruption::Ended),
                    Err(_) => Err(Interruption::SilentStream),
                },
                () = self.client.transport.wait_until_silent(endpoint) => Err(Interruption::SilentNode),
            };
            match line {
                Ok(line) => {
                    if let Some(event) = connection.add_line(&line, &mut self.query) {
                        self.failures = 0;
                        return Ok(event);
                    }
                }
                Err(interruption) => {
                    let reason = interruption.to_string();
                    if connection.begin.elapsed() > LONGEST_PAUSE {
                        // The connection worked for a while, so the pauses start again.
                        self.failures = 0;
                    }
                    self.connection = None;
                    self.client.transport.record_failure(endpoint, &reason);
                    self.pause(&reason).await;
                }
            }
        }
    }

    /// Connects, or pauses if no node works. An error ends the stream.
    async fn connect(&mut self) -> Result<(), Error> {
        let has_begun = self.query.after.is_some();
        match self.try_to_connect().await {
            Err(error @ Error::Unavailable { .. })
                if has_begun || !error.is_rejected_certificate() =>
            {
                self.pause(&error.to_string()).await;
                Ok(())
            }
            result => result,
        }
    }

    async fn try_to_connect(&mut self) -> Result<(), Error> {
        if self.query.after.is_none() {
            // Start at a known position, so that no events are missed while a connection is lost.
            self.query.after = Some(current_position(&self.client, &self.query).await?);
        }
        let request = WireRequest::get(path::EVENTS, &self.query)?;
        let client = &self.client;
        let opened = client.transport.open(&request, client.attempt_timeout);
        let (endpoint, pieces) = opened.await?;
        let pieces = pieces.map_err(|no_reply| io::Error::other(no_reply.reason));
        let reader = StreamReader::new(pieces.boxed());
        self.connection = Some(Connection {
            endpoint,
            begin: Instant::now(),
            lines: FramedRead::new(reader, LinesCodec::new_with_max_length(MAX_LINE_BYTES)),
            id: None,
            data: String::new(),
        });
        Ok(())
    }

    async fn pause(&mut self, reason: &str) {
        tracing::debug!(reason, "the watch was interrupted");
        let bound = (FIRST_PAUSE * (1 << self.failures.min(7))).min(LONGEST_PAUSE);
        self.failures = self.failures.saturating_add(1);
        // Full jitter, so that the watchers of a stopped cluster do not reconnect all at once.
        tokio::time::sleep(bound.mul_f64(rand::random::<f64>())).await;
    }
}

impl Connection {
    /// Reads one line. If the line completes an event, returns the event, and sets `query.after` to its position.
    fn add_line(&mut self, line: &str, query: &mut EventsQuery) -> Option<DatedEvent> {
        match line.split_once(':') {
            Some(("id", id)) => self.id = id.trim_start().parse().ok(),
            Some(("data", data)) => data.clone_into(&mut self.data),
            // Ignore comments, whose field name is empty. Also ignore the event's type, which is in the data too.
            Some(_) => {}
            None if line.is_empty() && !self.data.is_empty() => {
                if let Some(id) = self.id.take() {
                    query.after = Some(id);
                }
                let event = DatedEvent::decode(std::mem::take(&mut self.data).as_bytes());
                // A later version of the server may send other kinds of events.
                return event
                    .inspect_err(|error| tracing::debug!(%error, "unknown kind of event"))
                    .ok();
            }
            None => {}
        }
        None
    }
}

async fn current_position(client: &Client, query: &EventsQuery) -> Result<EventPosition, Error> {
    let position = match &query.lock {
        Some(lock) => client.lock_view(lock).await?.position,
        None => {
            let prefix = query.prefix.as_deref().unwrap_or_default();
            client.locks(prefix, None, Some(1)).await?.position
        }
    };
    Ok(position.into())
}

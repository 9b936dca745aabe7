//! Decodes request bodies, queries and headers. An error names the invalid field, and leaves the connection usable.

use std::fmt::Display;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Body;
use axum::extract::{FromRequest, FromRequestParts, Query, Request};
use axum::http::request::Parts;
use axum::http::{HeaderMap, Uri, header};
use futures::StreamExt;
use lock_api::{
    DEFAULT_REQUEST_TIMEOUT_MS, ErrorCode, EventPosition, EventsQuery, FenceQuery, HistoriesQuery,
    HistoryQuery, InvalidRequest, JSON_CONTENT_TYPE, LeaseQuery, LeaseSecret, LeasesQuery,
    LocksQuery, MAX_BODY_BYTES, MAX_REQUEST_TIMEOUT_MS, MIN_POSITION_HEADER, RecordQuery,
    RequestBody, TIMEOUT_HEADER, TopQuery, path,
};
use lock_model::{Command, LockTable, Operation, Position, Response};
use percent_encoding::percent_decode_str;
use serde::de::DeserializeOwned;

use super::App;
use super::schema::JobMetricsQuery;
use crate::auth::Caller;
use crate::connections::presence::Presence;
use crate::http::problem::{Failure, invalid, invalid_field};
use crate::service::Service;
use crate::throttle::Throttle;

/// A body that is too large is read and discarded up to this size, so that the connection stays usable.
const MAX_DISCARDED_BYTES: usize = 64 << 20;
/// The time to decode a body depends on its fields and list items, which commas separate.
const MAX_LIGHT_ITEMS: usize = 100;
/// A body must arrive within this time.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// A decoded request: its sender, the options from its headers, and its body or query.
pub struct Call<T> {
    pub app: App,
    pub caller: Caller,
    pub client: Arc<Presence>,
    pub options: RequestOptions,
    /// The decoded JSON body or, if its type is a [`UrlQuery`], the decoded query.
    pub request: T,
}

impl<T> Call<T> {
    /// Returns the service. Fails until this node serves clients.
    pub fn service(&self) -> Result<&Service, Failure> {
        Ok(self.app.service()?)
    }

    pub fn with_request<U>(self, request: U) -> Call<U> {
        Call {
            app: self.app,
            caller: self.caller,
            client: self.client,
            options: self.options,
            request,
        }
    }

    /// Proposes an operation for the caller, and waits until it is applied. Fails if the lock table refuses it.
    pub async fn propose(&self, operation: &Operation) -> Result<(Response, Position), Failure> {
        self.propose_from(|_| Ok(operation.clone())).await
    }

    /// Like [`Self::propose`], for an operation on the existing lease that has this secret.
    pub async fn propose_on_lease(
        &self,
        secret: &LeaseSecret,
        operation: &Operation,
    ) -> Result<(Response, Position), Failure> {
        let proposed = self.propose(operation).await;
        proposed.map_err(|failure| self.app.explain_lease_id(secret, failure))
    }

    /// Like [`Self::propose`], for an operation that depends on the lock table. `make` can be called more than once.
    pub async fn propose_from(
        &self,
        mut make: impl FnMut(&LockTable) -> Result<Operation, Failure>,
    ) -> Result<(Response, Position), Failure> {
        let (service, deadline) = (self.service()?, self.options.deadline());
        let make = |table: &_| Ok(Command::new(self.caller.principal(), make(table)?));
        let outcome = service.propose_for(&self.client, deadline, make).await?;
        Ok((outcome.response, outcome.position))
    }
}

impl<T: RequestBody> FromRequest<App> for Call<T> {
    type Rejection = Failure;

    async fn from_request(request: Request, app: &App) -> Result<Self, Failure> {
        let (mut parts, body) = request.into_parts();
        let caller = Caller::from_request_parts(&mut parts, app).await?;
        let options = RequestOptions::of(&parts.headers)?;
        let body = read_json(&parts.headers, body).await?;
        app.check_may_send(&caller, parts.uri.path(), &body).await?;
        let request = match find_throttle(app, &parts, &body) {
            None => T::from_json(&body)?,
            Some(throttle) => {
                let (principal, work) = (caller.principal(), body.len() as u64);
                let turn = throttle.wait_for_turn(principal.as_ref(), work, options.deadline());
                let _turn = turn.await?;
                throttle.measure(|| T::from_json(&body))?
            }
        };
        Ok(Self {
            app: app.clone(),
            caller,
            client: client_of(&parts)?,
            options,
            request,
        })
    }
}

/// Returns the throttle for a body that takes long to decode.
fn find_throttle<'a>(app: &'a App, parts: &Parts, body: &[u8]) -> Option<&'a Throttle> {
    if body.iter().filter(|byte| **byte == b',').count() <= MAX_LIGHT_ITEMS {
        return None;
    }
    let throttles = &app.service().ok()?.throttles;
    Some(match parts.uri.path() {
        path::RENEW => &throttles.renewal_bodies,
        _ => &throttles.bodies,
    })
}

impl<T: UrlQuery> FromRequestParts<App> for Call<T> {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, app: &App) -> Result<Self, Failure> {
        Ok(Self {
            app: app.clone(),
            caller: Caller::from_request_parts(parts, app).await?,
            client: client_of(parts)?,
            options: RequestOptions::of(&parts.headers)?,
            request: read_query(&parts.uri)?,
        })
    }
}

fn client_of(parts: &Parts) -> Result<Arc<Presence>, Failure> {
    let client = parts.extensions.get().cloned();
    client.ok_or_else(|| Failure::internal(&"the request has no connection"))
}

async fn read_json(headers: &HeaderMap, body: Body) -> Result<Vec<u8>, Failure> {
    // Read the body before checking the content type, because an unread body would close the connection.
    let read = tokio::time::timeout(BODY_TIMEOUT, read_body(body))
        .await
        .map_err(|_| invalid("the body did not arrive within 10 s"))?;
    let content_type = headers
        .get(header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok()?.split(';').next());
    if !content_type.is_some_and(|kind| kind.trim().eq_ignore_ascii_case(JSON_CONTENT_TYPE)) {
        return Err(Failure::new(
            ErrorCode::UnsupportedMediaType,
            "the content type must be JSON; send the header `content-type: application/json`",
        ));
    }
    if let Some(encoding) = headers.get(header::CONTENT_ENCODING)
        && encoding != "identity"
    {
        let encoding = String::from_utf8_lossy(encoding.as_bytes());
        let problem = format!(
            "the body is compressed (`content-encoding: {encoding}`), which this API does not support; send it \
             uncompressed"
        );
        return Err(Failure::new(ErrorCode::UnsupportedMediaType, problem));
    }
    match read? {
        body if body.is_empty() => Err(invalid("the body is empty; send a JSON object")),
        body => Ok(body),
    }
}

async fn read_body(body: Body) -> Result<Vec<u8>, Failure> {
    let mut chunks = body.into_data_stream();
    let mut bytes = Vec::new();
    let mut total = 0;
    while let Some(chunk) = chunks.next().await {
        let chunk = chunk.map_err(|error| invalid(format!("cannot read the body: {error}")))?;
        total += chunk.len();
        if total > MAX_DISCARDED_BYTES {
            break;
        }
        if total <= MAX_BODY_BYTES {
            bytes.extend_from_slice(&chunk);
        }
    }
    if total > MAX_BODY_BYTES {
        return Err(Failure::new(
            ErrorCode::TooLarge,
            format!("the body is larger than {MAX_BODY_BYTES} bytes"),
        ));
    }
    Ok(bytes)
}

/// The query parameters of a route.
pub trait UrlQuery: DeserializeOwned {}

impl UrlQuery for EventsQuery {}
impl UrlQuery for FenceQuery {}
impl UrlQuery for HistoriesQuery {}
impl UrlQuery for HistoryQuery {}
impl UrlQuery for JobMetricsQuery {}
impl UrlQuery for LeaseQuery {}
impl UrlQuery for LeasesQuery {}
impl UrlQuery for LocksQuery {}
impl UrlQuery for RecordQuery {}
impl UrlQuery for TopQuery {}

fn read_query<T: UrlQuery>(uri: &Uri) -> Result<T, Failure> {
    for pair in uri.query().unwrap_or_default().split('&') {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        // axum would replace invalid UTF-8, which would change a lock's name.
        if percent_decode_str(value).decode_utf8().is_err() {
            return Err(invalid_field(name, "must be UTF-8, percent-encoded"));
        }
    }
    let query = Query::try_from_uri(uri).map_err(|error| query_error(&error.body_text()));
    query.map(|Query(query)| query)
}

/// Converts axum's error message into a failure that names the field. The message is
/// `Failed to deserialize query string: FIELD: DETAIL`. Sometimes `FIELD:` is missing, and DETAIL quotes the field.
fn query_error(text: &str) -> Failure {
    let detail = text
        .strip_prefix("Failed to deserialize query string: ")
        .unwrap_or(text);
    // `str::parse` does not say what it expected.
    let detail = detail.replace(
        "invalid digit found in string",
        "expected a whole number, such as 7",
    );
    let named = detail.split_once(": ").map(|(field, _)| field);
    let is_name = |field: &&str| {
        field
            .bytes()
            .all(|byte| byte.is_ascii_lowercase() || byte == b'_')
    };
    let quoted = || detail.split('`').nth(1);
    let field = named.filter(is_name).or_else(quoted);
    InvalidRequest {
        field: field.map(str::to_owned),
        detail,
    }
    .into()
}

/// Options that every request can set in its headers.
pub struct RequestOptions {
    /// How long the server can work on the request.
    pub timeout: Duration,
    /// Whether the client set no timeout.
    pub timeout_is_default: bool,
    /// When the request arrived.
    pub began: Instant,
    /// This node answers a read only after it has applied this position.
    pub min_position: Option<EventPosition>,
}

impl RequestOptions {
    pub fn deadline(&self) -> Instant {
        self.began + self.timeout
    }

    fn of(headers: &HeaderMap) -> Result<Self, Failure> {
        let timeout_ms = parse_header(headers, TIMEOUT_HEADER, |value| {
            let timeout_ms = value
                .parse()
                .ok()
                .filter(|ms| (1..=MAX_REQUEST_TIMEOUT_MS).contains(ms));
            timeout_ms.ok_or_else(|| format!("expected 1 to {MAX_REQUEST_TIMEOUT_MS}"))
        })?;
        Ok(Self {
            timeout: Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_REQUEST_TIMEOUT_MS)),
            timeout_is_default: timeout_ms.is_none(),
            began: Instant::now(),
            min_position: parse_header(headers, MIN_POSITION_HEADER, str::parse)?,
        })
    }
}

impl<S: Send + Sync> FromRequestParts<S> for RequestOptions {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        Self::of(&parts.headers)
    }
}

/// Parses the header `name`. Returns `None` if the request does not have this header.
pub fn parse_header<T, E: Display>(
    headers: &HeaderMap,
    name: &str,
    parse: impl FnOnce(&str) -> Result<T, E>,
) -> Result<Option<T>, Failure> {
    let Some(value) = headers.get(name) else {
        return Ok(None);
    };
    let text = value
        .to_str()
        .map_err(|_| invalid_field(name, "must be ASCII"))?;
    let parsed = parse(text).map_err(|error| invalid_field(name, error));
    parsed.map(Some)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_error_asks_for_a_whole_number() {
        let uri = "/v1/fence?lock=a&token=7.0".parse().unwrap();
        let Failure(problem) = read_query::<FenceQuery>(&uri).unwrap_err();
        assert!(problem.detail.contains("a whole number"), "{problem}");
    }
}

//! Traces of requests for OpenTelemetry: which part of a request took how long, on this node and on the leader.
//!
//! Each part is a span of `tracing`, in this crate or in `raft-core`. [`request_span`] decides which requests are
//! traced, and gives each of them a span. A [`SpanRecorder`] passes this span and all spans within it to
//! OpenTelemetry's SDK, which the [`Exporter`] sets up. A request that is not traced has no span, so the spans of its
//! parts are disabled.

mod collector;
mod exporter;
mod losses;
mod recorder;
mod sampling;
mod settings;

use axum::extract::{MatchedPath, Request};
use axum::http::HeaderMap;
use axum::response::Response;
use itertools::Itertools;
use lock_api::{TRACE_PARENT_HEADER, TraceParent};
use tracing::field::Empty;
use tracing::{Span, info_span};

pub use self::exporter::Exporter;
pub use self::recorder::{SpanRecorder, current_context, is_our_span};
pub use self::sampling::Sampling;
pub use self::settings::{TraceConfig, TraceFlags, parse_collector};
use crate::telemetry::metrics::AnsweredProblem;

const TRACE_STATE_HEADER: &str = "tracestate";
/// Each waiting span has a copy of the state. The W3C asks to pass on at least this much.
const MAX_TRACE_STATE_BYTES: usize = 512;

/// Returns the span of a request. The span is disabled if the request is not traced.
pub fn request_span(request: &Request, sampling: Sampling) -> Span {
    let Some(route) = request.extensions().get::<MatchedPath>() else {
        return Span::none();
    };
    let route = route.as_str();
    let parent = request
        .headers()
        .get(TRACE_PARENT_HEADER)
        .and_then(|value| value.to_str().ok()?.parse::<TraceParent>().ok());
    let method = request.method();
    if !sampling.is_traced(method, parent.as_ref()) {
        return Span::none();
    }
    // `tracing-opentelemetry` interprets the fields that begin with `otel`.
    info_span!(
        "request",
        traceparent = parent.map(tracing::field::display),
        tracestate = trace_state(request.headers()),
        otel.name = %format_args!("{method} {route}"),
        otel.kind = "server",
        otel.status_code = Empty,
        http.request.method = method.as_str(),
        http.route = route,
        http.response.status_code = Empty,
        error.type = Empty,
        palisade.locks = Empty,
    )
}

/// Joins all `tracestate` headers. Leaves out the last entries of a state that is too long.
fn trace_state(headers: &HeaderMap) -> String {
    let mut state = headers
        .get_all(TRACE_STATE_HEADER)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .join(",");
    if let Some(start) = state.get(..=MAX_TRACE_STATE_BYTES) {
        state.truncate(start.rfind(',').unwrap_or(0));
    }
    state
}

/// Adds the response to the span of its request.
pub fn record_response(span: &Span, response: &Response) {
    let status = response.status();
    span.record("http.response.status_code", i64::from(status.as_u16()));
    if let Some(AnsweredProblem(problem)) = response.extensions().get() {
        span.record("error.type", problem.code.as_str());
    }
    if status.is_server_error() {
        span.record("otel.status_code", "ERROR");
    }
}

//! Traces of requests for OpenTelemetry: which part of a request took how long, on this node and on the leader.
//!
//! Each part is a span of `tracing`, in this crate or in `raft-core`. [`request_span`] decides which requests are
//! traced, and gives each of them a span. A [`SpanRecorder`] records this span and all spans within it, and the
//! [`Exporter`] sends them. A request that is not traced has no span, so the spans of its parts are disabled.

mod exporter;
mod recorder;

use axum::extract::{MatchedPath, Request};
use axum::http::Method;
use axum::response::Response;
use lock_api::{TRACE_PARENT_HEADER, TraceParent};
use tracing::field::Empty;
use tracing::{Span, info_span};

pub use self::exporter::{Exporter, TraceConfig, parse_collector};
pub use self::recorder::{SpanRecorder, current_context, is_our_span};
use crate::telemetry::metrics::AnsweredCode;

/// Returns the span of a request. The span is disabled if the request is not traced. If a GET or POST request has a
/// `traceparent` header, the header decides. A POST request without this header is traced with probability `ratio`.
pub fn request_span(request: &Request, ratio: f64) -> Span {
    let Some(route) = request.extensions().get::<MatchedPath>() else {
        return Span::none();
    };
    let route = route.as_str();
    let parent = request
        .headers()
        .get(TRACE_PARENT_HEADER)
        .and_then(|value| value.to_str().ok()?.parse::<TraceParent>().ok());
    let method = request.method();
    let is_traced = match (method, &parent) {
        (&Method::GET | &Method::POST, Some(parent)) => parent.is_sampled,
        (&Method::POST, None) => rand::random::<f64>() < ratio,
        _ => false,
    };
    if !is_traced {
        return Span::none();
    }
    // Names that begin with `otel` mean the same as in the crate `tracing-opentelemetry`.
    info_span!(
        "request",
        traceparent = parent.map(tracing::field::display),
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

/// Adds the response to the span of its request.
pub fn record_response(span: &Span, response: &Response) {
    let status = response.status();
    span.record("http.response.status_code", status.as_u16());
    if let Some(AnsweredCode(code)) = response.extensions().get() {
        span.record("error.type", code.as_str());
    }
    if status.is_server_error() {
        span.record("otel.status_code", "ERROR");
    }
}

//! Connects the spans of `tracing` with OpenTelemetry, through the layer of `tracing-opentelemetry`.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use lock_api::TRACE_PARENT_HEADER;
use opentelemetry::global::{BoxedSpan, BoxedTracer};
use opentelemetry::propagation::TextMapPropagator;
use opentelemetry::trace::noop::NoopTracer;
use opentelemetry::trace::{SpanBuilder, TraceContextExt, Tracer};
use opentelemetry_sdk::propagation::TraceContextPropagator;
use opentelemetry_sdk::trace::SdkTracer;
use raft_core::TraceContext;
use tracing::level_filters::LevelFilter;
use tracing::subscriber::Interest;
use tracing::{Metadata, Span, Subscriber};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::layer::{Context, Filter, Layer};
use tracing_subscriber::registry::LookupSpan;

use super::TRACE_STATE_HEADER;

/// Passes spans to the SDK's tracer, once there is one: logging starts before the settings are read. Cloning is cheap.
#[derive(Clone, Default)]
pub struct SpanRecorder(Arc<OnceLock<BoxedTracer>>);

impl SpanRecorder {
    /// Returns the layer that a subscriber needs to record spans.
    pub fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        tracing_opentelemetry::layer()
            .with_tracer(self.clone())
            .with_context_activation(false)
            .with_location(false)
            .with_target(false)
            .with_threads(false)
            .with_tracked_inactivity(false)
            .and_then(OnlyTracedRequests)
            .with_filter(self.clone())
    }

    /// Begins to record.
    pub(super) fn start(&self, tracer: SdkTracer) {
        // This cannot fail: a process has one node, which calls this function once.
        let _ = self.0.set(BoxedTracer::new(Box::new(tracer)));
        // `tracing` has cached that our spans are disabled. Make it ask again.
        tracing::callsite::rebuild_interest_cache();
    }
}

impl Tracer for SpanRecorder {
    type Span = BoxedSpan;

    /// A span names a parent in another process with the fields `traceparent` and `tracestate`. The leader's spans
    /// cannot call `set_parent`, because `raft-core` does not depend on OpenTelemetry.
    fn build_with_context(
        &self,
        mut span: SpanBuilder,
        parent: &opentelemetry::Context,
    ) -> BoxedSpan {
        let headers: HashMap<String, String> = span
            .attributes
            .get_or_insert_default()
            .extract_if(.., |field| {
                matches!(field.key.as_str(), TRACE_PARENT_HEADER | TRACE_STATE_HEADER)
            })
            .map(|field| (field.key.to_string(), field.value.to_string()))
            .collect();
        let parent = TraceContextPropagator::new().extract_with_context(parent, &headers);
        match self.0.get() {
            Some(tracer) => tracer.build_with_context(span, &parent),
            None => BoxedTracer::new(Box::new(NoopTracer::new())).build(span),
        }
    }
}

/// Enables only spans with a `traceparent` field, and spans within a recorded span. No other layer wants our spans, so
/// the remaining spans are not even created. A per-layer filter would not prevent their creation.
struct OnlyTracedRequests;

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for OnlyTracedRequests {
    fn enabled(&self, metadata: &Metadata<'_>, context: Context<'_, S>) -> bool {
        has_traceparent(metadata) || context.lookup_current().is_some()
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Filter<S> for SpanRecorder {
    fn enabled(&self, metadata: &Metadata<'_>, _: &Context<'_, S>) -> bool {
        is_our_span(metadata)
    }

    fn callsite_enabled(&self, metadata: &'static Metadata<'static>) -> Interest {
        if self.0.get().is_none() || !is_our_span(metadata) {
            Interest::never()
        } else if has_traceparent(metadata) {
            Interest::always()
        } else {
            Interest::sometimes()
        }
    }

    fn max_level_hint(&self) -> Option<LevelFilter> {
        let is_recording = self.0.get().is_some();
        Some(if is_recording {
            LevelFilter::INFO
        } else {
            LevelFilter::OFF
        })
    }
}

/// Whether `metadata` describes one of Palisade's spans, which show how long the parts of a request took.
pub fn is_our_span(metadata: &Metadata<'_>) -> bool {
    let is_of = |module| metadata.target().starts_with(module);
    metadata.is_span() && (is_of("lock_service") || is_of("raft_core"))
}

fn has_traceparent(metadata: &Metadata<'_>) -> bool {
    metadata.fields().field(TRACE_PARENT_HEADER).is_some()
}

/// Returns the trace context of the current span, to send to other nodes. Returns `None` if the span is not recorded.
pub fn current_context() -> Option<TraceContext> {
    let span = Span::current();
    if span.is_disabled() {
        return None;
    }
    let ids = span.context().span().span_context().clone();
    ids.is_valid().then(|| TraceContext {
        trace_id: u128::from_be_bytes(ids.trace_id().to_bytes()),
        span_id: u64::from_be_bytes(ids.span_id().to_bytes()),
    })
}

#[cfg(test)]
mod tests {
    use opentelemetry::trace::TracerProvider;
    use opentelemetry_sdk::trace::SdkTracerProvider;
    use tracing::{info_span, subscriber::with_default};
    use tracing_subscriber::Registry;
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn layer_creates_spans_only_in_traced_requests() {
        let recorder = SpanRecorder::default();
        recorder.start(SdkTracerProvider::builder().build().tracer("test"));
        with_default(Registry::default().with(recorder.layer()), || {
            let untraced = info_span!("propose");
            assert!(untraced.is_disabled());
            untraced.in_scope(|| assert_eq!(current_context(), None));
            let parent = "00-0000000000000000000000000000000a-000000000000000b-01";
            info_span!("request", traceparent = parent).in_scope(|| {
                let request = current_context().unwrap();
                let step = info_span!("propose").in_scope(current_context).unwrap();
                assert_eq!((request.trace_id, step.trace_id), (10, 10));
                assert_ne!(request.span_id, step.span_id);
            });
        });
    }
}

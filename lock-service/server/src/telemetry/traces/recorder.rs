//! Records the spans of traced requests.

use std::borrow::Cow;
use std::fmt::Debug;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use lock_api::{TRACE_PARENT_HEADER, TraceParent};
use metrics::{Counter, counter};
use raft_core::TraceContext;
use serde_json::Value;
use tokio::sync::mpsc;
use tracing::field::{Field, Visit};
use tracing::level_filters::LevelFilter;
use tracing::span::{Attributes, Id, Record};
use tracing::subscriber::Interest;
use tracing::{Dispatch, Metadata, Span, Subscriber};
use tracing_subscriber::layer::{Context, Filter, Layer};
use tracing_subscriber::registry::{LookupSpan, Registry};

use crate::telemetry::metrics::DROPPED_SPANS;

/// How many recorded spans can wait for the exporter. Further spans are dropped.
pub(super) const QUEUE_CAPACITY: usize = 16 * 1024;
/// Longer texts in a span are cut, because the lock names in a request can be long.
const MAX_TEXT_BYTES: usize = 256;

/// A span, as the collector gets it.
#[derive(Debug)]
pub(super) struct RecordedSpan {
    pub context: TraceContext,
    /// The id of the span that contains this span, or 0 for the first span of a trace.
    pub parent_id: u64,
    pub name: Cow<'static, str>,
    pub is_request: bool,
    pub has_failed: bool,
    pub began: Instant,
    pub ended: Instant,
    /// The values are strings or integers.
    pub attributes: Vec<(&'static str, Value)>,
}

impl RecordedSpan {
    fn begin(name: &'static str, parent: Option<TraceContext>) -> Self {
        let now = Instant::now();
        // Zero is not valid.
        let context = TraceContext {
            trace_id: parent.map_or_else(|| rand::random::<u128>().max(1), |it| it.trace_id),
            span_id: rand::random::<u64>().max(1),
        };
        Self {
            context,
            parent_id: parent.map_or(0, |parent| parent.span_id),
            name: name.into(),
            is_request: false,
            has_failed: false,
            began: now,
            ended: now,
            attributes: Vec::new(),
        }
    }
}

impl Visit for RecordedSpan {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.record_str(field, &format!("{value:?}"));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.attributes.push((field.name(), value.into()));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        match field.name() {
            "otel.name" => self.name = value.to_owned().into(),
            "otel.kind" => self.is_request = value == "server",
            "otel.status_code" => self.has_failed = value == "ERROR",
            TRACE_PARENT_HEADER => {
                if let Ok(parent) = value.parse::<TraceParent>() {
                    self.context.trace_id = parent.trace_id;
                    self.parent_id = parent.span_id;
                }
            }
            name => {
                let end = value.floor_char_boundary(MAX_TEXT_BYTES);
                self.attributes.push((name, value[..end].into()));
            }
        }
    }
}

/// Records spans and passes them to the [`Exporter`](super::Exporter), once there is one. Cloning is cheap.
#[derive(Clone, Default)]
pub struct SpanRecorder(Arc<OnceLock<Output>>);

struct Output {
    spans: mpsc::Sender<RecordedSpan>,
    dropped: Counter,
}

impl SpanRecorder {
    /// Returns the layer that a subscriber needs to record spans.
    pub fn layer<S>(&self) -> impl Layer<S> + use<S>
    where
        S: Subscriber + for<'a> LookupSpan<'a>,
    {
        self.clone().with_filter(self.clone())
    }

    /// Begins to record. Returns the spans, in the order in which they end.
    pub(super) fn start(&self) -> mpsc::Receiver<RecordedSpan> {
        let (spans, recorded) = mpsc::channel(QUEUE_CAPACITY);
        let dropped = counter!(DROPPED_SPANS);
        // This cannot fail: a process has one node, which calls this function once.
        let _ = self.0.set(Output { spans, dropped });
        // `tracing` has cached that our spans are disabled. Make it ask again.
        tracing::callsite::rebuild_interest_cache();
        recorded
    }
}

impl<S: Subscriber + for<'a> LookupSpan<'a>> Layer<S> for SpanRecorder {
    /// Enables only spans with a `traceparent` field, and spans within a recorded span. No other layer wants our spans,
    /// so the remaining spans are not even created. A per-layer filter would not prevent their creation.
    fn enabled(&self, metadata: &Metadata<'_>, context: Context<'_, S>) -> bool {
        has_traceparent(metadata) || context.lookup_current().is_some()
    }

    fn on_new_span(&self, attributes: &Attributes<'_>, id: &Id, context: Context<'_, S>) {
        let Some(span) = context.span(id) else { return };
        let parent = span.parent().and_then(|parent| {
            let extensions = parent.extensions();
            extensions.get::<RecordedSpan>().map(|span| span.context)
        });
        let mut recorded = RecordedSpan::begin(attributes.metadata().name(), parent);
        attributes.record(&mut recorded);
        span.extensions_mut().insert(recorded);
    }

    fn on_record(&self, id: &Id, values: &Record<'_>, context: Context<'_, S>) {
        if let Some(span) = context.span(id)
            && let Some(recorded) = span.extensions_mut().get_mut::<RecordedSpan>()
        {
            values.record(recorded);
        }
    }

    fn on_close(&self, id: Id, context: Context<'_, S>) {
        let span = context.span(&id);
        let recorded = span.and_then(|span| span.extensions_mut().remove::<RecordedSpan>());
        if let (Some(mut recorded), Some(output)) = (recorded, self.0.get()) {
            recorded.ended = Instant::now();
            if output.spans.try_send(recorded).is_err() {
                output.dropped.increment(1);
            }
        }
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
    let context_of = |(id, subscriber): (&Id, &Dispatch)| {
        let span = subscriber.downcast_ref::<Registry>()?.span(id)?;
        let extensions = span.extensions();
        extensions.get::<RecordedSpan>().map(|span| span.context)
    };
    Span::current().with_subscriber(context_of)?
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use tracing::{field::Empty, info_span, subscriber::with_default};
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    fn recorder() -> (SpanRecorder, mpsc::Receiver<RecordedSpan>, Arc<AtomicU64>) {
        let (spans, recorded) = mpsc::channel(QUEUE_CAPACITY);
        let counted = Arc::new(AtomicU64::new(0));
        let dropped = Counter::from_arc(counted.clone());
        let recorder = SpanRecorder::default();
        let _ = recorder.0.set(Output { spans, dropped });
        (recorder, recorded, counted)
    }

    #[test]
    fn layer_records_only_traced_requests() {
        let (recorder, mut spans, _) = recorder();
        with_default(Registry::default().with(recorder.layer()), || {
            let untraced = info_span!("propose");
            assert!(untraced.is_disabled());
            untraced.in_scope(|| assert_eq!(current_context(), None));
            let parent = "00-0000000000000000000000000000000a-000000000000000b-01";
            info_span!("request", traceparent = parent).in_scope(|| {
                assert_eq!(current_context().map(|context| context.trace_id), Some(10));
                drop(info_span!("propose"));
            });
        });
        let (step, request) = (spans.try_recv().unwrap(), spans.try_recv().unwrap());
        assert_eq!((&*step.name, step.context.trace_id), ("propose", 10));
        assert_eq!(step.parent_id, request.context.span_id);
        assert_eq!((&*request.name, request.parent_id), ("request", 11));
        assert!(spans.try_recv().is_err());
    }

    #[test]
    fn spans_that_nobody_sends_take_bounded_memory() {
        let (recorder, mut spans, dropped) = recorder();
        with_default(Registry::default().with(recorder.layer()), || {
            let begin = || info_span!("request", traceparent = Empty, palisade.locks = Empty);
            begin().record("palisade.locks", "ü".repeat(50_000));
            for _ in 0..QUEUE_CAPACITY + 2 {
                begin();
            }
        });
        assert_eq!(spans.len(), QUEUE_CAPACITY);
        assert_eq!(dropped.load(Ordering::Relaxed), 3);
        let names = spans.try_recv().unwrap().attributes.pop().unwrap().1;
        assert_eq!(names, "ü".repeat(MAX_TEXT_BYTES / 2));
    }
}

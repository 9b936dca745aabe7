//! Sends spans to a collector, with OpenTelemetry's batch processor and its exporter for OTLP over HTTP.
//!
//! ```text
//! SpanRecorder -> Admission -> BatchSpanProcessor (a queue and a thread) -> Upload -> OTLP -> CollectorClient
//! ```
//!
//! If the collector is down or slow, spans are lost, but requests are not affected: the queue is bounded, and each
//! batch has a deadline. [`Admission`] and [`Upload`] count the lost spans.

use std::sync::Arc;
use std::time::Duration;

use opentelemetry::trace::TracerProvider;
use opentelemetry::{Context, KeyValue, Value};
use opentelemetry_http::HttpError;
use opentelemetry_otlp::{RetryPolicy, WithExportConfig, WithHttpConfig};
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracerProvider, Span, SpanData,
    SpanExporter, SpanProcessor,
};
use tokio::sync::Semaphore;

use super::collector::CollectorClient;
use super::losses::Losses;
use super::recorder::SpanRecorder;
use super::settings::TraceConfig;

/// How long a node that stops waits until its last spans are sent.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// The maximum number of spans in a batch.
const BATCH: usize = 512;
/// The longest pause before a batch is sent again, unless the collector asks for more.
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// Longer texts in a span are cut, because the lock names in a request can be long.
const MAX_TEXT_BYTES: usize = 256;
const LOCK_NAMES: &str = "palisade.locks";

pub struct Exporter(SdkTracerProvider);

impl Exporter {
    /// Starts to send the recorder's spans. `node` is the name of this node in the traces. If the exporter cannot
    /// start, this logs why and returns `None`: locks matter more than traces.
    pub fn start(config: &TraceConfig, node: &str, recorder: &SpanRecorder) -> Option<Self> {
        let processor = processor(config)
            .inspect_err(|error| tracing::error!("the node sends no traces: {error}"))
            .ok()?;
        tracing::info!(collector = processor.losses.collector, "sending traces");
        let provider = SdkTracerProvider::builder()
            .with_resource(resource(config, node))
            // Only traced requests have spans.
            .with_sampler(Sampler::AlwaysOn)
            .with_span_processor(processor)
            .build();
        recorder.start(provider.tracer("palisade"));
        Some(Self(provider))
    }

    /// Sends the last spans, if the collector takes them in time.
    pub async fn finish(self) {
        let flush =
            tokio::task::spawn_blocking(move || self.0.shutdown_with_timeout(FLUSH_TIMEOUT));
        if !matches!(flush.await, Ok(Ok(()))) {
            tracing::warn!("the last traces were not sent in time");
        }
    }
}

/// Describes this node. Later attributes replace earlier ones.
fn resource(config: &TraceConfig, node: &str) -> Resource {
    let chosen_name = config.service_name.clone();
    Resource::builder()
        .with_service_name("palisade")
        .with_attribute(KeyValue::new("service.instance.id", node.to_owned()))
        .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(chosen_name.map(|name| KeyValue::new("service.name", name)))
        .build()
}

fn processor(config: &TraceConfig) -> Result<Admission, HttpError> {
    let losses = Arc::new(Losses::new(&config.collector));
    let until_the_timeout = RetryPolicy::recommended()
        .with_max_retries(usize::MAX)
        .with_max_delay(MAX_BACKOFF);
    let otlp = opentelemetry_otlp::SpanExporter::builder()
        .with_http()
        .with_http_client(CollectorClient::new(config, losses.clone())?)
        .with_endpoint(config.collector.to_string())
        .with_protocol(config.protocol)
        .with_timeout(config.timeout)
        .with_retry_policy(until_the_timeout)
        .build()?;
    let room = Arc::new(Semaphore::new(config.queue_capacity));
    let upload = Upload {
        otlp,
        room: room.clone(),
        losses: losses.clone(),
    };
    let batches = BatchConfigBuilder::default()
        .with_max_queue_size(config.queue_capacity)
        .with_max_export_batch_size(BATCH)
        .with_scheduled_delay(config.interval)
        .build();
    Ok(Admission {
        queue: BatchSpanProcessor::new(upload, batches),
        room,
        losses,
        sends_lock_names: config.sends_lock_names,
    })
}

/// Lets a span into the queue if there is room, and removes from the span what must not be sent.
#[derive(Debug)]
struct Admission {
    queue: BatchSpanProcessor,
    /// Has a permit for each free place in the queue.
    room: Arc<Semaphore>,
    losses: Arc<Losses>,
    sends_lock_names: bool,
}

impl SpanProcessor for Admission {
    fn on_start(&self, span: &mut Span, parent: &Context) {
        self.queue.on_start(span, parent);
    }

    fn on_end(&self, mut span: SpanData) {
        let Ok(place) = self.room.try_acquire() else {
            return self.losses.count(1);
        };
        place.forget();
        span.attributes
            .retain(|attribute| self.sends_lock_names || attribute.key.as_str() != LOCK_NAMES);
        for attribute in &mut span.attributes {
            if let Value::String(text) = &attribute.value
                && text.as_str().len() > MAX_TEXT_BYTES
            {
                let end = text.as_str().floor_char_boundary(MAX_TEXT_BYTES);
                attribute.value = text.as_str()[..end].to_owned().into();
            }
        }
        self.queue.on_end(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.queue.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.queue.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.queue.set_resource(resource);
    }
}

/// Takes batches out of the queue, and counts those that the exporter gives up.
#[derive(Debug)]
struct Upload {
    otlp: opentelemetry_otlp::SpanExporter,
    room: Arc<Semaphore>,
    losses: Arc<Losses>,
}

impl SpanExporter for Upload {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let was_full = self.room.available_permits() == 0;
        self.room.add_permits(spans);
        let sent = self.otlp.export(batch).await;
        if let Err(error) = &sent {
            let why = self.losses.last_failure.lock().take();
            self.losses.count(spans as u64);
            self.losses.log(&why.unwrap_or_else(|| error.to_string()));
        } else if was_full {
            self.losses
                .log("they are recorded faster than they are sent");
        }
        sent
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.otlp.set_resource(resource);
    }
}

//! Records how long each step of a proposal took, as spans of `tracing`.
//!
//! The node that makes a proposal records the spans `wait for a leader` and `propose`, under the caller's span. The
//! leader records `leader: queue`, `leader: replicate` and `leader: apply`. The caller's span may be on another node.
//! So if the proposal has a [`TraceContext`], the leader's spans contain that context in their field `traceparent`.

use std::fmt;
use std::sync::Arc;
use std::time::Instant;

use derive_more::Display;
use serde::{Deserialize, Serialize};
use tracing::field::Empty;
use tracing::{Span, info_span};

/// Which trace a proposal belongs to. Part of the peer protocol.
///
/// It is displayed like the W3C header `traceparent`, with the flag that says that the trace is recorded.
#[derive(Clone, Copy, Debug, Display, PartialEq, Eq, Serialize, Deserialize)]
#[display("00-{trace_id:032x}-{span_id:016x}-01")]
pub struct TraceContext {
    /// The same for all spans of one request, on all nodes.
    pub trace_id: u128,
    /// The span to which the steps of the proposal belong.
    pub span_id: u64,
}

/// A step that has ended.
#[derive(Clone, Copy, Debug)]
pub struct TracedStep {
    /// The context of the proposal.
    pub context: TraceContext,
    /// What the proposal did, or waited for.
    pub name: &'static str,
    /// When the step began.
    pub began: Instant,
    /// The log index of the proposal's entry, if it is known.
    pub index: Option<u64>,
}

/// Receives each step of a proposal with a [`TraceContext`] when the step ends. A tracer must not block.
///
/// Use it in programs that do not subscribe to the spans. The spans contain the same information.
pub trait Tracer: fmt::Debug + Send + Sync + 'static {
    /// Records a step that ends now.
    fn record(&self, step: TracedStep);
}

#[derive(Clone, Default)]
pub(crate) struct Trace {
    pub context: Option<TraceContext>,
    pub tracer: Option<Arc<dyn Tracer>>,
}

impl Trace {
    /// Begins a step. When the result is dropped, the step ends and is reported to the [`Tracer`], if there is one.
    pub fn report(&self, name: &'static str) -> Option<Report> {
        let step = TracedStep {
            context: self.context?,
            name,
            began: Instant::now(),
            index: None,
        };
        let tracer = self.tracer.clone()?;
        Some(Report { tracer, step })
    }
}

/// Reports a step to a [`Tracer`] when it is dropped.
pub(crate) struct Report {
    tracer: Arc<dyn Tracer>,
    step: TracedStep,
}

impl Drop for Report {
    fn drop(&mut self) {
        self.tracer.record(self.step);
    }
}

/// The current step of a proposal on the leader. The step ends when this value is dropped.
pub(crate) struct LeaderStep {
    trace: Trace,
    /// The caller's span, if the proposal has no context.
    caller: Span,
    span: Span,
    report: Option<Report>,
}

macro_rules! leader_span {
    ($step:expr, $name:literal) => {
        match $step.trace.context {
            Some(context) => {
                info_span!(parent: None, $name, traceparent = %context, palisade.log.index = Empty)
            }
            None => info_span!(parent: &$step.caller, $name, palisade.log.index = Empty),
        }
    };
}

impl LeaderStep {
    /// Begins the first step: the proposal waits for the proposer task. `None` if nobody traces it.
    pub fn queue(trace: Trace) -> Option<Self> {
        let caller = if trace.context.is_some() {
            Span::none()
        } else {
            Some(Span::current()).filter(|caller| !caller.is_none())?
        };
        let mut step = Self {
            trace,
            caller,
            span: Span::none(),
            report: None,
        };
        step.begin(leader_span!(step, "leader: queue"), "leader: queue");
        Some(step)
    }

    /// Begins the next step: the proposal was handed to openraft, which replicates it.
    pub fn submitted(&mut self) {
        let span = leader_span!(self, "leader: replicate");
        self.begin(span, "leader: replicate");
    }

    /// Begins the last step: the proposal's entry is on the disks of a majority, and will be applied.
    pub fn committed(&mut self, index: u64) {
        self.set_index(index);
        self.begin(leader_span!(self, "leader: apply"), "leader: apply");
        self.set_index(index);
    }

    fn begin(&mut self, span: Span, name: &'static str) {
        self.span = span;
        self.report = self.trace.report(name);
    }

    fn set_index(&mut self, index: u64) {
        // OpenTelemetry has only signed integers. It would export an unsigned one as text.
        self.span.record("palisade.log.index", index.cast_signed());
        if let Some(report) = &mut self.report {
            report.step.index = Some(index);
        }
    }
}

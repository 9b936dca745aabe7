//! Decides which requests are traced. The SDK's sampler would decide only after a span is built, and so every request
//! would pay for spans.

use axum::http::Method;
use lock_api::TraceParent;
use opentelemetry::trace::{SpanKind, TraceId};
use opentelemetry_sdk::trace::{Sampler, SamplingDecision, ShouldSample};

/// A ratio is the fraction of the requests that are traced, from 0 to 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Sampling {
    /// The header `traceparent` decides. The ratio is for requests without this header.
    ParentOrRatio(f64),
    /// The ratio decides, whatever the caller has decided.
    Ratio(f64),
}

impl Sampling {
    /// Only a POST request can begin a trace. A GET request can be a part of its caller's trace.
    pub(super) fn is_traced(self, method: &Method, parent: Option<&TraceParent>) -> bool {
        match (self, method, parent) {
            (Self::ParentOrRatio(ratio) | Self::Ratio(ratio), &Method::POST, None) => {
                rand::random::<f64>() < ratio
            }
            (Self::ParentOrRatio(_), &Method::GET | &Method::POST, Some(parent)) => {
                parent.is_sampled
            }
            (Self::Ratio(ratio), &Method::GET | &Method::POST, Some(parent)) => {
                let (sampler, id) = (
                    Sampler::TraceIdRatioBased(ratio),
                    TraceId::from(parent.trace_id),
                );
                let result = sampler.should_sample(None, id, "", &SpanKind::Server, &[], &[]);
                result.decision == SamplingDecision::RecordAndSample
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_traced_follows_the_parent_only_if_asked_to() {
        for (sampling, method, is_sampled, expected) in [
            (Sampling::ParentOrRatio(1.0), Method::POST, None, true),
            (Sampling::ParentOrRatio(1.0), Method::GET, None, false),
            (
                Sampling::ParentOrRatio(1.0),
                Method::POST,
                Some(false),
                false,
            ),
            (Sampling::ParentOrRatio(0.0), Method::GET, Some(true), true),
            (Sampling::Ratio(0.0), Method::POST, Some(true), false),
            (Sampling::Ratio(1.0), Method::GET, Some(false), true),
            (Sampling::Ratio(1.0), Method::OPTIONS, Some(true), false),
        ] {
            let parent = is_sampled.map(|is_sampled| TraceParent {
                trace_id: 1,
                span_id: 2,
                is_sampled,
            });
            let is_traced = sampling.is_traced(&method, parent.as_ref());
            assert_eq!(is_traced, expected, "{sampling:?} {method} {is_sampled:?}");
        }
    }
}

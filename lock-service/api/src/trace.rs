//! W3C Trace Context: which trace a request belongs to.

use std::fmt;
use std::str::FromStr;

/// The header `traceparent`: a trace, the span that the request belongs to, and whether its spans are
/// recorded. <https://www.w3.org/TR/trace-context/>
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TraceParent {
    /// Identifies the trace. Not zero.
    pub trace_id: u128,
    /// Identifies the span that sent the request. Not zero.
    pub span_id: u64,
    /// Whether the sender records the trace.
    pub is_sampled: bool,
}

/// The text is not a `traceparent`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "expected a W3C trace context, 00-<32 digits>-<16 digits>-<2 digits> in lower-case hexadecimal"
)]
pub struct InvalidTraceParent;

impl FromStr for TraceParent {
    type Err = InvalidTraceParent;

    fn from_str(text: &str) -> Result<Self, InvalidTraceParent> {
        let mut fields = text.split('-');
        let mut field = |digits| parse_hex(fields.next()?, digits);
        let mut parse = || Some((field(2)?, field(32)?, field(16)?, field(2)?));
        let (version, trace_id, span_id, flags) = parse().ok_or(InvalidTraceParent)?;
        // Later versions may add fields at the end.
        let is_valid_version = version < 0xff && (version > 0 || fields.next().is_none());
        let span_id = u64::try_from(span_id).map_err(|_| InvalidTraceParent)?;
        if !is_valid_version || trace_id == 0 || span_id == 0 {
            return Err(InvalidTraceParent);
        }
        Ok(Self {
            trace_id,
            span_id,
            is_sampled: flags & 1 == 1,
        })
    }
}

/// Parses a number that has exactly `digits` lower-case hexadecimal digits.
fn parse_hex(text: &str, digits: usize) -> Option<u128> {
    let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
    let is_hex = text.len() == digits && text.bytes().all(is_digit);
    is_hex.then(|| u128::from_str_radix(text, 16).ok())?
}

impl fmt::Display for TraceParent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let flags = u8::from(self.is_sampled);
        write!(
            f,
            "00-{:032x}-{:016x}-{flags:02x}",
            self.trace_id, self.span_id
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trace_parent_has_the_format_of_w3c() {
        let text = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        let parent: TraceParent = text.parse().unwrap();
        assert_eq!(parent.trace_id, 0x4bf9_2f35_77b3_4da6_a3ce_929d_0e0e_4736);
        assert_eq!(parent.span_id, 0x00f0_67aa_0ba9_02b7);
        assert!(parent.is_sampled);
        assert_eq!(parent.to_string(), text);
        let of_a_later_version = text.replacen("00", "01", 1) + "-more";
        assert_eq!(of_a_later_version.parse(), Ok(parent));
    }

    #[test]
    fn trace_parent_rejects_other_texts() {
        let cases = "
            00
            00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7
            00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more
            ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01
            00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01
            00-00000000000000000000000000000000-00f067aa0ba902b7-01
            00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01
            00-+bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01";
        for text in cases.lines().map(str::trim) {
            let parsed = text.parse::<TraceParent>();
            assert_eq!(parsed, Err(InvalidTraceParent), "{text}");
        }
    }
}

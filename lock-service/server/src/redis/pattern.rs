//! The patterns of `SCAN ... MATCH`: `*`, `?`, `[a-z]`, `[^a]` and `\`. As in Redis, they match bytes, and every text
//! is a pattern. So the crates for patterns of file names do not fit.

use std::ops::RangeInclusive;

pub struct Pattern(Vec<Part>);

enum Part {
    AnyText,
    AnyByte,
    Byte(u8),
    Set {
        ranges: Vec<RangeInclusive<u8>>,
        is_negated: bool,
    },
}

impl Pattern {
    pub fn parse(mut text: &[u8]) -> Self {
        let mut parts = Vec::new();
        loop {
            let (part, rest) = match text {
                [] => return Self(parts),
                [b'*', rest @ ..] => (Part::AnyText, rest),
                [b'?', rest @ ..] => (Part::AnyByte, rest),
                [b'[', b'^', rest @ ..] => parse_set(rest, true),
                [b'[', rest @ ..] => parse_set(rest, false),
                [b'\\', byte, rest @ ..] | [byte, rest @ ..] => (Part::Byte(*byte), rest),
            };
            parts.push(part);
            text = rest;
        }
    }

    /// Takes at most as many steps as the product of the lengths of the pattern and the text.
    pub fn matches(&self, text: &[u8]) -> bool {
        // For each length, whether the parts so far match this much of the text.
        let mut matched = vec![false; text.len() + 1];
        matched[0] = true;
        for part in &self.0 {
            let Some(shortest) = matched.iter().position(|is_matched| *is_matched) else {
                return false;
            };
            if matches!(part, Part::AnyText) {
                matched[shortest..].fill(true);
                continue;
            }
            for (at, byte) in text.iter().enumerate().rev() {
                matched[at + 1] = matched[at] && part.accepts(*byte);
            }
            matched[0] = false;
        }
        matched[text.len()]
    }
}

impl Part {
    fn accepts(&self, byte: u8) -> bool {
        match self {
            Self::AnyText | Self::AnyByte => true,
            Self::Byte(expected) => byte == *expected,
            Self::Set { ranges, is_negated } => {
                ranges.iter().any(|range| range.contains(&byte)) != *is_negated
            }
        }
    }
}

/// Reads a set up to its `]`, or to the end of the pattern. Also returns the text after the set.
fn parse_set(mut text: &[u8], is_negated: bool) -> (Part, &[u8]) {
    let mut ranges = Vec::new();
    loop {
        let (range, rest) = match text {
            [b']', rest @ ..] | rest @ [] => return (Part::Set { ranges, is_negated }, rest),
            [b'\\', byte, rest @ ..] => (*byte..=*byte, rest),
            [one, b'-', other, rest @ ..] => (*one.min(other)..=*one.max(other), rest),
            [byte, rest @ ..] => (*byte..=*byte, rest),
        };
        ranges.push(range);
        text = rest;
    }
}

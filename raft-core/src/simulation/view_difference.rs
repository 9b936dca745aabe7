//! Shows how two views differ: as `{:?}` prints them, with `..` for the parts that both have.
//!
//! The type of a view is unknown, so its parts are found by their indentation in `{:#?}`.

use std::fmt::Debug;

use itertools::Itertools;

use super::violation::shorten;

/// A value of this length is shown whole, because its equal parts, such as an id, say which value it is.
const SHORT_VALUE_BYTES: usize = 50;

/// The lines of one value, field or entry of a map.
type Lines<'a> = &'a [&'a str];

pub(super) fn describe_views(one: &dyn Debug, other: &dyn Debug) -> String {
    let (one, other) = (format!("{one:#?}"), format!("{other:#?}"));
    let (one, other) = (one.lines().collect_vec(), other.lines().collect_vec());
    let (one, other) = (show_own(&one, &other), show_own(&other, &one));
    let (one, other) = (shorten(&one), shorten(&other));
    format!("their views differ: `{one}` and `{other}`")
}

/// Shows `value` without the parts that `other` has too.
fn show_own(value: Lines, other: Lines) -> String {
    let (own, theirs) = (mark_own_parts(value, other), mark_own_parts(other, value));
    let is_short = |lines| join_lines(lines).len() <= SHORT_VALUE_BYTES;
    let is_only_reordered = own.iter().chain(&theirs).all(Option::is_none);
    if own.is_empty() || is_only_reordered || (is_short(value) && is_short(other)) {
        return join_lines(value);
    }
    let show_part = |part: Lines| {
        let same_name = theirs.iter().flatten().filter(|it| it[0] == part[0]);
        match same_name.exactly_one() {
            Ok(counterpart) => show_own(part, counterpart),
            Err(_) => join_lines(part),
        }
    };
    let parts = own
        .into_iter()
        .dedup_by(|one, next| one.is_none() && next.is_none())
        .map(|part| part.map_or("..".to_owned(), show_part))
        .join(", ");
    join_lines(&[value[0], &parts, value[value.len() - 1]])
}

/// The parts of `value`, with `None` for each that `other` has too. Order does not count, because of hash maps.
fn mark_own_parts<'a>(value: Lines<'a>, other: Lines<'a>) -> Vec<Option<Lines<'a>>> {
    let sort = |part: Lines<'a>| part.iter().sorted().collect_vec();
    let mut unmatched = split_parts(other).map(sort).counts();
    let mark = |part| match unmatched.get_mut(&sort(part)) {
        Some(count @ 1..) => {
            *count -= 1;
            None
        }
        _ => Some(part),
    };
    split_parts(value).map(mark).collect()
}

/// The parts between the outer brackets. An entry of a map whose key has brackets is not split.
fn split_parts<'a>(value: Lines<'a>) -> impl Iterator<Item = Lines<'a>> {
    let depth = |line: &str| line.len() - line.trim_start().len();
    let inner = match value {
        [first, inner @ .., _] if inner.iter().all(|line| depth(line) > depth(first)) => inner,
        _ => &[],
    };
    inner.split_inclusive(move |line| depth(line) == depth(inner[0]) && line.ends_with(','))
}

fn join_lines(lines: Lines) -> String {
    let mut text = String::new();
    for line in lines.iter().map(|line| line.trim()) {
        if line.starts_with([')', ']', '}']) {
            text.truncate(text.trim_end_matches(',').len());
        } else if !text.is_empty() && !text.ends_with(['(', '[', '{']) {
            text.push(' ');
        }
        text.push_str(line);
    }
    text.trim_end_matches(',').to_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet, HashSet};

    use super::*;

    #[track_caller]
    fn assert_shown<T: Debug>(one: T, other: T, expected: &str) {
        let expected = format!("their views differ: {expected}");
        assert_eq!(describe_views(&one, &other), expected);
    }

    #[test]
    fn describe_views_shows_short_values_whole() {
        assert_shown(1, 2, "`1` and `2`");
        assert_shown([1, 2], [2, 1], "`[1, 2]` and `[2, 1]`");
        assert_shown(Some("a, {"), None, r#"`Some("a, {")` and `None`"#);
        assert_shown(
            BTreeSet::from([(146, 1)]),
            [].into(),
            "`{(146, 1)}` and `{}`",
        );
    }

    #[test]
    fn describe_views_leaves_out_what_both_have() {
        let pairs = |end| Vec::from_iter((0..end).map(|key| (key, 1)));
        assert_shown(pairs(31), pairs(30), "`[.., (30, 1)]` and `[..]`");
        let nested = |end| (HashSet::<u8>::from_iter(0..50), Some(pairs(end)));
        let expected = "`(.., Some([.., (30, 1)]))` and `(.., Some([..]))`";
        assert_shown(nested(31), nested(30), expected);
        let map = |last| BTreeMap::from_iter((0..=30).map(|key| ((key, 0), [key / 30 * last])));
        let expected = "`{.., (30, 0): [1]}` and `{.., (30, 0): [2]}`";
        assert_shown(map(1), map(2), expected);
    }
}

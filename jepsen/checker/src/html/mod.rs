//! Draws a report as a self-contained HTML page: the verdict, the explanation, and a timeline of the
//! operations. The page loads nothing, and works from a file.

mod labels;
mod timeline;

use askama::Template;

use crate::{History, PartitionReport, Report, Verdict};

use timeline::{Timeline, timeline};

const CALLS_LISTED: usize = 200;
const ALTERNATIVES_LISTED: usize = 100;

pub const STYLE: &str = include_str!("../../templates/page.css");
const SCRIPT: &str = include_str!("../../templates/page.js");

/// Draws one partition of a report: the partition with the first violation, or else the largest one. `facts` are names
/// and values for the top of the page. The timeline also shows events of named processes, such as faults.
pub fn page(title: &str, history: &History, report: &Report, facts: &[(&str, String)]) -> String {
    let part = report.partitions.iter().min_by_key(|part| {
        let smallness = usize::MAX - part.operations.len();
        match &part.verdict {
            Verdict::Invalid(violation) => (0, violation.prefix_end.0 as usize),
            Verdict::Unknown(_) => (1, smallness),
            Verdict::Valid { .. } => (2, smallness),
        }
    });
    let page = Page {
        title,
        history,
        report,
        facts,
        part: part.map(|part| (part, timeline(history, part))),
    };
    // Writing to a string cannot fail.
    page.render().unwrap_or_default()
}

#[derive(Template)]
#[template(path = "page.html")]
struct Page<'p> {
    title: &'p str,
    history: &'p History,
    report: &'p Report,
    facts: &'p [(&'p str, String)],
    part: Option<(&'p PartitionReport, Timeline<'p>)>,
}

impl Page<'_> {
    fn headline(&self) -> String {
        let model = self.report.model;
        match &self.report.verdict {
            Verdict::Valid { .. } => format!("The history is linearizable as {model}."),
            Verdict::Unknown(reason) => format!("The verdict is unknown: {reason}."),
            Verdict::Invalid(_) => format!("No order of its operations is legal as {model}."),
        }
    }
}

#[cfg(test)]
mod tests;

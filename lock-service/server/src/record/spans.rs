//! Lists one page of spans, the last one first.

use std::cmp::Reverse;

use anyhow::Result;
use lock_api::{Position, Span};
use lock_model::SpanEnd;
use serde::{Deserialize, Serialize};

use super::block::{Line, Part};
use super::row::{Measure, Row};
use super::search::{Search, Selection, Source};

const MAX_CURRENT: usize = 1_000;
/// Shorter waits that ended with a grant are only counted.
const LONG_WAIT_MS: u64 = 1_000;

#[derive(Clone, Serialize, Deserialize)]
pub struct SpanSearch {
    pub selection: Selection,
    pub only_failed: bool,
    /// Only spans that ended before this position.
    pub cursor: Option<Position>,
    pub page_size: usize,
}

#[derive(Serialize, Deserialize)]
pub struct SpanPage {
    pub current: Vec<Span>,
    pub has_more_current: bool,
    pub spans: Vec<Span>,
    pub next_cursor: Option<Position>,
    pub position: Position,
}

impl SpanSearch {
    fn lists(&self, measure: Measure) -> bool {
        if self.only_failed {
            measure.is_loss() || measure.is_failed_wait()
        } else {
            measure.end != Some(SpanEnd::Granted) || measure.duration_ms() >= LONG_WAIT_MS
        }
    }
}

impl Search for SpanSearch {
    type Found = SpanPage;

    fn selection(&self) -> &Selection {
        &self.selection
    }

    fn run(&self, source: &Source<'_>) -> Result<Option<SpanPage>> {
        let selection = &self.selection;
        // One row more than a page shows that another page follows.
        let mut rows = Vec::<Row>::new();
        for block in source
            .store
            .blocks_within(selection.since_ms, selection.until_ms)?
        {
            let beyond = rows.get(self.page_size).map(|row| row.detail.position);
            if beyond.is_some_and(|it| block.summary.last_index < it.index) {
                break;
            }
            if self
                .cursor
                .is_some_and(|it| block.summary.first_index > it.index)
            {
                continue;
            }
            if source.is_late() {
                return Ok(None);
            }
            source.open(block, selection, |opened| {
                let is_wanted = |line: &Line| opened.is_selected(line) && self.lists(line.measure);
                if opened.lines.iter().any(is_wanted) {
                    let details = source.store.part(block, Part::Details)?;
                    rows.extend(opened.names.rows(&opened.lines, &details, is_wanted)?);
                    rows.retain(|row| self.cursor.is_none_or(|it| row.detail.position < it));
                    rows.sort_by_key(|row| Reverse(row.detail.position));
                    rows.truncate(self.page_size + 1);
                }
                Ok(())
            })?;
        }
        let has_more = rows.len() > self.page_size;
        rows.truncate(self.page_size);
        let has_current = self.cursor.is_none() && !self.only_failed;
        let most = if has_current { MAX_CURRENT + 1 } else { 0 };
        let mut current = Vec::from_iter(source.current(selection).take(most).map(Row::into_body));
        let has_more_current = current.len() > MAX_CURRENT;
        current.truncate(MAX_CURRENT);
        Ok(Some(SpanPage {
            current,
            has_more_current,
            next_cursor: rows
                .last()
                .filter(|_| has_more)
                .map(|row| row.detail.position),
            spans: rows.into_iter().map(Row::into_body).collect(),
            position: source.table.last_position(),
        }))
    }
}

//! Shows a range of a topic's records to a function, page by page, until it has seen enough.

use std::ops::ControlFlow;

use wiber_state::{Committed, Query, Start, max_selection_steps};

use super::fetch::{FetchError, PAGE_BYTES};
use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

type Visitor<'a> = &'a mut (dyn FnMut(Committed) -> ControlFlow<()> + Send);

#[derive(Clone, Copy)]
pub(crate) enum Direction {
    /// From the query's start on, oldest first.
    Forwards,
    /// From the query's end on, newest first.
    Backwards,
}

impl Replica {
    /// Visits records until `visit` stops, or none is left. Leaves out the [orphans](Self::is_orphan). `query.limit` says
    /// how many records `visit` is expected to need.
    pub(crate) async fn visit(
        &self,
        query: Query<'_>,
        direction: Direction,
        visit: Visitor<'_>,
    ) -> Result<(), FetchError> {
        let mut visit = |stored: Committed| {
            if self.is_orphan(&stored) {
                ControlFlow::Continue(())
            } else {
                visit(stored)
            }
        };
        match direction {
            Direction::Forwards => self.visit_forwards(query, &mut visit).await,
            Direction::Backwards => self.visit_backwards(query, &mut visit).await,
        }
    }

    /// Like [`Self::visit`], with the orphans.
    pub(crate) async fn visit_forwards(
        &self,
        mut query: Query<'_>,
        visit: Visitor<'_>,
    ) -> Result<(), FetchError> {
        loop {
            let (page, unread) = Box::pin(self.query(&query, PAGE_BYTES)).await?;
            query.continue_after(0, &unread);
            query.limit = query.limit.saturating_mul(2);
            if page.into_iter().try_for_each(&mut *visit).is_break()
                || unread.next_offset() >= query.end.min(unread.high_watermark + 1)
            {
                return Ok(());
            }
            yield_if_slice_used().await;
        }
    }

    async fn visit_backwards(&self, mut query: Query<'_>, visit: Visitor<'_>) -> Result<(), FetchError> {
        let mut count = query.limit;
        let mut most = max_selection_steps();
        loop {
            count = count.clamp(1, most);
            query.start = Start::Back {
                before: query.end,
                count,
            };
            query.limit = count;
            let (page, unread) = Box::pin(self.query(&query, PAGE_BYTES)).await?;
            if !unread.is_empty() {
                // These records do not fit in a page, so take only as many as did.
                most = (page.len() as u64).clamp(1, count.div_ceil(2));
                continue;
            }
            let oldest = page
                .first()
                .filter(|_| page.len() as u64 == count)
                .map(|first| first.offset);
            match (page.into_iter().rev().try_for_each(&mut *visit), oldest) {
                (ControlFlow::Continue(()), Some(oldest)) => query.end = oldest,
                _ => return Ok(()),
            }
            count *= 2;
        }
    }
}

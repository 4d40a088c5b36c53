//! Shows a range of a topic's records to a function, page by page, until it has seen enough.

use std::ops::ControlFlow;

use wiber_state::{Committed, Query, Start};

use super::fetch::{FetchError, PAGE_BYTES};
use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

type Visitor<'a> = &'a mut (dyn FnMut(Committed) -> ControlFlow<()> + Send);

impl Replica {
    /// Visits the records of `query`, oldest first.
    pub(crate) async fn visit_forwards(
        &self,
        mut query: Query<'_>,
        visit: Visitor<'_>,
    ) -> Result<(), FetchError> {
        while query.limit > 0 {
            let (page, unread) = Box::pin(self.query(&query, PAGE_BYTES)).await?;
            query.continue_after(page.len(), &unread);
            if page.into_iter().try_for_each(&mut *visit).is_break()
                || unread.next_offset() >= query.end.min(unread.high_watermark + 1)
            {
                break;
            }
            yield_if_slice_used().await;
        }
        Ok(())
    }

    /// Visits up to `query.limit` records below `query.end`, newest first.
    pub(crate) async fn visit_backwards(
        &self,
        mut query: Query<'_>,
        visit: Visitor<'_>,
    ) -> Result<(), FetchError> {
        let mut step = wiber_state::max_selection_steps();
        while query.limit > 0 {
            let (before, count) = (query.end, step.min(query.limit));
            query.start = Start::Back { before, count };
            let (page, unread) = Box::pin(self.query(&query, PAGE_BYTES)).await?;
            if !unread.is_empty() {
                // These records do not fit in a page, so take only as many as did.
                step = (page.len() as u64).clamp(1, count.div_ceil(2));
                continue;
            }
            let oldest = page
                .first()
                .filter(|_| page.len() as u64 == count)
                .map(|first| first.offset);
            match (page.into_iter().rev().try_for_each(&mut *visit), oldest) {
                (ControlFlow::Continue(()), Some(oldest)) => {
                    (query.end, query.limit) = (oldest, query.limit - count);
                }
                _ => break,
            }
        }
        Ok(())
    }
}

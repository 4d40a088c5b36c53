//! Finds a message by its id. Only the ids in the dedup window are indexed, so older ids need a backward scan of the
//! topic.

use wiber_protocol::jobs::Whereabouts;
use wiber_state::{Query, Start};

use super::fetch::FetchError;
use crate::{platform::pauses::yield_if_slice_used, replica::Replica};

/// A search stops after scanning about this many records or bytes. Later commands on the same connection wait for the
/// search, so it must stay short.
const MAX_SCAN_RECORDS: usize = 8_192;
const MAX_SCAN_BYTES: usize = 16 << 20;
const STEP_RECORDS: u64 = 64;
const PAGE_BYTES: usize = 1 << 20;

impl Replica {
    /// Finds the newest message with this `id`. If `before` is given, searches only the records below that offset.
    pub(crate) async fn find_message(
        &self,
        topic: &str,
        id: &str,
        before: Option<u64>,
    ) -> Result<Whereabouts, FetchError> {
        let mut end = {
            let state = self.state.read();
            if let Some(known) = state
                .message_status(&topic.into(), id)
                .filter(|_| before.is_none())
            {
                return Ok(known);
            }
            before
                .unwrap_or(u64::MAX)
                .min(state.topics.high_watermark(topic) + 1)
        };
        let (mut records, mut bytes) = (0, 0);
        while records < MAX_SCAN_RECORDS && bytes < MAX_SCAN_BYTES {
            let (before, count, mut found) = (end, STEP_RECORDS, None);
            let mut query = Query::new(topic, Start::Back { before, count });
            query.end = before;
            loop {
                let page = self.query(&query, PAGE_BYTES).await?.0;
                for stored in &page {
                    (records, bytes) = (records + 1, bytes + stored.record.size_bytes());
                    end = end.min(stored.offset);
                    found = (stored.record.id == id).then_some(stored.offset).or(found);
                }
                let Some(last) = page.last() else { break };
                query.start = Start::AtLeast(last.offset + 1);
                yield_if_slice_used().await;
            }
            match found {
                Some(offset) => return Ok(Whereabouts::Stored { offset }),
                None if end == before => return Ok(Whereabouts::Unknown),
                None => {}
            }
        }
        Ok(Whereabouts::Earlier { offset: end })
    }
}

//! Loads the records that a consumer delivers, for members, pulls, NATS consumers and dead letters alike.

use wiber_state::{Committed, Filter, Key, Query, Start};

use super::letter;
use crate::{read::fetch::FetchError, replica::Replica};

/// Maximum number of records of one read.
pub(super) const PAGE_RECORDS: usize = 1_024;

impl Replica {
    /// Reads the first of `offsets`: at least one, and up to about `max_bytes`. Returns a result for each of these, which is
    /// `None` for a deleted record. A redriven record may be left only as its dead letter, and is read from there.
    pub(crate) async fn load(
        &self,
        key: &Key,
        offsets: &[u64],
        max_bytes: usize,
    ) -> Result<Vec<Option<Committed>>, FetchError> {
        let page = &offsets[..offsets.len().min(PAGE_RECORDS)];
        let Some(rising @ ([first, .., last] | [first @ last])) = page.chunk_by(|a, b| a < b).next() else {
            return Ok(Vec::new());
        };
        let is_dense = last - first + 1 == rising.len() as u64;
        let query = Query {
            filter: if is_dense {
                Filter::All
            } else {
                Filter::Offsets(rising)
            },
            end: last + 1,
            ..Query::new(&key.topic, Start::AtLeast(*first))
        };
        let (page, unread) = self.query(&query, max_bytes).await?;
        let end = if page.is_empty() {
            query.end
        } else {
            unread.next_offset()
        };
        let (mut loaded, mut restored_bytes) = (Vec::with_capacity(page.len()), 0);
        let mut page = page.into_iter().peekable();
        for &offset in rising.iter().take_while(|offset| **offset < end) {
            let mut found = page.next_if(|committed| committed.offset == offset);
            if found.is_none() {
                if restored_bytes >= max_bytes {
                    break;
                }
                found = self.restore(key, offset).await?;
                restored_bytes += found.as_ref().map_or(0, |committed| committed.record.body.len());
            }
            loaded.push(found);
        }
        Ok(loaded)
    }

    /// Reads a redriven record from its dead letter.
    async fn restore(&self, key: &Key, offset: u64) -> Result<Option<Committed>, FetchError> {
        let copy = (self.state.read().consumers.get(key)).and_then(|consumer| consumer.copy_of(offset));
        let Some(copy) = copy else { return Ok(None) };
        let topic = key.dead_topic();
        let query = Query {
            end: copy + 1,
            ..Query::new(&topic, Start::AtLeast(copy))
        };
        let letter = self.query(&query, 1).await?.0.pop();
        Ok(letter
            .and_then(|letter| letter::restored(letter, key))
            .filter(|original| original.offset == offset))
    }
}

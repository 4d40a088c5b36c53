//! Searches the selected records of a topic for a text.

use wiber_state::{Filter, Query, Start};

use super::{
    FetchError, OnDamage, PAGE_BYTES,
    collector::{MatchCollector, Needle},
    page::Page,
};
use crate::replica::Replica;

impl Replica {
    /// Searches the records at `offsets` for `needle`, in the body, key, unique name and headers. Returns the offsets
    /// that match. `offsets` must be sorted, and the caller must limit the total size of the records.
    pub(crate) async fn offsets_containing_text(
        &self,
        topic: &str,
        mut offsets: &[u64],
        needle: &Needle,
    ) -> Result<Vec<u64>, FetchError> {
        let mut found = Vec::new();
        while let Some((&first, last)) = offsets.first().zip(offsets.last()) {
            let is_dense = last - first + 1 == offsets.len() as u64;
            let query = Query {
                filter: if is_dense {
                    Filter::All
                } else {
                    Filter::Offsets(offsets)
                },
                end: last + 1,
                ..Query::new(topic, Start::AtLeast(first))
            };
            let selection = self.select(&query).await?;
            if selection.is_empty() {
                break;
            }
            let mut page = Page::new(topic, selection, PAGE_BYTES, self.outlines.clone());
            page.collector = Some(Box::new(MatchCollector {
                needle: needle.clone(),
                offsets: Vec::new(),
            }));
            let page = self.fill_page(topic, page, OnDamage::AwaitRepair).await?;
            offsets = &offsets[offsets.partition_point(|offset| *offset < page.unread.next_offset())..];
            found.extend(page.collector.into_iter().flat_map(|collector| collector.offsets));
        }
        Ok(found)
    }
}

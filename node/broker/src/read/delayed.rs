//! Reads delayed records. A delayed record has no offset, so it is identified by its `Origin`: the log position where
//! it was first written.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

use wiber_protocol::record::{Batch, Extras, Origin, Record};

use super::live::LiveReader;

/// Reads the delayed records at the log positions in `due`, and returns a copy of each without the delay. The caller
/// publishes the copy to end the delay. Blocks on disk reads.
pub(crate) fn read_release_copies(reader: &LiveReader, due: &[Origin]) -> io::Result<Vec<Record>> {
    let mut unread: BTreeSet<Origin> = due.iter().copied().collect();
    let mut found = BTreeMap::new();
    while let Some(&first) = unread.first() {
        let log_index = first.log_index;
        let chunk = reader.state.read().upkeep.chunks.chunk_covering(log_index);
        let records: Vec<_> = if let Some(place) = chunk {
            reader
                .live_records_in_chunk(place)?
                .into_iter()
                .map(|copied| (copied.origin, copied.record))
                .collect()
        } else {
            let is_due = |ordinal| unread.contains(&Origin { log_index, ordinal });
            let batch =
                Batch::decode_some(reader.entry(log_index)?.payload(), is_due).map_err(io::Error::other)?;
            unread.iter().copied().zip(batch.records).collect()
        };
        for (origin, record) in records.into_iter().filter(|(origin, _)| unread.remove(origin)) {
            let extras = Extras {
                delay: None,
                with_next: false,
                restored: None,
                releases: Some(origin),
                ..record.extras().clone()
            };
            // Copy the body, because a slice would keep the whole log entry in memory.
            let body = record.body.to_vec().into();
            found.insert(
                origin,
                Record {
                    client_id: false,
                    extras: extras.boxed(),
                    body,
                    ..record
                },
            );
        }
        // Remove `first` even if the read did not find it, or the loop would never end. This happens if the record was
        // cancelled, because the read of a chunk omits cancelled records.
        unread.remove(&first);
    }
    Ok(due.iter().filter_map(|origin| found.remove(origin)).collect())
}

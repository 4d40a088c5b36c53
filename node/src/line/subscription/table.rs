//! The first part of `SUBSCRIBE --table`: the newest record of each key, up to the topic's end at the time of the command.

use wiber_protocol::line::Reply;
use wiber_state::{Filter, Query, Selection, Start};

use super::{PAGE_BYTES, Page, SubscriptionContext, TopicCursor};
use crate::{read::fetch::FetchError, replica::Replica};

/// A subscription selects this many records at once, which take 128 KiB. In a larger table, a key that is replaced before
/// its turn arrives only after `LIVE`.
const SELECTED_RECORDS: u64 = 4_096;

/// The part of a table that is not delivered yet.
pub(in crate::line) struct TableRest {
    /// The first and the last offset of the table.
    pub first: u64,
    pub last: u64,
    filter: Filter<'static>,
    unread: Selection,
}

impl TableRest {
    /// Selects the whole table, or resumes it at the offset `from`.
    pub(in crate::line) async fn select(
        replica: &Replica,
        topic: &str,
        from: Option<u64>,
    ) -> Result<Self, FetchError> {
        let filter = Filter::Table {
            tombstones: from.is_some(),
        };
        let start = from.map_or(Start::AtLeast(1), Start::At);
        let unread = replica
            .select(&Query {
                filter,
                limit: SELECTED_RECORDS,
                ..Query::new(topic, start)
            })
            .await?;
        Ok(Self {
            first: unread.log_start_offset.max(from.unwrap_or(1)),
            last: unread.high_watermark,
            filter,
            unread,
        })
    }
}

impl SubscriptionContext {
    /// Delivers the table and the line `LIVE`, and moves the cursor past the table. Returns `None` if the subscription
    /// has ended.
    pub(super) async fn run_table(&self, cursor: &mut TopicCursor, table: TableRest) -> Option<()> {
        let TableRest {
            last,
            filter,
            mut unread,
            ..
        } = table;
        let (topic, form) = &self.key;
        cursor.move_to(&unread);
        while unread.next_offset() <= last {
            let room = self.deliveries.room().await;
            let mut read = self
                .replica
                .read_selected(topic, unread.clone(), PAGE_BYTES)
                .await;
            if read.as_ref().is_ok_and(|(records, _)| records.is_empty()) {
                let query = Query {
                    filter,
                    end: last + 1,
                    limit: SELECTED_RECORDS,
                    ..cursor.query()
                };
                // The end of the table is only valid for this topic, even if the cursor is still at offset 1.
                let query = Query {
                    created_index: unread.created_index,
                    ..query
                };
                read = self.replica.query(&query, PAGE_BYTES).await;
            }
            drop(room);
            let records;
            (records, unread) = match read {
                Ok(read) => read,
                Err(FetchError::Incomplete) => continue,
                Err(error) => {
                    self.end(error, &cursor.place()).await;
                    return None;
                }
            };
            cursor.move_to(&unread);
            let page = Page::of(&records, *form);
            drop(records);
            if let Some(page) = page {
                self.deliver(Some(page.lines), false).await?;
                self.note(page.count, page.last.index, page.last, |event| {
                    event.detail = Some(cursor.place());
                });
            }
        }
        let mut line = Vec::new();
        Reply::Live { topic }.write(&mut line);
        self.deliver(Some(line), false).await
    }
}

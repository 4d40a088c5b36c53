//! The first part of `SUBSCRIBE --table`: the newest record of each key, up to the topic's end at the time of the command.

use wiber_protocol::line::Keys;
use wiber_state::{Committed, Filter, Query, Selection, Start};

use super::TopicCursor;
use crate::{
    read::{fetch::FetchError, render::PAGE_BYTES},
    replica::Replica,
};

/// Maximum number of records that are selected at once when a table (the current value of each key) is sent to a
/// client. A selection of this size uses 128 KiB.
///
/// A larger table is sent in several parts. A key that is overwritten before its part is selected is left out of the
/// table. The client gets its new value later, after the `LIVE` line.
const SELECTED_RECORDS: u64 = 4_096;

/// The part of a table that is not delivered yet.
pub(in crate::read) struct TableRest {
    /// The first and the last offset of the table.
    pub first: u64,
    pub last: u64,
    filter: Filter<'static>,
    unread: Selection,
}

impl TableRest {
    /// Selects the whole table, or resumes it at the offset `from`.
    pub(in crate::read) async fn select(
        replica: &Replica,
        topic: &str,
        keys: Option<&Keys>,
        from: Option<u64>,
    ) -> Result<Self, FetchError> {
        let filter = Filter::Table {
            tombstones: from.is_some(),
        };
        let start = from.map_or(Start::AtLeast(1), Start::At);
        let unread = replica
            .select(&Query {
                filter,
                keys,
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

impl TopicCursor {
    /// Makes this cursor deliver `table` before any new records.
    pub(in crate::read) fn with_table(mut self, table: TableRest) -> Self {
        self.move_to(&table.unread);
        self.table = Some(table);
        self
    }

    /// Returns the next records of the table. When the whole table is delivered, returns an empty list and clears
    /// `self.table`.
    pub(super) async fn table_records(&mut self, replica: &Replica) -> Result<Vec<Committed>, FetchError> {
        while let Some(table) = self
            .table
            .as_ref()
            .filter(|table| table.unread.next_offset() <= table.last)
        {
            let (mut records, mut unread) = replica
                .read_selected(&self.topic, table.unread.clone(), PAGE_BYTES)
                .await?;
            if records.is_empty() {
                let query = Query {
                    filter: table.filter,
                    end: table.last + 1,
                    limit: SELECTED_RECORDS,
                    // Pass `created_index` even when reading from offset 1, so that the query notices a deleted and
                    // recreated topic. In a recreated topic, the offset `table.last` would be wrong.
                    created_index: table.unread.created_index,
                    ..self.query()
                };
                (records, unread) = replica.query(&query, PAGE_BYTES).await?;
            }
            self.move_to(&unread);
            self.table = self.table.take().map(|table| TableRest { unread, ..table });
            if !records.is_empty() {
                return Ok(records);
            }
        }
        self.table = None;
        Ok(Vec::new())
    }
}

//! Variants of the page and event types whose records include their keys. They exist because [`crate::RecordLine`] has
//! no field for a key.

use std::sync::Arc;

use crate::{
    Consistency, RecordDetails, Restart,
    meter::{HeldMemory, Holding, Meter},
};

/// An event of a subscription or of a group member, with all fields of a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Detailed<E> {
    /// The next record.
    Record(Box<RecordDetails>),
    /// The whole table has been delivered, and all following records are changes to it. Only a
    /// [`crate::Subscribe::table`] subscription gets this event. It comes once, and again if the table is resent after
    /// a [`crate::Restart`].
    Live,
    /// A [`crate::SubscriptionEvent`] or [`crate::MemberEvent`] other than `Record`.
    Other(E),
}

/// An event that waits for the program to read it: `(event, the restart that it reports, the memory that it holds)`.
pub(crate) type Queued<E> = (Detailed<E>, Option<Restart>, Option<HeldMemory>);

impl<E> Detailed<E> {
    pub(crate) fn into_queued(self, meter: Option<&Arc<dyn Meter>>) -> Queued<E> {
        let held = match (&self, meter) {
            (Self::Record(record), Some(meter)) => {
                Some(HeldMemory::for_record(meter, Holding::Queued, record))
            }
            _ => None,
        };
        (self, None, held)
    }
}

/// Like [`crate::ReadPage`], with all fields of the records.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DetailedPage {
    /// The records, oldest first.
    pub records: Vec<RecordDetails>,
    /// See [`crate::ReadPage::high_watermark`].
    pub high_watermark: u64,
    /// See [`crate::ReadPage::log_start_offset`].
    pub log_start_offset: u64,
    /// The consistency with which the page was read.
    pub consistency: Consistency,
    /// See [`crate::ReadPage::next_offset`].
    pub next_offset: u64,
}

impl DetailedPage {
    /// Returns the offset of the first record. For an empty page, returns the offset at which the next page starts.
    pub(crate) fn first_offset(&self) -> u64 {
        self.records
            .first()
            .map_or(self.next_offset, |record| record.offset)
    }
}

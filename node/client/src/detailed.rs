//! The events of a subscription or a member, together with the end of a table.

use std::sync::Arc;

use crate::{
    RecordDetails, Restart,
    meter::{HeldMemory, Holding, Meter},
};

/// An event of a subscription or of a group member.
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

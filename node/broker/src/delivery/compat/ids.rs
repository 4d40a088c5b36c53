//! The identifiers of a coordinator's members and their deliveries.

/// Identifies a member within one coordinator.
pub(crate) type MemberId = u64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DeliveredRecord {
    pub offset: u64,
    /// The number of the delivery attempt, from 1.
    pub delivery: u32,
}

//! Reserves part of the cluster's topic limit and disk space for the backend. Users' writes are refused first, so the
//! backend can still write.

use std::time::Duration;

use tokio::time::Instant;
use wiber_protocol::status::{DiskStatus, LimitUse, NodeStatus};

use crate::app_port::refusal::Refusal;

/// Users must leave `1 / RESERVE_DIVISOR` of the topic limit and of each disk free for the application's backend.
const RESERVE_DIVISOR: u64 = 5;
/// Maximum disk space that is reserved for the backend, however large the disk is.
const MAX_RESERVE_BYTES: u64 = 2 << 30;
/// Below this free space, the gateway refuses all messages and reports an outage. Without this limit, a few free bytes
/// would hide the outage.
const MIN_ROOM_BYTES: u64 = 64 << 10;
/// A node's status shows a change within this time.
const STATUS_DELAY: Duration = Duration::from_secs(3);

/// The capacity that users may still use, according to the nodes' statuses.
#[derive(Clone, Copy)]
pub(super) struct FreeCapacity {
    pub topics: u64,
    pub bytes: u64,
}

impl FreeCapacity {
    pub(super) fn from_status(status: &NodeStatus) -> Self {
        let dead_bytes = status.cleaning.map_or(0, |cleaning| cleaning.dead_bytes);
        let mut room = Self::new(
            status.limits.map(|limits| limits.topics),
            status.storage.disk.as_ref(),
            dead_bytes,
        );
        if status.storage.is_full || room.bytes < MIN_ROOM_BYTES {
            room.bytes = 0;
        }
        room
    }

    fn new(topics: Option<LimitUse>, disk: Option<&DiskStatus>, dead_bytes: u64) -> Self {
        Self {
            topics: topics.map_or(u64::MAX, |LimitUse { used, max }| {
                (max - max.div_ceil(RESERVE_DIVISOR)).saturating_sub(used)
            }),
            bytes: disk.map_or(u64::MAX, |disk| {
                (disk.free_bytes + dead_bytes)
                    .saturating_sub((disk.size_bytes / RESERVE_DIVISOR).min(MAX_RESERVE_BYTES))
            }),
        }
    }

    /// Returns the capacity that a majority of all `voters` has. If fewer have reported theirs, returns the smallest.
    pub(super) fn of_majority(mut reported: Vec<Self>, voters: usize) -> Option<Self> {
        reported.sort_unstable_by_key(|room| std::cmp::Reverse(room.bytes));
        reported
            .into_iter()
            .take(voters / 2 + 1)
            .reduce(|one, other| Self {
                topics: one.topics.min(other.topics),
                bytes: one.bytes.min(other.bytes),
            })
    }
}

/// This gateway's estimate of the remaining capacity, and the time until which it is valid. It includes the gateway's
/// recent writes, which the nodes report only after a delay.
#[derive(Default)]
struct Estimate(Option<(u64, Instant)>);

impl Estimate {
    fn try_consume(&mut self, reported: u64, amount: u64, now: Instant) -> Option<()> {
        let (left, until) = self
            .0
            .filter(|(_, until)| now < *until)
            .unwrap_or((reported, now + STATUS_DELAY));
        self.0 = Some((left.min(reported).checked_sub(amount)?, until));
        Some(())
    }
}

#[derive(Default)]
pub(super) struct Headroom {
    topics: Estimate,
    bytes: Estimate,
}

impl Headroom {
    /// Deducts a message from the users' remaining disk space, and a new topic from their remaining topics. Refuses the
    /// message if either is used up.
    pub(super) fn admit_message(
        &mut self,
        room: FreeCapacity,
        bytes: u64,
        is_new_topic: bool,
        now: Instant,
    ) -> Result<(), Refusal> {
        if is_new_topic {
            self.topics
                .try_consume(room.topics, 1, now)
                .ok_or(Refusal::TOO_MANY_TOPICS)?;
            // The nodes' status shows the new topic only after a delay, so trust the local count of free topics until
            // then. Otherwise a burst of new topics could use up the share that is reserved for the backend.
            self.topics.0 = self.topics.0.map(|(left, _)| (left, now + STATUS_DELAY));
        }
        self.bytes
            .try_consume(room.bytes, bytes, now)
            .ok_or(Refusal::DISK_FULL)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_majority_of_all_voters_decides_even_if_some_are_down() {
        let check = |free: &[u64], voters| {
            let reported = free.iter().map(|&bytes| FreeCapacity { topics: 1, bytes });
            FreeCapacity::of_majority(reported.collect(), voters).map(|room| room.bytes)
        };
        assert_eq!(check(&[0, 9, 5], 3), Some(5));
        assert_eq!(check(&[0, 9, 5], 5), Some(0));
        assert_eq!(check(&[0, 9], 3), Some(0));
        assert_eq!(check(&[9], 3), Some(9));
        assert_eq!(check(&[], 3), None);
    }

    #[test]
    fn users_leave_a_fifth_even_if_they_are_faster_than_the_status() {
        let disk = DiskStatus {
            size_bytes: 1_000,
            free_bytes: 250,
            full_in_s: None,
        };
        let room = FreeCapacity::new(Some(LimitUse { used: 6, max: 10 }), Some(&disk), 50);
        let (mut headroom, now) = (Headroom::default(), Instant::now());
        let results = [(1, true), (1, true), (1, true), (98, false), (1, false)]
            .map(|(bytes, is_new)| headroom.admit_message(room, bytes, is_new, now).err());
        assert_eq!(
            results,
            [
                None,
                None,
                Some(Refusal::TOO_MANY_TOPICS),
                None,
                Some(Refusal::DISK_FULL)
            ]
        );
        assert_eq!(
            headroom.admit_message(room, 100, true, now + STATUS_DELAY),
            Ok(())
        );
    }
}

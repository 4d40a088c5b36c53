//! Caches the next few records of a lane, because each lookup in the topic's index costs several CPU cache misses.

use std::{ops::Range, sync::Arc};

use wiber_protocol::lanes::NO_KEY_LANE;

use crate::Topic;

/// A cache of a lane's next offsets. It affects no result, so it is not saved, and any two caches compare as equal.
#[derive(Clone, Debug, Default)]
pub(super) struct ReadAhead {
    /// The start of the cached range. `offsets` lists every record of the lane from this offset up to the last cached
    /// offset.
    from: u64,
    /// The cached offsets in rising order, padded with zeros.
    offsets: [u64; 7],
}

impl PartialEq for ReadAhead {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for ReadAhead {}

impl ReadAhead {
    /// A cached version of [`Topic::next_in_lane`]. Every call must pass the same `lane`.
    pub(super) fn next_offset(
        &mut self,
        topic: &Topic,
        parts: u64,
        lane: &Arc<str>,
        offsets: Range<u64>,
    ) -> Option<u64> {
        let table = topic.table();
        let is_next =
            |offset: &u64| *offset >= offsets.start.max(1) && table.is_some_and(|table| table.has(*offset));
        if self.from <= offsets.start
            && let Some(known) = self.offsets.into_iter().find(is_next)
        {
            let known = Some(known).filter(|known| *known < offsets.end);
            if crate::mutant::SELF_CHECKS_ENABLED {
                assert_eq!(known, topic.next_in_lane(parts, lane, offsets));
            }
            return known;
        }
        if parts == 0 || &**lane == NO_KEY_LANE {
            return topic.next_in_lane(parts, lane, offsets);
        }
        let mut rows = table?.lane_offsets(parts, lane)?.within(offsets.clone()).fuse();
        (self.from, self.offsets) = (offsets.start, std::array::from_fn(|_| rows.next().unwrap_or(0)));
        Some(self.offsets[0]).filter(|first| *first > 0)
    }
}

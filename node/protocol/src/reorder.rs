//! A buffer that sorts records by publish time.
//!
//! The buffer holds each record for up to `hold_us`, so that records that were published earlier can still arrive. A
//! record is released sooner once a record arrives that was published at least `hold_us` later.
//!
//! A record that arrives too late to be sorted is released at once and marked as late. No record is dropped.
//!
//! The caller passes the current time, which must never decrease.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Arc,
};

/// When and where a record was published. The buffer sorts records by these fields, in this order.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Origin {
    /// The publish time in cluster time, in microseconds since the Unix epoch.
    pub corrected_us: i64,
    pub lamport: u64,
    /// The name of the node that received the record from its publisher.
    pub node: Arc<str>,
}

/// The limits of a reorder buffer. When the buffer exceeds `records` or `bytes`, it releases its earliest records
/// without waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReorderLimits {
    /// Maximum time for which a record is held, in microseconds.
    pub hold_us: u64,
    pub records: usize,
    pub bytes: usize,
}

/// An item that the buffer released.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Released<T> {
    pub item: T,
    /// True if the item is out of order: the buffer had already released an item with a later publish time.
    pub late: bool,
}

/// A buffer that holds items and releases them in the order of their [`Origin`].
#[derive(Debug)]
pub struct Reorder<T> {
    limits: ReorderLimits,
    /// Items that arrived late. They are released before the held items.
    late: VecDeque<T>,
    held: BTreeMap<Position, HeldItem<T>>,
    /// The held items in order of arrival. The key is the arrival time in microseconds and a sequence number.
    arrivals: BTreeMap<(u64, u64), Origin>,
    bytes: usize,
    arrived: u64,
    newest_us: i64,
    /// The `Origin` (publish time and place) of the last item that was released in order. Items that sort before it are
    /// late.
    released: Option<Origin>,
    /// All held items up to this position are due.
    due: Option<Position>,
}

/// The sort key of a held item. Items with the same origin keep their order of arrival.
type Position = (Origin, u64);

#[derive(Debug)]
struct HeldItem<T> {
    item: T,
    arrived_us: u64,
    bytes: usize,
}

impl<T> Reorder<T> {
    pub fn new(limits: ReorderLimits) -> Self {
        Self {
            limits,
            late: VecDeque::new(),
            held: BTreeMap::new(),
            arrivals: BTreeMap::new(),
            bytes: 0,
            arrived: 0,
            newest_us: i64::MIN,
            released: None,
            due: None,
        }
    }

    /// Returns whether an item with a later origin was already released.
    pub fn is_late(&self, origin: &Origin) -> bool {
        self.released.as_ref().is_some_and(|released| origin < released)
    }

    /// Adds an item that arrives at `now_us`. `bytes` is the item's size, which counts towards the buffer's limit.
    pub fn push(&mut self, now_us: u64, origin: Origin, bytes: usize, item: T) {
        self.newest_us = self.newest_us.max(origin.corrected_us);
        if self.is_late(&origin) {
            self.late.push_back(item);
            return;
        }
        self.arrived += 1;
        self.bytes += bytes;
        self.arrivals.insert((now_us, self.arrived), origin.clone());
        let held = HeldItem {
            item,
            arrived_us: now_us,
            bytes,
        };
        self.held.insert((origin, self.arrived), held);
    }

    /// Releases the next item that is due at `now_us`. The caller repeats this until it returns `None`.
    pub fn pop(&mut self, now_us: u64) -> Option<Released<T>> {
        if let Some(item) = self.late.pop_front() {
            return Some(Released { item, late: true });
        }
        while let Some(((arrived_us, number), origin)) = self.arrivals.first_key_value() {
            if now_us < arrived_us.saturating_add(self.limits.hold_us) {
                break;
            }
            let position = (origin.clone(), *number);
            self.due = self.due.take().max(Some(position));
            self.arrivals.pop_first();
        }
        let (position, _) = self.held.first_key_value()?;
        let is_due = Some(position) <= self.due.as_ref()
            || self.is_beyond_hold_window(position.0.corrected_us)
            || self.held.len() > self.limits.records
            || self.bytes > self.limits.bytes;
        if is_due { self.pop_first() } else { None }
    }

    /// Releases the next item even if it is not due. Call it repeatedly to drain the buffer at the end of a stream.
    pub fn pop_any(&mut self) -> Option<Released<T>> {
        match self.late.pop_front() {
            Some(item) => Some(Released { item, late: true }),
            None => self.pop_first(),
        }
    }

    /// Returns when [`Self::pop`] must next be called, unless an item arrives before then. Returns `None` if no item is
    /// held.
    pub fn next_due_us(&self) -> Option<u64> {
        let (arrived_us, _) = self.arrivals.first_key_value()?.0;
        Some(arrived_us.saturating_add(self.limits.hold_us))
    }

    /// Returns the number of held items, late ones included.
    pub fn len(&self) -> usize {
        self.held.len() + self.late.len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the total size of the held items in bytes, late ones excluded.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn is_beyond_hold_window(&self, corrected_us: i64) -> bool {
        let hold_us = i64::try_from(self.limits.hold_us).unwrap_or(i64::MAX);
        corrected_us.saturating_add(hold_us) <= self.newest_us
    }

    fn pop_first(&mut self) -> Option<Released<T>> {
        let ((origin, number), held) = self.held.pop_first()?;
        self.arrivals.remove(&(held.arrived_us, number));
        self.bytes -= held.bytes;
        self.released = Some(origin);
        Some(Released {
            item: held.item,
            late: false,
        })
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const HOLD_US: u64 = 50;

    fn origin(corrected_us: i64, lamport: u64) -> Origin {
        Origin {
            corrected_us,
            lamport,
            node: "n1".into(),
        }
    }

    fn buffer_with_limits<T>(records: usize, bytes: usize) -> Reorder<T> {
        Reorder::new(ReorderLimits {
            hold_us: HOLD_US,
            records,
            bytes,
        })
    }

    fn pop_all<T>(buffer: &mut Reorder<T>, now_us: u64) -> Vec<Released<T>> {
        std::iter::from_fn(|| buffer.pop(now_us)).collect()
    }

    #[test]
    fn items_within_the_holding_time_are_reordered() {
        let mut buffer = buffer_with_limits(100, 100);
        buffer.push(0, origin(1_030, 3), 1, "c");
        buffer.push(10, origin(1_010, 1), 1, "a");
        buffer.push(20, origin(1_020, 2), 1, "b");
        assert_eq!(pop_all(&mut buffer, 49), []);
        assert_eq!(buffer.next_due_us(), Some(50));
        // Item "c" is due. The other items were published earlier, so they are released before it.
        let items: Vec<_> = pop_all(&mut buffer, 50)
            .into_iter()
            .map(|released| (released.item, released.late))
            .collect();
        assert_eq!(items, [("a", false), ("b", false), ("c", false)]);
        assert_eq!((buffer.len(), buffer.next_due_us()), (0, None));
        // This item is late: an item that was published later was already released.
        buffer.push(60, origin(1_025, 4), 1, "late");
        let late = Released {
            item: "late",
            late: true,
        };
        assert_eq!(pop_all(&mut buffer, 60), [late]);
    }

    #[test]
    fn a_much_later_origin_releases_earlier_items() {
        let mut buffer = buffer_with_limits(100, 100);
        buffer.push(0, origin(1_000, 1), 1, 1);
        buffer.push(0, origin(1_049, 2), 1, 2);
        assert_eq!(pop_all(&mut buffer, 1), []);
        buffer.push(1, origin(1_050, 3), 1, 3);
        assert_eq!(pop_all(&mut buffer, 1).len(), 1);
    }

    proptest! {
        #[test]
        fn no_item_is_lost_and_items_that_are_not_late_are_in_order_and_on_time(
            arrivals in proptest::collection::vec((0_u64..30, 0_i64..200, 0_usize..10), 0..120),
            (records, bytes) in (1_usize..20, 1_usize..60),
        ) {
            let mut buffer = buffer_with_limits(records, bytes);
            let (mut now_us, mut given) = (0, Vec::new());
            let mut arrived = Vec::new();
            for (lamport, (pause_us, corrected_us, size)) in (1_u64..).zip(arrivals) {
                // Like a real caller, the test calls `pop` whenever an item is due.
                let then_us = now_us + pause_us;
                while let Some(due_us) = buffer.next_due_us().filter(|due_us| *due_us <= then_us) {
                    now_us = now_us.max(due_us);
                    for released in pop_all(&mut buffer, now_us) {
                        given.push((now_us, released));
                    }
                }
                now_us = then_us;
                let origin = origin(corrected_us, lamport);
                let was_late = buffer.is_late(&origin);
                arrived.push((now_us, origin.clone(), was_late));
                buffer.push(now_us, origin.clone(), size, (lamport, origin, size));
                for released in pop_all(&mut buffer, now_us) {
                    given.push((now_us, released));
                }
                prop_assert!(buffer.len() <= records);
                prop_assert!(buffer.bytes <= bytes);
                prop_assert_eq!(buffer.held.len(), buffer.arrivals.len() );
            }
            while let Some(due_us) = buffer.next_due_us() {
                now_us = now_us.max(due_us);
                for released in pop_all(&mut buffer, now_us) {
                    given.push((now_us, released));
                }
            }
            prop_assert!(buffer.is_empty());
            let mut all: Vec<u64> = given.iter().map(|(_, released)| released.item.0).collect();
            all.sort_unstable();
            prop_assert_eq!(all, (1..=arrived.len() as u64).collect::<Vec<_>>());
            let mut last = None;
            for (given_us, released) in &given {
                let (lamport, origin, _) = &released.item;
                let (arrived_us, _, was_late) = &arrived[usize::try_from(*lamport).unwrap_or(0) - 1];
                prop_assert!(given_us - arrived_us <= HOLD_US);
                prop_assert_eq!(released.late, *was_late);
                if released.late {
                    prop_assert_eq!(given_us, arrived_us);
                    prop_assert!(last.as_ref().is_some_and(|last| origin < last));
                } else {
                    prop_assert!(last.as_ref().is_none_or(|last| origin > last));
                    last = Some(origin.clone());
                }
            }
        }
    }
}

//! The replicated state of consumer groups before log format 3. These rules are frozen. The current rules are in
//! `consumers.rs`.
//!
//! The state stores which records are *done*, and how often each other record was delivered. A record is done when the
//! group has acknowledged or skipped it, or when it was moved to the dead-letter topic.
//!
//! The state does not store which member received a record, or the deadline for the acknowledgement. Only the leader
//! tracks those, so a new leader starts without them.
//!
//! A group skips the records that retention deletes. All nodes must skip them at the same log entry, so the leader
//! appends a [`GroupAction::Skip`] to the log.

mod form;
mod offsets;
#[cfg(test)]
mod tests;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    sync::Arc,
};

use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    rpc::PublishOutcome,
};

pub use self::offsets::Offsets;

/// Maximum number of consumer groups of a cluster. It must be the same on every node, so that all nodes refuse the same
/// groups.
pub const MAX_GROUPS: usize = 1_000;
/// The size of a group's delivery window, in records. The window starts at the group's oldest record that is not done,
/// and no record beyond the window is delivered. This limits the size of the group's state. The value must be the same
/// on every node.
pub const GROUP_WINDOW: u64 = 1_024;

/// The progress of a consumer group in its topic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupState {
    pub settings: GroupSettings,
    /// The lowest offset that is not done.
    next_offset: u64,
    /// The offsets above `next_offset` that are done.
    done: BTreeSet<u64>,
    /// The number of delivery attempts of each delivered record that is not done.
    deliveries: BTreeMap<u64, u32>,
    /// The number of redeliveries. A record that was delivered three times counts as two.
    redelivered: u64,
    /// The number of records that were moved to the dead-letter topic.
    dead_letters: u64,
}

impl GroupState {
    fn new(next_offset: u64, settings: GroupSettings) -> Self {
        Self {
            settings,
            next_offset,
            done: BTreeSet::new(),
            deliveries: BTreeMap::new(),
            redelivered: 0,
            dead_letters: 0,
        }
    }

    /// Returns the lowest offset that is not done.
    pub fn next_offset(&self) -> u64 {
        self.next_offset
    }

    pub fn is_done(&self, offset: u64) -> bool {
        offset < self.next_offset || self.done.contains(&offset)
    }

    /// Returns the number of delivery attempts of a record, or 0 if the record is done.
    pub fn deliveries(&self, offset: u64) -> u32 {
        self.deliveries.get(&offset).copied().unwrap_or(0)
    }

    /// Returns the number of records that have an entry in `deliveries` or `done`. The group's memory use grows with
    /// this number.
    pub fn outstanding(&self) -> u64 {
        (self.deliveries.len() + self.done.len()) as u64
    }

    /// Returns the offsets of the records that were delivered and are not done.
    pub fn delivered(&self) -> impl Iterator<Item = u64> {
        self.deliveries.keys().copied()
    }

    /// Returns how many of the topic's stored records are not done.
    pub fn lag(&self, topic: Offsets<'_>) -> u64 {
        let done = self
            .done
            .range(topic.log_start_offset..)
            .filter(|offset| !topic.is_gap(**offset));
        topic
            .count_from(self.next_offset)
            .saturating_sub(done.count() as u64)
    }

    pub fn redelivered(&self) -> u64 {
        self.redelivered
    }

    pub fn dead_letters(&self) -> u64 {
        self.dead_letters
    }

    /// Returns the highest offset that was delivered or is done.
    pub fn highest_reached_offset(&self) -> u64 {
        let delivered = self.deliveries.last_key_value().map(|(offset, _)| *offset);
        let done = self.done.last().copied();
        delivered.max(done).unwrap_or(self.next_offset.saturating_sub(1))
    }

    /// Counts a delivery attempt for each record in `offsets` that is not done. Fails without any effect if an offset
    /// is beyond [`Offsets::window_end`].
    fn deliver(&mut self, offsets: &[RangeInclusive<u64>], topic: Offsets<'_>) -> PublishOutcome {
        let end = topic.window_end(self.next_offset);
        if offsets.iter().any(|range| *range.end() > end) {
            return PublishOutcome::OutOfGroupRange;
        }
        for range in offsets {
            for offset in self.without_gaps(range, topic) {
                if !self.done.contains(&offset) {
                    let count = self.deliveries.entry(offset).or_default();
                    self.redelivered += u64::from(*count > 0);
                    *count = count.saturating_add(1);
                }
            }
        }
        if self.done.len() as u64 > 2 * GROUP_WINDOW {
            // Limit the size of `done` by dropping the offsets of deleted records, except the highest offset.
            //
            // They pile up while one old unacknowledged record keeps `next_offset` from advancing, and later records
            // are acknowledged and then replaced by key.
            let highest = self.highest_reached_offset();
            self.done
                .retain(|offset| *offset == highest || !topic.is_gap(*offset));
        }
        self.advance(topic);
        PublishOutcome::GroupChanged
    }

    /// Returns the offsets in `range` that count towards `GROUP_WINDOW`. Omits the offsets below `next_offset`, and the
    /// offsets in gaps left by deleted records.
    fn without_gaps<'a>(
        &self,
        range: &RangeInclusive<u64>,
        topic: Offsets<'a>,
    ) -> impl Iterator<Item = u64> + use<'a> {
        let (first, last) = (self.next_offset.max(*range.start()), *range.end());
        let below_start = first..topic.log_start_offset.min(self.next_offset + GROUP_WINDOW);
        below_start
            .chain(topic.stored_from(first))
            .take_while(move |offset| *offset <= last)
    }

    /// Marks the acknowledged records in `offsets` as done. Fails without any effect if an offset is above
    /// [`Self::highest_reached_offset`].
    fn ack(&mut self, offsets: &[RangeInclusive<u64>], topic: Offsets<'_>) -> PublishOutcome {
        let highest = self.highest_reached_offset();
        if offsets.iter().any(|range| *range.end() > highest) {
            return PublishOutcome::OutOfGroupRange;
        }
        for range in offsets.iter().filter(|range| !range.is_empty()) {
            if range.contains(&self.next_offset) {
                self.skip(range.end() + 1);
                continue;
            }
            self.done.extend(self.without_gaps(range, topic));
            while let Some((offset, _)) = self.deliveries.range(range.clone()).next() {
                self.mark_done(*offset);
            }
        }
        self.advance(topic);
        PublishOutcome::GroupChanged
    }

    /// Marks one offset as done. The caller must call [`Self::advance`] afterwards.
    fn mark_done(&mut self, offset: u64) {
        self.deliveries.remove(&offset);
        self.done.insert(offset);
    }

    /// Marks all offsets below `next_offset` as done. The caller must call [`Self::advance`] afterwards.
    fn skip(&mut self, next_offset: u64) {
        self.next_offset = self.next_offset.max(next_offset);
        while self.done.first().is_some_and(|first| *first < next_offset) {
            self.done.pop_first();
        }
        while let Some(first) = self
            .deliveries
            .first_entry()
            .filter(|first| *first.key() < next_offset)
        {
            first.remove();
        }
    }

    /// Moves `next_offset` past finished records and missing offsets. It never passes a record that a member may still
    /// be processing, even if that record was deleted.
    fn advance(&mut self, topic: Offsets<'_>) {
        let delivered = self.delivered().next().unwrap_or(u64::MAX);
        loop {
            self.skip(topic.skip_gap(self.next_offset).min(delivered));
            if !self.done.remove(&self.next_offset) {
                return;
            }
            self.next_offset += 1;
        }
    }

    /// Moves the group to `next_offset`, and forgets all its acknowledgements and delivery attempts.
    fn seek(&mut self, next_offset: u64) {
        self.next_offset = next_offset;
        self.done.clear();
        self.deliveries.clear();
    }

    /// Returns the reason why a record cannot be moved to the dead-letter topic, or `None` if it can.
    fn dead_letter_refusal(&self, offset: u64) -> Option<PublishOutcome> {
        if self.is_done(offset) {
            Some(PublishOutcome::GroupChanged)
        } else if self.deliveries(offset) < self.settings.max_deliveries {
            Some(PublishOutcome::OutOfGroupRange)
        } else {
            None
        }
    }
}

/// All consumer groups, by topic and name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Groups {
    /// Maps a topic and then a group name to the group. Topics without a group are not in the map. The maps are
    /// ordered, so that the encoding is the same on every node. Each group is shared with checkpoints and copied on
    /// write.
    by_topic: BTreeMap<Arc<str>, BTreeMap<Arc<str>, Arc<GroupState>>>,
    count: usize,
}

impl Groups {
    pub fn get(&self, topic: &str, group: &str) -> Option<&GroupState> {
        self.by_topic.get(topic)?.get(group).map(Arc::as_ref)
    }

    pub fn len(&self) -> usize {
        self.count
    }

    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the topic, the name and the state of each group, sorted by topic and name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str, &GroupState)> {
        self.by_topic.iter().flat_map(|(topic, groups)| {
            let groups = groups.iter();
            groups.map(move |(group, state)| (&**topic, &**group, &**state))
        })
    }

    /// Returns the approximate memory use in bytes.
    pub fn size_bytes(&self) -> usize {
        const BYTES_PER_OFFSET: usize = 16;
        self.iter()
            .map(|(topic, group, state)| {
                let offsets = state.done.len() + state.deliveries.len();
                topic.len() + group.len() + size_of::<GroupState>() + offsets * BYTES_PER_OFFSET
            })
            .sum()
    }

    /// Applies `op` to a consumer group of `topic`, and returns the outcome. `stored` says which offsets of `topic`
    /// have records. Does not handle dead letters; [`Self::mark_dead_lettered`] applies those.
    pub(super) fn change(&mut self, topic: &str, op: &GroupOp, stored: Offsets<'_>) -> PublishOutcome {
        let end = stored.high_watermark + 1;
        if let GroupAction::Create {
            next_offset,
            settings,
        } = op.action
        {
            return self.create(topic, &op.group, next_offset.clamp(1, end), settings);
        }
        if op.action == GroupAction::Delete {
            return self.delete(topic, &op.group);
        }
        let Some(group) = self.get_mut(topic, &op.group) else {
            return PublishOutcome::NoSuchGroup;
        };
        match &op.action {
            GroupAction::Deliver { offsets } => return group.deliver(offsets, stored),
            GroupAction::Ack { offsets } => return group.ack(offsets, stored),
            GroupAction::Configure { settings } => group.settings = *settings,
            GroupAction::Seek { next_offset } => group.seek((*next_offset).clamp(1, end)),
            GroupAction::Skip { next_offset } => {
                group.skip((*next_offset).min(end));
                group.advance(stored);
            }
            // `Create` and `Delete` are handled above, and dead letters in `mark_dead_lettered`.
            GroupAction::Create { .. } | GroupAction::Delete | GroupAction::DeadLetter { .. } => {}
        }
        PublishOutcome::GroupChanged
    }

    /// Returns why the record at `offset` of `topic` cannot be moved to the dead-letter topic, or `None` if it can.
    pub(super) fn dead_letter_refusal(
        &self,
        topic: &str,
        group: &str,
        offset: u64,
    ) -> Option<PublishOutcome> {
        match self.get(topic, group) {
            Some(group) => group.dead_letter_refusal(offset),
            None => Some(PublishOutcome::NoSuchGroup),
        }
    }

    /// Marks the record at `offset` of `topic` as done, because it was moved to the dead-letter topic.
    pub(super) fn mark_dead_lettered(&mut self, topic: &str, group: &str, offset: u64, stored: Offsets<'_>) {
        if let Some(group) = self.get_mut(topic, group) {
            group.dead_letters += 1;
            group.mark_done(offset);
            group.advance(stored);
        }
    }

    /// Deletes all groups of a topic.
    pub(super) fn delete_topic(&mut self, topic: &str) {
        self.count -= self.by_topic.remove(topic).map_or(0, |groups| groups.len());
    }

    /// Resets the groups of a deleted topic to offset 1, because the topic's offsets begin at 1 again.
    pub(super) fn restart_topic(&mut self, topic: &str) {
        for group in self
            .by_topic
            .get_mut(topic)
            .into_iter()
            .flat_map(BTreeMap::values_mut)
        {
            Arc::make_mut(group).seek(1);
        }
    }

    fn get_mut(&mut self, topic: &str, group: &str) -> Option<&mut GroupState> {
        self.by_topic.get_mut(topic)?.get_mut(group).map(Arc::make_mut)
    }

    fn create(
        &mut self,
        topic: &str,
        group: &str,
        next_offset: u64,
        settings: GroupSettings,
    ) -> PublishOutcome {
        if self.get(topic, group).is_none() {
            if self.count >= MAX_GROUPS {
                return PublishOutcome::TooManyGroups;
            }
            self.insert(topic.into(), group.into(), GroupState::new(next_offset, settings));
        }
        PublishOutcome::GroupChanged
    }

    fn insert(&mut self, topic: Arc<str>, group: Arc<str>, state: GroupState) {
        let groups = self.by_topic.entry(topic).or_default();
        self.count += usize::from(groups.insert(group, Arc::new(state)).is_none());
    }

    fn delete(&mut self, topic: &str, group: &str) -> PublishOutcome {
        let Some(groups) = self.by_topic.get_mut(topic) else {
            return PublishOutcome::NoSuchGroup;
        };
        if groups.remove(group).is_none() {
            return PublishOutcome::NoSuchGroup;
        }
        self.count -= 1;
        if groups.is_empty() {
            self.by_topic.remove(topic);
        }
        PublishOutcome::GroupChanged
    }
}

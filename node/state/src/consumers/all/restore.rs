//! Copies a group from a backup into a running cluster.
//!
//! A restored topic keeps its offsets, so the group's state stays valid, including its jobs, locks and counts. Only its
//! times must be converted to the new cluster's clock.

use bytes::Bytes;
use wiber_protocol::{
    codec::Reader, record::Origin, restore::RESTORE_FORMAT, work::GroupChanges, work_op::Parting,
};

use super::Consumers;
use crate::{
    Topics,
    consumers::{
        compat::FormatRules,
        consumer::{Consumer, DeliveryTiming},
        context::Env,
        key::Key,
        parts::{backlog::RestoredJobs, observers::Observers},
        rules::setup::group_id,
        transition::Transition,
    },
    now::Format,
    shift::TimeShift,
};

impl Consumers {
    /// Applies `shift` to the end times of all backoffs, deferrals and sleeps, in every consumer.
    pub(crate) fn shift_delays(&mut self, shift: TimeShift, env: Env<'_>) {
        for key in self.all.keys().cloned().collect::<Vec<_>>() {
            self.edit_and_dispatch(&key, env, |consumer, _| consumer.shift_delays(shift));
        }
    }

    /// Pauses a group and removes its workers. The interrupted attempts do not count against their jobs.
    pub(crate) fn pause_and_remove_workers(&mut self, key: &Key, env: Env<'_>) {
        let mut changes = GroupChanges::default();
        changes.paused = Some(true);
        self.define_group(Origin::default(), key.clone(), None, &changes, env);
        self.edit_and_dispatch(key, env, |group, context| {
            for number in group.holders.iter().map(|(number, _)| number).collect::<Vec<_>>() {
                group.remove_holder(number, Parting::Left { sent: 0 }, context);
            }
            let orphans = group.pending().iter().filter(|(_, job)| job.is_at_worker());
            for offset in orphans.map(|(offset, _)| *offset).collect::<Vec<_>>() {
                group.apply_transition(offset, Transition::Unsent, context);
            }
        });
    }

    /// Adds a restored group. The group gets a new id, so receipts from before the restore are no longer valid.
    pub(crate) fn add_restored_group(
        &mut self,
        (origin, format): (Origin, Format),
        key: Key,
        mut group: Consumer,
        has_letters: bool,
        topics: &mut Topics,
    ) {
        (group.id, group.revision) = (group_id(origin), origin.log_index);
        if group.format_rules < FormatRules::for_format(format) {
            group.switch_format(FormatRules::for_format(format));
        }
        let dead = topics.get(&key.dead_topic()).filter(|_| has_letters);
        group
            .marks
            .rebind_to_topic(dead.map_or(u64::MAX, |dead| dead.created_index));
        if let Some((parts, end)) = group.lane_index() {
            topics.index_lanes(&key.topic, parts, end);
        }
        self.remove(&key);
        self.insert(key, group);
    }
}

impl Consumer {
    /// Returns the arguments `(parts, end)` for [`Topics::index_lanes`], or `None` if the group has no lanes
    /// (sub-queues chosen by a job's key).
    ///
    /// The first `parts` parts of a key name its lane. The topic's lane index covers the offsets below `end`.
    pub(crate) fn lane_index(&self) -> Option<(u64, u64)> {
        self.backlog.lane_index()
    }

    /// Returns whether the group's dead-letter offsets refer to the current dead-letter topic, and not to a deleted
    /// one.
    pub(crate) fn has_current_dead_topic(&self, key: &Key, topics: &Topics) -> bool {
        topics
            .existing(&key.dead_topic())
            .is_some_and(|dead| self.marks.belong_to(dead))
    }

    /// Encodes this group for a restore, with its delays converted by `shift`. [`Consumers::pause_and_remove_workers`] must have
    /// paused the group first.
    pub(crate) fn encode_for_restore(&self, shift: TimeShift) -> (Bytes, RestoredJobs) {
        let mut group = self.clone();
        group.shift_delays(shift);
        group.backlog.reset_rate_windows();
        group.backlog.flush_lanes();
        group.pace = DeliveryTiming {
            deferred_until_ms: group.pace.deferred_until_ms,
            ..DeliveryTiming::default()
        };
        group.observers = Observers {
            dismissal: group.observers.dismissal,
            ..Observers::default()
        };
        group.active_ms = 0;
        // Encode the group in log format 5, because the receiving cluster might not have switched to a newer format
        // yet.
        group.switch_format(FormatRules::Format5);
        group.encode_without_jobs(RESTORE_FORMAT)
    }

    /// Decodes the output of [`Self::encode_for_restore`]. Returns `None` unless the group is consistent, is paused and
    /// has no workers.
    pub(crate) fn decode_restored(bytes: Bytes, arrived: &RestoredJobs) -> Option<Self> {
        Self::decode_with_jobs(&mut Reader::new(bytes), arrived).filter(|group| {
            group.format_rules == FormatRules::Format5
                && group.is_paused_without_holders()
                && group.holders.is_consistent()
        })
    }

    pub(crate) fn is_paused_without_holders(&self) -> bool {
        self.definition.settings.paused && self.holders.iter().len() == 0
    }
}

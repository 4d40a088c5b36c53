//! Creates and configures a consumer, and moves its position in the topic.

use std::sync::Arc;

use wiber_protocol::{
    group_op::GroupSettings,
    pattern::Pattern,
    record::Origin,
    stream_op::{AckPolicy, ConsumerDefinition, ConsumerStart, WorkRules},
    work::GroupChanges,
};

use crate::{
    GroupState, Offsets, RowTable, Topics,
    consumers::{
        compat::FormatRules,
        consumer::Consumer,
        context::Context,
        job::{PendingJob, PendingPlace},
        key::{Key, Kind},
        parts::marks::DeadLetterMarks,
        transition::Transition,
    },
};

/// Maximum number of pending records of a group.
const MAX_GROUP_PENDING: u64 = 65_536;

/// Returns the maximum number of pending jobs that one change of the settings is allowed to affect. The limit keeps the
/// log entry with that change quick to apply.
fn max_jobs_per_reconfigure() -> usize {
    if cfg!(test) { 64 } else { 65_536 }
}

/// Derives the id of a new group from `origin`, the log position of the record that creates the group.
pub(crate) fn group_id(origin: Origin) -> u64 {
    origin.log_index << 20 | u64::from(origin.ordinal)
}

pub(crate) fn settings_as_changes(settings: GroupSettings) -> GroupChanges {
    let mut changes = GroupChanges::default();
    changes.ack_timeout_ms = Some(settings.ack_timeout_ms);
    changes.max_deliveries = Some(settings.max_deliveries.into());
    changes
}

/// Returns a group's definition with `changes` applied. `old` is the current definition, or `None` for a new group.
pub(crate) fn definition_with_changes(
    old: Option<&ConsumerDefinition>,
    changes: &GroupChanges,
) -> ConsumerDefinition {
    let mut new = old.cloned().unwrap_or_else(|| ConsumerDefinition {
        ack_policy: AckPolicy::Explicit,
        max_pending: MAX_GROUP_PENDING,
        rules: WorkRules {
            has_dead_letters: true,
            ..WorkRules::default()
        },
        ..ConsumerDefinition::default()
    });
    new.settings = new.settings.with(&changes.values());
    new.filters = new
        .settings
        .keys
        .iter()
        .filter_map(|keys| Pattern::new(keys).ok())
        .collect();
    new
}

impl Consumer {
    /// Creates a group that starts at `offset`. Call [`Self::init_from_topics`] afterwards to set up its count of ended
    /// jobs.
    pub(crate) fn new_group(
        origin: Origin,
        format_rules: FormatRules,
        definition: ConsumerDefinition,
        offset: u64,
    ) -> Self {
        let start = ConsumerStart {
            offset,
            newest_below: 0,
        };
        let mut group = Self::new_of_kind(
            Kind::Group,
            format_rules,
            group_id(origin),
            definition.into(),
            start,
        );
        group.revision = origin.log_index;
        group
    }

    /// Initializes the parts of a new consumer that depend on existing records: its view of the dead letters, its count
    /// of ended jobs, and whether it uses priorities.
    pub(crate) fn init_from_topics(&mut self, key: &Key, topics: &Topics) {
        let dead = self
            .format_rules
            .ignores_stale_dead_letters()
            .then(|| topics.get(&key.dead_topic()));
        if let Some(dead) = dead.flatten() {
            self.marks = DeadLetterMarks::for_new_consumer(dead);
        }
        self.create_ledger(key, topics);
        if key.is_queue() && topics.table(&key.topic).is_some_and(RowTable::has_priorities) {
            self.enable_priorities(self.source(key, topics));
            self.backlog.flush_lanes();
        }
    }

    /// Converts a group of log format 1 or 2. Its unacknowledged records become pending but belong to no worker, as if
    /// their workers' nodes had been lost.
    pub(crate) fn from_legacy_group(
        old: &GroupState,
        origin: Origin,
        topic: Offsets<'_>,
        now_ms: u64,
    ) -> Self {
        let highest = old.highest_reached_offset().max(old.next_offset() - 1);
        let mut group = Self::new_group(
            origin,
            FormatRules::Format3,
            definition_with_changes(None, &settings_as_changes(old.settings)),
            highest + 1,
        );
        (group.progress.redeliveries, group.progress.exhausted) = (old.redelivered(), old.dead_letters());
        let open = topic
            .stored_from(old.next_offset())
            .take_while(|offset| *offset <= highest);
        for offset in open.filter(|offset| !old.is_done(*offset)) {
            let mut pending = PendingJob {
                attempts: old.deliveries(offset).into(),
                sequence: 1,
                ..PendingJob::default()
            };
            if group.pending().is_exhausted(&pending) {
                pending.due_ms = group.attempt_deadline_ms(1, now_ms);
            }
            group.insert_imported_job(offset, pending);
        }
        group
    }

    /// Returns whether switching to the definition `new` would affect too many pending jobs for one log entry (see
    /// `max_jobs_per_reconfigure`).
    pub(crate) fn affects_too_many_jobs(&self, new: &ConsumerDefinition) -> bool {
        self.format_rules.counts_jobs()
            && self.pending().len() > max_jobs_per_reconfigure()
            && ((new.by_key() && !self.definition.by_key())
                || self
                    .pending()
                    .affected_by_attempt_limit(new.max_deliveries())
                    .nth(max_jobs_per_reconfigure())
                    .is_some())
    }

    /// Replaces the definition of a replicated consumer, and applies its rules to the pending jobs.
    pub(crate) fn configure(&mut self, definition: Arc<ConsumerDefinition>, context: &Context<'_>) {
        let gets_order = definition.by_key() && !self.definition.by_key();
        let has_new_filter = self.definition.filters != definition.filters;
        self.redefine(context.log_index, definition);
        while let Some(&offset) = self
            .pending()
            .parked()
            .first()
            .filter(|_| !self.definition.holds())
        {
            self.apply_transition(offset, Transition::Unparked, context);
        }
        if gets_order {
            self.lock_all_keys(context);
        }
        self.configure_lanes(has_new_filter, context.source);
        if has_new_filter {
            self.restart_counts(context.source);
        }
    }

    /// Moves the group to the offset `next`, and forgets its pending jobs.
    ///
    /// Jobs that were retried from a dead letter are kept, unless the group will read their original record again from
    /// `next` on. A dead letter can be retried only once, so a forgotten job would never run.
    pub(crate) fn seek(&mut self, next: u64, context: &Context<'_>) {
        let source = context.source;
        self.backlog.prune_cancelled(next, source);
        self.mark_letters_before_seek(next, source);
        let held = self.holders.iter().flat_map(|(_, holder)| holder.held.values());
        for offset in held.map(|held| held.offset).collect::<Vec<_>>() {
            self.apply_transition(offset, Transition::Returned, context);
        }
        let (mut redriven, mut settled) = (Vec::new(), Vec::new());
        for (&offset, pending) in self
            .pending()
            .iter()
            .filter(|(_, of)| of.place != PendingPlace::Parked)
        {
            let Some(copy) = pending.copy else { continue };
            let is_ahead = offset >= next && source.topic.record_size(offset).is_some();
            if !is_ahead && offset <= source.topic.high_watermark && !pending.is_cancelled() {
                redriven.push((offset, copy));
            } else {
                settled.push(copy);
            }
        }
        self.forget_below(u64::MAX);
        self.backlog.restart(next, source);
        self.progress.delivered.1 = next - 1;
        for (offset, copy) in redriven {
            self.requeue(offset, Some(copy), context);
        }
        self.restart_counts(source);
        if let Some(ledger) = &mut self.ledger {
            ledger.release_letters(settled);
        }
    }
}

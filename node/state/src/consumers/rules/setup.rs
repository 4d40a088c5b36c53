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
    GroupState, Offsets, Table, Topics,
    consumers::{
        compat::FormatRules,
        consumer::Consumer,
        context::Context,
        job::{Pending, PendingPlace},
        key::{Key, Kind},
        parts::marks::DeadLetterMarks,
        transition::Transition,
    },
};

/// Maximum number of pending records of a group.
const MAX_GROUP_PENDING: u64 = 65_536;

/// Returns how many pending jobs one change of the settings may affect. The limit keeps that entry quick to apply.
fn most_reworked() -> usize {
    if cfg!(test) { 64 } else { 65_536 }
}

/// Returns the id of a group that the record at `origin` creates.
pub(crate) fn group_id(origin: Origin) -> u64 {
    origin.log_index << 20 | u64::from(origin.ordinal)
}

pub(crate) fn changes_of(settings: GroupSettings) -> GroupChanges {
    let mut changes = GroupChanges::default();
    changes.ack_timeout_ms = Some(settings.ack_timeout_ms);
    changes.max_deliveries = Some(settings.max_deliveries.into());
    changes
}

/// Returns a group's definition with `changes` applied. `old` is the current definition, or `None` for a new group.
pub(crate) fn changed(old: Option<&ConsumerDefinition>, changes: &GroupChanges) -> ConsumerDefinition {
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
    /// Creates a group that starts at `offset`. The group has no ledger until [`Self::open`] is called.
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
        let mut group = Self::of_kind(
            Kind::Group,
            format_rules,
            group_id(origin),
            definition.into(),
            start,
        );
        group.revision = origin.log_index;
        group
    }

    /// Initializes the parts of a new consumer that depend on its topics: the existing dead letters, the ledger and the
    /// priorities.
    pub(crate) fn open(&mut self, key: &Key, topics: &Topics) {
        let dead = self
            .format_rules
            .knows_own_letters()
            .then(|| topics.get(&key.dead_topic()));
        if let Some(dead) = dead.flatten() {
            self.marks = DeadLetterMarks::inheriting(dead);
        }
        self.open_ledger(key, topics);
        if key.is_queue() && topics.table(&key.topic).is_some_and(Table::has_priorities) {
            self.begin_priorities(self.source(key, topics));
            self.backlog.flush_lanes();
        }
    }

    /// Converts a group of log format 1 or 2. Its unacknowledged records become pending without a holder, as if their
    /// workers' nodes had been lost.
    pub(crate) fn of_old_group(old: &GroupState, origin: Origin, topic: Offsets<'_>, now_ms: u64) -> Self {
        let highest = old.highest().max(old.next_offset() - 1);
        let mut group = Self::new_group(
            origin,
            FormatRules::Format3,
            changed(None, &changes_of(old.settings)),
            highest + 1,
        );
        (group.progress.redeliveries, group.progress.exhausted) = (old.redelivered(), old.dead_letters());
        let open = topic
            .stored_from(old.next_offset())
            .take_while(|offset| *offset <= highest);
        for offset in open.filter(|offset| !old.is_done(*offset)) {
            let mut pending = Pending {
                attempts: old.deliveries(offset).into(),
                sequence: 1,
                ..Pending::default()
            };
            if group.pending().is_exhausted(&pending) {
                pending.due_ms = group.timeout_ms(1, now_ms);
            }
            group.adopt(offset, pending);
        }
        group
    }

    /// Returns whether switching to the definition `new` would affect too many pending jobs for one log entry (see
    /// `most_reworked`).
    pub(crate) fn reworks_too_many(&self, new: &ConsumerDefinition) -> bool {
        self.format_rules.counts_jobs()
            && self.pending().len() > most_reworked()
            && ((new.by_key() && !self.definition.by_key())
                || self
                    .pending()
                    .concerned_by(new.max_deliveries())
                    .nth(most_reworked())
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
            self.pass(offset, Transition::Unparked, context);
        }
        if gets_order {
            self.lock_all(context);
        }
        self.configure_lanes(has_new_filter, context.source);
        if has_new_filter {
            self.restart_counts(context.source);
        }
    }

    /// Moves the group to the offset `next`, and forgets its pending jobs. A redriven job stays pending. It would
    /// otherwise never run, because its dead letter cannot be redriven twice. But if the group will reach that job's
    /// original record again from `next`, the redriven job is forgotten too.
    pub(crate) fn seek(&mut self, next: u64, context: &Context<'_>) {
        let source = context.source;
        self.backlog.keep_cancelled_from(next, source);
        self.settle_from(next, source);
        let held = self.holders.iter().flat_map(|(_, holder)| holder.held.values());
        for offset in held.map(|held| held.offset).collect::<Vec<_>>() {
            self.pass(offset, Transition::Returned, context);
        }
        let (mut redriven, mut settled) = (Vec::new(), Vec::new());
        for (&offset, pending) in self
            .pending()
            .iter()
            .filter(|(_, of)| of.place != PendingPlace::Parked)
        {
            let Some(copy) = pending.copy else { continue };
            let is_ahead = offset >= next && source.topic.size_of(offset).is_some();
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

//! Creates, configures and moves groups, and converts those of older log formats.

use std::sync::Arc;

use wiber_protocol::{
    group_op::GroupSettings,
    jobs::queue_defaults,
    pattern::Pattern,
    record::Origin,
    rpc::PublishOutcome,
    stream_op::{AckPolicy, ConsumerDefinition, ConsumerStart, WorkRules},
    work::GroupChanges,
    work_op::WorkOutcome,
};

use super::{
    Consumer, Consumers, Env, Key, Kind, MAX_CONSUMERS, Source,
    dispatch::Context,
    locks::Locks,
    pending::{Pending, Place},
};
use crate::{GroupState, Groups, Offsets};

/// Maximum number of pending records of a group.
const MAX_GROUP_PENDING: u64 = 65_536;

fn most_reworked() -> usize {
    if cfg!(test) { 64 } else { 65_536 }
}

/// Returns the id of a group that the record at `origin` creates.
fn group_id(origin: Origin) -> u64 {
    origin.log_index << 20 | u64::from(origin.ordinal)
}

pub(super) fn changes_of(settings: GroupSettings) -> GroupChanges {
    let mut changes = GroupChanges::default();
    changes.ack_timeout_ms = Some(settings.ack_timeout_ms);
    changes.max_deliveries = Some(settings.max_deliveries.into());
    changes
}

/// Returns the definition of a group after `changes`. Without `old`, the group is new.
fn changed(old: Option<&ConsumerDefinition>, changes: &GroupChanges) -> ConsumerDefinition {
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
    fn new_group(origin: Origin, definition: ConsumerDefinition, offset: u64) -> Self {
        let start = ConsumerStart {
            offset,
            newest_below: 0,
        };
        Self {
            id: group_id(origin),
            kind: Kind::Group,
            has_receipts: true,
            ..Self::new(origin.log_index, 0, definition.into(), start)
        }
    }

    /// Converts a group of an older log format. Its delivered records are treated as after the loss of their node.
    fn of_old_group(old: &GroupState, origin: Origin, topic: Offsets<'_>, now_ms: u64) -> Self {
        let highest = old.highest().max(old.next_offset() - 1);
        let mut group = Self::new_group(origin, changed(None, &changes_of(old.settings)), highest + 1);
        (group.redeliveries, group.exhausted) = (old.redelivered(), old.dead_letters());
        let open = topic
            .stored_from(old.next_offset())
            .take_while(|offset| *offset <= highest);
        for offset in open.filter(|offset| !old.is_done(*offset)) {
            let mut pending = Pending {
                attempts: old.deliveries(offset).into(),
                sequence: 1,
                ..Pending::default()
            };
            if group.is_exhausted(&pending) {
                pending.due_ms = group.timeout_ms(1, now_ms);
            }
            group.put(offset, pending);
        }
        group
    }

    /// Gives a NATS consumer the state of log format 3. The number of a delivery is known only for a first attempt.
    pub(crate) fn start_receipts(&mut self) {
        self.has_receipts = true;
        self.reindex(0, |pending| {
            if pending.attempts == 1 {
                pending.delivery = pending.sequence;
            }
        });
    }

    /// Returns whether the `new` definition would change more pending records than one entry may.
    fn reworks_too_many(&self, new: &ConsumerDefinition) -> bool {
        self.ledger.is_some()
            && self.pending.len() > most_reworked()
            && ((new.by_key() && !self.definition.by_key())
                || self.concerned_by(new).nth(most_reworked()).is_some())
    }

    /// Replaces the definition of a replicated consumer, and applies its rules to the pending records.
    pub(crate) fn configure(&mut self, definition: Arc<ConsumerDefinition>, context: &Context<'_>) {
        let (had_order, has_new_filter) = (
            self.definition.by_key(),
            self.definition.filters != definition.filters,
        );
        self.redefine(context.log_index, definition);
        while let Some(&offset) = self.parked.first().filter(|_| !self.definition.holds()) {
            self.finish(offset, context.source);
        }
        if !had_order {
            self.lock_all(context.source);
        }
        self.configure_lanes(has_new_filter, context.source);
        if has_new_filter {
            self.restart_counts(context.source);
        }
    }

    /// Moves the group to `next`, and forgets its deliveries. A redriven record stays pending, because its dead letter is
    /// marked, unless the group will reach the original.
    pub(super) fn seek(&mut self, next: u64, source: Source<'_>) {
        self.keep_cancelled_from(next, source);
        self.settle_from(next, source);
        let held = self.holders.iter().flat_map(|(_, holder)| holder.held.values());
        for offset in held.map(|held| held.offset).collect::<Vec<_>>() {
            self.change(offset, |_| {});
        }
        let (mut redriven, mut settled) = (Vec::new(), Vec::new());
        for (&offset, pending) in self.pending.iter().filter(|(_, of)| of.place != Place::Parked) {
            let Some(copy) = pending.copy else { continue };
            let is_ahead = offset >= next && source.topic.size_of(offset).is_some();
            if !is_ahead && offset <= source.topic.high_watermark && !pending.is_cancelled() {
                redriven.push((offset, copy));
            } else {
                settled.push(copy);
            }
        }
        self.reindex(u64::MAX, |_| {});
        (self.next, self.delivered.1, self.locks) = (next, next - 1, Locks::default());
        if let Some(lanes) = &mut self.lanes {
            lanes.restart(source.topic, !self.definition.filters.is_empty());
        }
        for (offset, copy) in redriven {
            self.requeue(offset, Some(copy), source);
        }
        self.restart_counts(source);
        if let Some(ledger) = &mut self.ledger {
            ledger.news.letters.extend(settled);
        }
    }
}

impl Consumers {
    /// Converts the groups and the NATS consumers at the switch to log format 3.
    pub(crate) fn convert(&mut self, groups: &Groups, env: Env<'_>) {
        let nats: Vec<_> = self.all.keys().cloned().collect();
        for key in &nats {
            self.update(key, |consumer, _| consumer.start_receipts());
        }
        let origin = Origin {
            log_index: env.now.log_index,
            ordinal: 0,
        };
        for (topic, name, old) in groups.iter() {
            let group = Consumer::of_old_group(old, origin, env.topics.offsets(topic), env.now.clock_ms);
            self.insert(Key::group(topic, name), group);
        }
    }

    /// Returns why a group cannot be created or changed like this.
    pub(crate) fn declaration_refusal(&self, key: &Key, changes: &GroupChanges) -> Option<PublishOutcome> {
        let old = self.get(key).map(|group| &*group.definition);
        let new = changed(old, changes);
        match old {
            _ if key.kind == Kind::Nats => Some(PublishOutcome::NoSuchGroup),
            _ if new.holds() && !new.by_key() => Some(PublishOutcome::Work(WorkOutcome::HoldNeedsOrder)),
            _ if new.settings.lanes == 0
                && (changes.lane_rate.flatten().is_some()
                    || changes.lane_max_running.flatten().is_some()) =>
            {
                Some(PublishOutcome::Work(WorkOutcome::NeedsLanes))
            }
            Some(_) if self.get(key).is_some_and(|group| group.reworks_too_many(&new)) => {
                Some(PublishOutcome::Work(WorkOutcome::TooManyRetrying))
            }
            None if self.len() >= MAX_CONSUMERS => Some(PublishOutcome::TooManyGroups),
            _ => None,
        }
    }

    /// Like [`Self::define_group`], with the start and the defaults of a queue.
    pub(crate) fn declare(
        &mut self,
        origin: Origin,
        key: Key,
        changes: &GroupChanges,
        env: Env<'_>,
    ) -> PublishOutcome {
        let start = Some(env.topics.log_start_offset(&key.topic));
        if self.get(&key).is_some() {
            return self.define_group(origin, key, start, changes, env);
        }
        let all = queue_defaults().with(&changes.values()).all();
        self.define_group(origin, key, start, &(&all).into(), env)
    }

    pub(super) fn define_group(
        &mut self,
        origin: Origin,
        key: Key,
        start: Option<u64>,
        changes: &GroupChanges,
        env: Env<'_>,
    ) -> PublishOutcome {
        let old = self.get(&key).map(|group| &*group.definition);
        let new = changed(old, changes);
        PublishOutcome::Work(match (old, start) {
            (None, None) => return PublishOutcome::NoSuchGroup,
            _ if let Some(refusal) = self.declaration_refusal(&key, changes) => return refusal,
            (None, Some(start)) => {
                let start = start.clamp(1, env.topics.next_offset(&key.topic));
                let mut group = Consumer::new_group(origin, new, start);
                group.inherit_letters(&key, env);
                group.open_ledger(&key, env);
                self.insert(key, group);
                WorkOutcome::Created
            }
            (Some(old), _) => {
                if new != *old {
                    self.edit_and_dispatch(&key, env, |group, context| group.configure(new.into(), context));
                }
                WorkOutcome::Done(0)
            }
        })
    }

    /// Moves the groups of a deleted topic to its start, because its offsets begin at 1 again.
    pub(crate) fn restart_groups(&mut self, topic: &Arc<str>, env: Env<'_>) {
        let groups = self.of_topic(Key::group(topic.clone(), ""));
        for key in groups.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.edit_and_dispatch(&key, env, |group, context| group.seek(1, context.source));
        }
    }
}

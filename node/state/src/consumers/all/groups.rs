//! Creates, changes and deletes groups, and moves their positions. Also converts all consumers to a newer log format.

use std::sync::Arc;

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    jobs::queue_defaults,
    record::Origin,
    rpc::PublishOutcome,
    work::GroupChanges,
    work_op::WorkOutcome,
};

use super::{Consumers, MAX_CONSUMERS};
use crate::{
    Groups,
    consumers::{
        compat::FormatRules,
        consumer::Consumer,
        context::Env,
        key::{Key, Kind},
        parts::reports::CardReport,
        rules::setup::{definition_with_changes, settings_as_changes},
    },
};

impl Consumers {
    /// Returns the reason to refuse creating or changing the group `key` with `changes`, or `None` to allow it.
    pub(crate) fn declaration_refusal(&self, key: &Key, changes: &GroupChanges) -> Option<PublishOutcome> {
        let old = self.get(key).map(|group| &*group.definition);
        let new = definition_with_changes(old, changes);
        match old {
            _ if key.kind == Kind::Nats => Some(PublishOutcome::NoSuchGroup),
            _ if new.holds() && !new.by_key() => Some(PublishOutcome::Work(WorkOutcome::HoldNeedsOrder)),
            _ if new.settings.lanes == 0
                && (changes.lane_rate.flatten().is_some()
                    || changes.lane_max_running.flatten().is_some()) =>
            {
                Some(PublishOutcome::Work(WorkOutcome::NeedsLanes))
            }
            Some(_)
                if self
                    .get(key)
                    .is_some_and(|group| group.affects_too_many_jobs(&new)) =>
            {
                Some(PublishOutcome::Work(WorkOutcome::TooManyRetrying))
            }
            None if self.len() >= MAX_CONSUMERS => Some(PublishOutcome::TooManyGroups),
            _ => None,
        }
    }

    /// Creates or changes a queue's group. A new group starts at the topic's first record, with the defaults of queues.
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
        let new = definition_with_changes(old, changes);
        PublishOutcome::Work(match (old, start) {
            (None, None) => return PublishOutcome::NoSuchGroup,
            _ if let Some(refusal) = self.declaration_refusal(&key, changes) => return refusal,
            (None, Some(start)) => {
                let start = start.clamp(1, env.topics.next_offset(&key.topic));
                let mut group =
                    Consumer::new_group(origin, FormatRules::for_format(env.now.format), new, start);
                group.init_from_topics(&key, env.topics);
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

    /// Moves the groups of a deleted topic to offset 1, because the topic's offsets begin at 1 again.
    pub(crate) fn restart_groups(&mut self, topic: &Arc<str>, env: Env<'_>) {
        let groups = self.of_topic(Key::group(topic.clone(), ""));
        for key in groups.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.edit_and_dispatch(&key, env, |group, context| group.seek(1, context));
            for report in [CardReport::Closed, CardReport::Opened] {
                self.queue_card_report(&key, FormatRules::for_format(env.now.format), report);
            }
        }
    }

    /// Applies a `GroupOp`. This type comes from the older log formats, and the protocol's older commands still use it.
    pub(crate) fn change_group(
        &mut self,
        origin: Origin,
        topic: &Arc<str>,
        op: &GroupOp,
        env: Env<'_>,
    ) -> PublishOutcome {
        let (key, end) = (
            Key::group(topic.clone(), op.group.as_str()),
            env.topics.next_offset(topic),
        );
        let is_changed = match &op.action {
            GroupAction::Ack { offsets } => self.edit_and_dispatch(&key, env, |group, context| {
                let is_delivered = offsets
                    .iter()
                    .all(|range| group.has_reached(*range.end(), context.source));
                for range in offsets.iter().filter(|_| is_delivered) {
                    group.acknowledge_range(range, context);
                }
                is_delivered
            }),
            GroupAction::Seek { next_offset } => self.edit_and_dispatch(&key, env, |group, context| {
                group.seek((*next_offset).clamp(1, end), context);
                true
            }),
            GroupAction::Delete => self.remove(&key).then(|| {
                self.mark_topic_changed(topic);
                true
            }),
            // Still accept the old `Create` action, because a member could have sent it just before the switch to log
            // format 3.
            GroupAction::Create {
                next_offset,
                settings,
            } if self.get(&key).is_none() => {
                return match self.define_group(
                    origin,
                    key,
                    Some(*next_offset),
                    &settings_as_changes(*settings),
                    env,
                ) {
                    PublishOutcome::Work(_) => PublishOutcome::GroupChanged,
                    refusal => refusal,
                };
            }
            // Refuse all other actions. They come from a group coordinator of the older log formats that has not
            // noticed the switch to format 3 yet.
            _ => Some(false),
        };
        match is_changed {
            Some(true) => PublishOutcome::GroupChanged,
            Some(false) => PublishOutcome::OutOfGroupRange,
            None => PublishOutcome::NoSuchGroup,
        }
    }

    /// Converts the groups of log format 1 or 2 into consumers. Call it before [`Self::adopt_log_format`].
    pub(crate) fn convert_legacy_groups(&mut self, groups: &Groups, env: Env<'_>) {
        let origin = Origin {
            log_index: env.now.log_index,
            ordinal: 0,
        };
        for (topic, name, old) in groups.iter() {
            let group = Consumer::from_legacy_group(old, origin, env.topics.offsets(topic), env.now.clock_ms);
            self.insert(Key::group(topic, name), group);
        }
    }

    /// Switches all consumers to the rules of the current log format.
    pub(crate) fn adopt_log_format(&mut self, env: Env<'_>) {
        let format_rules = FormatRules::for_format(env.now.format);
        let older = self
            .all
            .iter()
            .filter(|(_, consumer)| consumer.format_rules < format_rules);
        for key in older.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.update(&key, |consumer, _| {
                consumer.switch_format(format_rules);
                consumer.create_ledger(&key, env.topics);
            });
            self.queue_card_report(&key, format_rules, CardReport::Opened);
        }
    }
}

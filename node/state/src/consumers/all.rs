//! The list of all consumers. Every change of a consumer goes through [`Consumers::update`], which keeps the list's indexes
//! up to date.

mod by_filter;
mod erasing;
mod filters;
mod groups;
mod import;
mod lanes;
mod letters;
mod losses;
mod needs;
mod requests;
mod restore;
mod steps;
mod summary;
mod work;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

pub(crate) use self::letters::is_pinned;
use self::{
    by_filter::ConsumersByFilter,
    filters::Filters,
    summary::{ConsumerIndexRow, ConsumerIndexes, PUSH_CONSUMER_SET, WITH_MEMBERS, WITH_UNACKED},
};
use super::{
    compat::FormatRules,
    consumer::Consumer,
    context::{Context, Env},
    key::{Key, Kind},
    parts::reports::CardReport,
    room::SharedCapacity,
    rules::counts::UnneededRecords,
};
use crate::{
    Invariant,
    invariant::CheckResult,
    journal::{Changes, Journaled},
    sorted::adjust_count,
    topic::WorkBudget,
};

/// Maximum number of groups and NATS consumers together.
pub const MAX_CONSUMERS: usize = 100_000;

/// All consumers, sorted by topic.
#[derive(Clone, Debug, Default)]
pub struct Consumers {
    /// The consumers by their keys. Each is in an `Arc` that sealed index segments can share, so a change may have to
    /// copy the consumer first.
    all: Journaled<Key, Arc<Consumer>>,
    summary: ConsumerIndexes,
    /// The number of NATS consumers of each stream.
    of_streams: BTreeMap<Arc<str>, usize>,
    /// One index of filters for each [`Kind`].
    filters: [Filters; 2],
    /// The groups that wait for a matching record, and are otherwise idle.
    idle: ConsumersByFilter,
    /// The consumers whose counter of ended jobs is idle until a new record matches their filter.
    quiet: ConsumersByFilter,
    /// The records that consumers stopped needing during the current entry, as `(consumer, kind of record, offsets)`.
    /// These records are candidates for deletion.
    ended: Vec<(Key, UnneededRecords, Vec<u64>)>,
    /// Changes that are not yet written to the jobs' stored state, as `(queue name, change)`.
    pub(crate) reports: Vec<(Arc<str>, CardReport)>,
    /// The erasure that the current entry has yet to finish. See [`crate::State::begin_entry`].
    erasing: Option<Erasing>,
    /// The tokens of the members to wake after the current entry, for example because they have received jobs.
    woken: Vec<u64>,
    /// The topics whose consumers the current entry has changed.
    touched: Vec<Arc<str>>,
    /// The topics that the current entry has made queues.
    pub(crate) new_queues: Vec<Arc<str>>,
}

/// How far an erasure of deleted data has got. The erasure visits the consumers in order (`all/erasing.rs`).
#[derive(Clone, Debug)]
struct Erasing {
    with_keys: bool,
    next: Bound<Key>,
    /// The offset where the erasure resumes, within the pending records of the consumer `next`.
    offset: u64,
}

impl Consumers {
    pub(crate) fn new(all: Journaled<Key, Arc<Consumer>>) -> Self {
        let mut consumers = Self::default();
        for (key, consumer) in all.iter() {
            consumers.summary.update(
                key,
                ConsumerIndexRow::default(),
                ConsumerIndexRow::from_consumer(key, consumer),
            );
            consumers.update_counts(key, consumer, true);
        }
        consumers.summary.changed_pins.clear();
        Self { all, ..consumers }
    }

    pub fn get(&self, key: &Key) -> Option<&Consumer> {
        self.all.get(key).map(Arc::as_ref)
    }

    pub fn nats_consumer(&self, stream: &str, name: &str) -> Option<&Consumer> {
        self.get(&Key::nats(stream, name))
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Returns the number of NATS consumers of a stream.
    pub fn nats_consumer_count(&self, stream: &str) -> usize {
        self.of_streams.get(stream).copied().unwrap_or(0)
    }

    pub fn starting_at<'a>(
        &'a self,
        start: Bound<&Key>,
    ) -> impl Iterator<Item = (&'a Key, &'a Consumer)> + use<'a> {
        let later = self.all.range((start, Bound::Unbounded));
        later.map(|(key, consumer)| (key, &**consumer))
    }

    /// Returns the consumers with the same topic and kind as `first`, sorted by name and starting at `first`.
    pub fn of_topic(&self, first: Key) -> impl Iterator<Item = (&Key, &Consumer)> {
        self.starting_at(Bound::Included(&first))
            .take_while(move |(key, _)| key.kind == first.kind && key.topic == first.topic)
    }

    pub fn push_consumers(&self) -> impl Iterator<Item = &Key> {
        self.summary.sets[PUSH_CONSUMER_SET].iter()
    }

    /// Returns the consumers of a topic that have unacknowledged messages.
    pub(crate) fn consumers_with_unacked(&self, stream: &Arc<str>) -> impl Iterator<Item = &Key> {
        self.summary.sets[WITH_UNACKED]
            .range(Key::group(stream.clone(), "")..)
            .take_while(move |key| key.topic == *stream)
    }

    /// Returns the groups that have members.
    pub fn with_members(&self) -> impl Iterator<Item = (&Key, &Consumer)> {
        self.summary.sets[WITH_MEMBERS]
            .iter()
            .filter_map(|key| Some((key, self.get(key)?)))
    }

    /// Returns `(due time, consumer)` for each consumer's next dead letter, the earliest first.
    pub fn due_dead_letters(&self) -> impl Iterator<Item = &(u64, Key)> {
        self.summary.due_letters.iter()
    }

    /// Returns the earliest time at which any group has a deadline to handle, by the replicated clock.
    pub fn next_wake_ms(&self) -> Option<u64> {
        let firsts = self
            .summary
            .wakes
            .first()
            .into_iter()
            .chain(self.summary.lane_wakes.first());
        firsts.map(|(wake_ms, _)| *wake_ms).min()
    }

    /// Returns `(group, token)` for each holder (a group member or a pull) that has a deadline at or before `until_ms`.
    pub fn holders_due_by(&self, until_ms: u64) -> impl Iterator<Item = (&Key, u64)> {
        let waking = self
            .summary
            .wakes
            .iter()
            .take_while(move |(wake_ms, _)| *wake_ms <= until_ms);
        let groups = waking.filter_map(|(_, key)| Some((key, self.get(key)?)));
        groups.flat_map(move |(key, group)| {
            group
                .holders
                .tokens_due_by(until_ms)
                .map(move |token| (key, token))
        })
    }

    /// Returns the time of some retry that is due after `clock_ms`. It is not always the earliest, because only each
    /// consumer's first and last retry are indexed.
    ///
    /// `apply` does not need this time, because a retry becomes deliverable without any change to the state.
    pub fn upcoming_retry_ms(&self, clock_ms: u64) -> Option<u64> {
        let first_later = |retries: &BTreeSet<(u64, Key)>| {
            // Return early, so that most calls do not allocate a key for the search.
            retries.last().filter(|(last_ms, _)| *last_ms > clock_ms)?;
            let mut later = retries.range((clock_ms + 1, Key::group("", ""))..);
            later.next().map(|(retry_ms, _)| *retry_ms)
        };
        self.summary.retries.iter().filter_map(first_later).min()
    }

    /// Returns when the next unused consumer expires and is deleted, by the replicated clock.
    pub(crate) fn expiry_ms(&self) -> Option<u64> {
        self.summary.expiries.first().map(|(due_ms, _)| *due_ms)
    }

    pub(crate) fn shared_capacity(&self) -> SharedCapacity {
        self.summary.loads.remaining_capacity()
    }

    pub(crate) fn take_ended(&mut self) -> Vec<(Key, UnneededRecords, Vec<u64>)> {
        std::mem::take(&mut self.ended)
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        self.summary.bytes
    }

    /// Returns how many consumers have changed since the last index segment was sealed.
    pub(crate) fn changed_count(&self) -> usize {
        self.all.changed_count()
    }

    pub(crate) fn take_changes(&mut self) -> Changes<Key, Arc<Consumer>> {
        self.all.take_changes()
    }

    pub(crate) fn all_as_changes(&self) -> Changes<Key, Arc<Consumer>> {
        self.all.all_as_changes()
    }

    pub(crate) fn mark_topic_changed(&mut self, topic: &Arc<str>) {
        if self.touched.last() != Some(topic) {
            self.touched.push(topic.clone());
        }
    }

    /// Finishes applying a log entry. Appends to `topics` each topic whose consumers changed. Returns the tokens of the
    /// group members to wake.
    pub(crate) fn end_entry(&mut self, topics: &mut Vec<Arc<str>>) -> Vec<u64> {
        topics.append(&mut self.touched);
        std::mem::take(&mut self.woken)
    }

    /// Adds a consumer. The caller must ensure that no consumer with this key exists.
    pub(crate) fn insert(&mut self, key: Key, consumer: Consumer) {
        self.summary.update(
            &key,
            ConsumerIndexRow::default(),
            ConsumerIndexRow::from_consumer(&key, &consumer),
        );
        self.update_counts(&key, &consumer, true);
        self.queue_card_report(&key, consumer.format_rules, CardReport::Opened);
        self.new_queues.extend(key.is_queue().then(|| key.topic.clone()));
        self.all.insert(key, Arc::new(consumer));
    }

    fn queue_card_report(&mut self, key: &Key, format_rules: FormatRules, report: CardReport) {
        if key.is_queue() && format_rules.keeps_cards() {
            self.reports.push((key.topic.clone(), report));
        }
    }

    /// Deletes a consumer and wakes its members. Returns whether the consumer existed.
    pub(crate) fn remove(&mut self, key: &Key) -> bool {
        let Some(consumer) = self.all.remove(key) else {
            return false;
        };
        self.summary.update(
            key,
            ConsumerIndexRow::from_consumer(key, &consumer),
            ConsumerIndexRow::default(),
        );
        self.update_counts(key, &consumer, false);
        self.queue_card_report(key, consumer.format_rules, CardReport::Closed);
        if consumer.ledger.is_some() {
            self.ended
                .push((key.clone(), UnneededRecords::Interest, Vec::new()));
        }
        self.woken
            .extend(consumer.holders.members().map(|(_, member)| member.token));
        true
    }

    /// Deletes a topic's consumers until the budget `work` runs out. The first 16 are deleted even without budget.
    /// Returns true if the topic has no consumer left.
    pub(crate) fn remove_some(&mut self, topic: &Arc<str>, work: &mut WorkBudget) -> bool {
        const ALWAYS_REMOVED_CONSUMERS: usize = 16;
        let (first, mut removed) = (Key::group(topic.clone(), ""), 0);
        while let Some((key, consumer)) = self
            .all
            .range(&first..)
            .next()
            .filter(|(key, _)| key.topic == *topic)
        {
            if !work.try_spend(4 * WorkBudget::REMOVAL_COST) && removed >= ALWAYS_REMOVED_CONSUMERS {
                return false;
            }
            work.spend(consumer.pending_count());
            self.remove(&key.clone());
            removed += 1;
        }
        true
    }

    /// Changes a consumer. Returns `None` if it does not exist.
    fn edit<T>(
        &mut self,
        key: &Key,
        env: Env<'_>,
        change: impl FnOnce(&mut Consumer, &mut Context<'_>) -> T,
    ) -> Option<T> {
        let (room, mut ended) = (self.shared_capacity(), std::mem::take(&mut self.ended));
        let mut reports = std::mem::take(&mut self.reports);
        let result = self.update(key, |consumer, woken| {
            let source = consumer.source(key, env.topics);
            consumer.backlog.end_idling(source);
            let mut context = Context {
                source,
                now_ms: env.now.clock_ms,
                date_ms: env.now.date_ms,
                log_index: env.now.log_index,

                room,
                has_cards: key.is_queue() && consumer.format_rules.keeps_cards(),
                woken,
            };
            let result = change(consumer, &mut context);
            consumer.finish_change(&context, |kind, offset| match ended.last_mut() {
                Some((of, same, offsets)) if *same == kind && of == key => offsets.push(offset),
                _ => ended.push((key.clone(), kind, vec![offset])),
            });
            reports.extend(
                std::mem::take(&mut consumer.reports)
                    .into_iter()
                    .map(|report| (key.topic.clone(), report)),
            );
            result
        });
        (self.ended, self.reports) = (ended, reports);
        result
    }

    /// Like [`Self::edit`], but also lets the group deliver jobs afterwards. Use it for a change that can make jobs
    /// deliverable.
    fn edit_and_dispatch<T>(
        &mut self,
        key: &Key,
        env: Env<'_>,
        change: impl FnOnce(&mut Consumer, &mut Context<'_>) -> T,
    ) -> Option<T> {
        self.mark_topic_changed(&key.topic);
        self.edit(key, env, |consumer, context| {
            let result = change(consumer, context);
            consumer.schedule_dispatch(context.now_ms);
            result
        })
    }

    pub(crate) fn check(&self) -> CheckResult {
        for (key, consumer) in self.all.iter() {
            consumer.check_parts(&[&*key.topic, &key.name])?;
        }
        let rebuilt = Self::new(self.all.clone());
        let [own, other] = [self, &rebuilt].map(|of| {
            (
                &of.summary,
                &of.of_streams,
                &of.filters,
                of.idle.groups(),
                of.quiet.groups(),
            )
        });
        Invariant::Consumers.require(own == other, &[])
    }

    /// Applies `change` to a consumer and updates the indexes. Every change goes through this function. The second
    /// argument of `change` collects the tokens of the members to wake.
    fn update<T>(&mut self, key: &Key, change: impl FnOnce(&mut Consumer, &mut Vec<u64>) -> T) -> Option<T> {
        let count = self.all.len();
        self.all.edit(key, |consumer| {
            let consumer = Arc::make_mut(consumer);
            let old = ConsumerIndexRow::from_consumer(key, consumer);
            let (last_skip, definition) = (
                consumer.backlog.skips().last_number(),
                consumer.definition.clone(),
            );
            if consumer.backlog.is_idle() {
                self.idle.set(key, &definition.filters, false);
            }
            let was_quiet = consumer.is_quiet();
            let result = change(consumer, &mut self.woken);
            consumer.clean_up_after_change(count);
            if was_quiet != consumer.is_quiet()
                || (was_quiet && !Arc::ptr_eq(&definition, &consumer.definition))
            {
                self.quiet.set(key, &definition.filters, false);
                self.quiet
                    .set(key, &consumer.definition.filters, consumer.is_quiet());
            }

            if consumer.backlog.is_idle() {
                self.idle.set(key, &consumer.definition.filters, true);
            }
            if !Arc::ptr_eq(&definition, &consumer.definition) {
                self.filters[key.kind as usize].remove(key, &definition.filters);
                self.filters[key.kind as usize].add(key, &consumer.definition.filters);
            }
            if consumer.backlog.skips().last_number() != last_skip {
                self.woken.extend(consumer.members().map(|member| member.token));
            }
            self.summary
                .update(key, old, ConsumerIndexRow::from_consumer(key, consumer));
            result
        })
    }

    fn update_counts(&mut self, key: &Key, consumer: &Consumer, adds: bool) {
        if consumer.backlog.is_idle() {
            self.idle.set(key, &consumer.definition.filters, adds);
        }
        if consumer.is_quiet() {
            self.quiet.set(key, &consumer.definition.filters, adds);
        }
        if key.kind == Kind::Nats {
            adjust_count(&mut self.of_streams, &key.topic, adds);
        }
        let filters = &mut self.filters[key.kind as usize];
        if adds {
            filters.add(key, &consumer.definition.filters);
        } else {
            filters.remove(key, &consumer.definition.filters);
        }
    }
}

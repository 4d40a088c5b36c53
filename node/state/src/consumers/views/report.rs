//! Describes a consumer, its members and their jobs.

use wiber_protocol::{
    group_report::{
        GroupEventKind, GroupMember, GroupReport, LockedKey, OffsetRange, ParkedKey, PendingRecords,
    },
    job::MAX_WAIT_MS,
    line::GroupDetails,
    work::GroupConfig,
};

use crate::{
    Topics,
    consumers::{
        consumer::{Consumer, DeliveryGrant},
        job::PendingPlace,
        key::{Key, Kind},
        parts::{holders::Holder, pending::WaitReason},
    },
};

/// The most ranges that a report lists for pending records. Redriven or dropped dead letters have a separate limit of
/// the same size.
const MAX_RANGES: usize = 1_024;
const MAX_LISTED_PENDING: usize = 65_536;
const MAX_PARKED: usize = 100;

impl Consumer {
    /// Returns the date of the last dead letter, if it is still among the recent events.
    pub fn last_dead_letter_ms(&self) -> Option<i64> {
        let mut events = self.observers.events.0.iter();
        let last = events.rfind(|event| event.kind == GroupEventKind::DeadLettered);
        last.map(|event| event.at_ms)
    }

    /// Returns the consumer's position: the offset at which its search for new records continues.
    pub(crate) fn position(&self, key: &Key, topics: &Topics) -> u64 {
        self.backlog.position(self.source(key, topics))
    }

    /// Counts the records that the consumer has skipped for now, because their key is locked or they are waiting in a
    /// lane.
    pub(crate) fn skipped_waiting_count(&self, key: &Key, topics: &Topics) -> u64 {
        self.backlog.count_skipped_records(self.source(key, topics)).0
    }

    pub fn holder(&self, token: u64) -> Option<&Holder> {
        self.holders.get(self.holders.number_of(token)?)
    }

    /// Returns the workers that can hold jobs: all members, and each pull request that still has unanswered jobs.
    pub fn holders(&self) -> impl ExactSizeIterator<Item = &Holder> {
        self.holders.iter().map(|(_, holder)| holder)
    }

    /// Returns the number of workers, normally the number of members. A group without members returns 1 if a worker has
    /// pulled within the last two acknowledgement timeouts.
    pub fn worker_count(&self, now_ms: u64) -> u64 {
        (self.holders.member_count() as u64).max(self.puller_present_until_ms(now_ms).is_some().into())
    }

    /// Returns whether the group has a worker other than the member `token`. Only responsive members and workers that
    /// have pulled recently count.
    pub fn has_other_worker(&self, token: u64, now_ms: u64) -> bool {
        let is_other = |member: &Holder| member.token != token && member.is_responsive();
        self.puller_present_until_ms(now_ms).is_some() || self.members().any(is_other)
    }

    /// Returns the deliveries in `holder` with a delivery number above `after`, oldest first.
    pub fn held_deliveries<'a>(
        &'a self,
        holder: &'a Holder,
        after: u64,
    ) -> impl Iterator<Item = DeliveryGrant> {
        holder
            .held
            .range(after + 1..)
            .map(|(&sequence, held)| DeliveryGrant {
                offset: held.offset,
                attempt: self.attempts(held.offset),
                sequence,
            })
    }

    /// Returns the delivery number of the record at `offset` if the member or pull `token` holds that record.
    pub fn delivery_held_by(&self, token: u64, offset: u64) -> Option<u64> {
        let pending = self.pending().get(&offset)?;
        (pending.place == PendingPlace::Held && self.holders.number_of(token) == Some(pending.holder))
            .then_some(pending.delivery)
    }

    /// Returns the ranges of records that were deleted before their delivery, as `[range number, first offset, last
    /// offset]`. Returns only the ranges numbered above `after`.
    pub fn skipped_ranges(&self, after: u64) -> impl Iterator<Item = [u64; 3]> {
        self.backlog.skips().ranges_after(after)
    }

    /// Returns the offset and the number of attempts of each pending record. Leaves out parked records: dead jobs that
    /// keep their key locked.
    pub fn open_records(&self) -> impl Iterator<Item = (u64, u64)> {
        let open = self
            .pending()
            .iter()
            .filter(|(_, pending)| pending.place != PendingPlace::Parked);
        open.map(|(offset, pending)| (*offset, pending.attempts))
    }

    /// Returns whether a pull at `now_ms` would find something due: a job that must run alone on a worker, or a running
    /// job whose deadline has passed.
    pub fn has_overdue(&self, now_ms: u64) -> bool {
        let may_start = |offset| self.allowed_starts(now_ms) > 0 || self.pending()[&offset].is_at_worker();
        let isolated = self.pending().first_due(WaitReason::Alone, now_ms);
        isolated.is_some_and(|offset| !self.is_halted(now_ms) && may_start(offset))
            || self
                .holders
                .next_deadline()
                .is_some_and(|(due_ms, _)| due_ms <= now_ms)
    }

    /// Returns whether a job is waiting for a worker that has no other job, so that it can run in isolation.
    pub fn has_isolated(&self) -> bool {
        !self.pending().schedule_for(WaitReason::Alone).is_empty()
    }

    /// Returns whether a worker that waits in a pull must announce itself to the group, which costs a commit. The group
    /// needs to know the worker, so that it can hand it the jobs of a member that hangs. So this is true if members
    /// hold jobs and the group has seen no recent pull.
    pub fn must_announce_pull(&self, now_ms: u64) -> bool {
        let is_known = self.active_ms > 0 && now_ms < self.attempt_deadline_ms(1, self.active_ms);
        !is_known && self.members().any(|member| !member.held.is_empty())
    }

    /// Returns whether the group or NATS consumer is paused.
    pub fn is_paused(&self, now_ms: u64) -> bool {
        self.definition.settings.paused || (self.definition.rules.pause_ms > 0 && self.active_ms > now_ms)
    }

    fn pending_ranges(&self, now_ms: u64) -> Vec<PendingRecords> {
        let held = self.holders.iter().flat_map(|(_, holder)| holder.deadlines());
        let deadlines: std::collections::BTreeMap<_, _> =
            held.map(|(_, held)| (held.offset, held.due_ms)).collect();
        let mut ranges = Vec::<PendingRecords>::new();
        for (&offset, pending) in self
            .pending()
            .iter()
            .filter(|(_, pending)| pending.place != PendingPlace::Parked)
            .take(MAX_LISTED_PENDING)
        {
            let (is_held, due_ms) = (
                pending.place == PendingPlace::Held,
                deadlines.get(&offset).map_or(pending.due_ms, |ms| *ms),
            );
            let next = PendingRecords {
                offsets: OffsetRange::single(offset),
                delivery: pending.attempts.try_into().unwrap_or(u32::MAX),
                member: is_held.then_some(pending.holder),
                remaining_ms: if due_ms == u64::MAX && pending.is_asleep() {
                    MAX_WAIT_MS
                } else {
                    due_ms.saturating_sub(now_ms)
                },
                has_failed: match self.kind {
                    Kind::Group => !is_held,
                    Kind::Nats => due_ms <= now_ms && !self.pending().is_exhausted(pending),
                },
            };
            let traits = |of: &PendingRecords| (of.delivery, of.member, of.remaining_ms, of.has_failed);
            if let Some(last) = ranges
                .last_mut()
                .filter(|last| last.offsets.last + 1 == offset && traits(last) == traits(&next))
            {
                last.offsets.last = offset;
            } else if ranges.len() == MAX_RANGES {
                break;
            } else {
                ranges.push(next);
            }
        }
        ranges
    }

    /// Like `status_line`, but does not count the records that the consumer has not reached yet.
    pub fn status_line_to_cursor(&self, key: &Key, topics: &Topics) -> GroupDetails {
        let source = self.source(key, topics);
        let (passed, first_passed) = self.backlog.count_skipped_records(source);
        let first_open = self.open_records().next().map(|(offset, _)| offset);
        let open = self.pending_count() - self.pending().parked().len() as u64;
        let (mut lag, mut outstanding) = (open + passed, open);
        if self.kind == Kind::Group {
            let below_start = self.pending().range(..source.topic.log_start_offset);
            lag -= below_start
                .filter(|(_, pending)| pending.copy.is_none() && pending.place != PendingPlace::Parked)
                .count() as u64;
            // For compatibility with earlier releases, `outstanding` counts all delivered records from the oldest
            // pending one on, even those that are already acknowledged.
            if self.definition.filters.is_empty() && !self.pending().needs_dead_letters() {
                let delivered = first_open.map_or(0, |first| {
                    source.topic.count(first..self.backlog.stored_position())
                });
                outstanding = open.max(delivered.saturating_sub(passed));
            }
        }
        let ahead = self
            .backlog
            .cancelled(source)
            .filter(|offset| *offset < self.backlog.position(source));
        lag = lag.saturating_sub(ahead.count() as u64);
        let settings = &self.definition.settings;
        GroupDetails {
            topic: key.topic.to_string(),
            group: key.listed_name(),
            next_offset: first_open
                .into_iter()
                .chain(first_passed)
                .min()
                .unwrap_or(u64::MAX),
            outstanding,
            lag,
            redelivered: self.progress.redeliveries,
            dead_letters: self.progress.exhausted,
            ack_timeout_ms: settings.ack_timeout_ms,
            max_deliveries: settings.max_deliveries.try_into().unwrap_or(u32::MAX),
            counts: None,
            paused: false,
            members: None,
        }
    }

    /// Counts the cancelled jobs that are stored at or after the consumer's position.
    pub fn cancelled_in_backlog(&self, key: &Key, topics: &Topics) -> u64 {
        let source = self.source(key, topics);
        self.backlog
            .cancelled(source)
            .filter(|offset| *offset >= self.backlog.position(source))
            .count() as u64
    }

    /// Describes the consumer without its members. The lag counts all new records, even if a filter will skip some.
    pub fn status_line(&self, key: &Key, topics: &Topics) -> GroupDetails {
        let (mut line, topic) = (
            self.status_line_to_cursor(key, topics),
            topics.offsets(&key.topic),
        );
        let next = self.backlog.position(self.source(key, topics));
        line.lag += topic
            .count_from(next)
            .saturating_sub(self.cancelled_in_backlog(key, topics));
        line.next_offset = line.next_offset.min(topic.skip_gap(next));
        line
    }

    pub fn config(&self, key: &Key, topics: &Topics) -> GroupConfig {
        let (line, mut config) = (
            self.status_line(key, topics),
            GroupConfig::from(self.definition.settings.clone()),
        );
        (config.topic, config.group, config.next_offset) = (line.topic, line.group, line.next_offset);
        config
    }

    /// Builds the consumer's report at the time `now_ms`. The caller fills in the summary. All times in the report are
    /// times of the replicated clock.
    pub fn report(&self, key: &Key, topics: &Topics, now_ms: u64) -> GroupReport {
        let has_dead_topic = self.definition.rules.has_dead_letters;
        let dead_topic = if has_dead_topic {
            key.dead_topic()
        } else {
            String::new()
        };
        let has_marks = topics
            .get(&dead_topic)
            .is_some_and(|dead| self.marks.belong_to(dead));
        let marks = self
            .marks
            .ranges()
            .iter()
            .rev()
            .take(if has_marks { MAX_RANGES } else { 0 })
            .rev();
        let members = self.holders.iter().filter(|(_, holder)| holder.node.is_some());
        let parked = self.parked_jobs().take(MAX_PARKED);
        let (locked, locked_count) = self.backlog.keys_with_skipped();
        let source = self.source(key, topics);
        GroupReport {
            undelivered_from: self.backlog.position(source),
            pending: self.pending_ranges(now_ms),
            members: members
                .map(|(number, member)| GroupMember {
                    number,
                    address: member.address.as_deref().map(str::to_owned),
                    joined_ms: member.joined_ms.cast_signed(),
                    max_in_flight: member.max_in_flight,
                    received: member.received,
                })
                .collect(),
            events: self.observers.events.0.clone(),
            dead_topic,
            has_lanes: self.definition.settings.lanes > 0,
            config: (self.kind == Kind::Group).then(|| self.config(key, topics)),
            parked: parked
                .map(|(letter, key)| ParkedKey {
                    key: key.to_owned(),
                    waiting: self.backlog.count_waiting_for_key(key, source),
                    offset: letter.offset,
                    dead_offset: letter.dead_offset,
                })
                .collect(),
            locked: locked
                .take(MAX_PARKED)
                .map(|(from, key)| LockedKey {
                    key: key.to_string(),
                    from: *from,
                })
                .collect(),
            locked_count: locked_count as u64,
            given_up: self
                .nats
                .kept_offsets()
                .iter()
                .rev()
                .take(if self.progress.exhausted > 0 {
                    MAX_PARKED
                } else {
                    0
                })
                .copied()
                .collect(),
            open_letters: Some(self.open_letter_count(key, topics)),
            settled: marks.map(|(&first, &last)| OffsetRange { first, last }).collect(),
            ..GroupReport::default()
        }
    }
}

//! Decides whether messages may be stored, without changing the state.
//!
//! An atomic batch is stored whole or not at all, so all its records are checked first. `NeededCapacity` adds up the room that the
//! earlier records will need, so that the batch as a whole stays within the limits.

use std::{
    borrow::Cow,
    collections::{BTreeMap, BTreeSet},
};

use wiber_protocol::{
    chat::op::{ChatOp, Notice},
    job::FLOWS_FORMAT,
    job_op::{JobOutcome, Terms},
    record::Record,
    rpc::PublishOutcome,
    topic_op::Discard,
};

use crate::{
    Command, DueTime, Key, State, Topic, format_refusal,
    ids::{content_hash, without_trace},
};

/// The running job that has sent an atomic batch, together with its acknowledgement or with a step. New jobs in the
/// batch are allowed to reuse this job's unique name.
#[derive(Clone, Copy)]
pub(super) struct SendingJob<'a> {
    pub queue: &'a str,
    pub offset: u64,
    /// Whether the batch also ends the job that sent it. If not, a new job with the same unique name has to wait for
    /// that job to end.
    pub ends: bool,
}

/// The capacity that an atomic batch needs under each limit, summed over the records checked so far.
#[derive(Default)]
pub(super) struct NeededCapacity<'a> {
    /// Whether an atomic batch is being checked, rather than a single record.
    pub(super) is_batch: bool,
    /// Whether the record is a job's result for `results.<queue>`. A result counts towards the limit on ended jobs,
    /// instead of the limit on records with a key or a time to live.
    is_result: bool,
    new_topics: BTreeSet<&'a str>,
    tracked: u64,
    delayed: u64,
    /// The number of delayed jobs that the batch will replace. The next field, `cancelled`, is an upper bound for the
    /// other jobs that it will replace.
    pub(super) freed_delayed: u64,
    pub(super) cancelled: usize,
    pub(super) author: Option<SendingJob<'a>>,
    /// `(records, bytes)` that each topic will have. Only topics that refuse new records when full are listed.
    sizes: BTreeMap<&'a str, (u64, u64)>,
    /// The `(topic, key)` pairs that the batch has written so far to topics with `keep_per_key`. In such a topic, a new
    /// record can free space by replacing an older one. This set keeps a repeated key from counting that space twice.
    keys: BTreeSet<(&'a str, &'a str)>,
    /// How many messages each subject will have after the batch. Filled only if the stream refuses new messages once a
    /// subject is full.
    pub(super) subjects: BTreeMap<&'a str, u64>,
}

impl NeededCapacity<'_> {
    pub(super) fn for_job_result() -> Self {
        Self {
            is_result: true,
            ..Self::default()
        }
    }

    /// Returns how many records `topic` would have after the batch. Only topics that refuse records when full are
    /// counted, so the result is `None` for any other topic.
    pub(super) fn records_after_batch(&self, topic: &str) -> Option<u64> {
        self.sizes.get(topic).map(|(records, _)| *records)
    }
}

impl State {
    /// Checks an atomic batch. Returns `None` if all its records can be stored, or else the outcome of each refused
    /// record.
    ///
    /// Expected offsets are compared with the state before the batch. A duplicate job does not fail the batch. Records
    /// that `is_optional` accepts are exempt from the limits.
    pub(super) fn batch_refusal<'a>(
        &self,
        records: impl IntoIterator<Item = &'a Record>,
        author: Option<SendingJob<'a>>,
        is_optional: impl Fn(&Record) -> bool,
    ) -> Option<Vec<PublishOutcome>> {
        let mut claims = NeededCapacity {
            is_batch: true,
            author,
            ..NeededCapacity::default()
        };
        let mut ids = BTreeMap::new();
        let refusals = records.into_iter().map(|record| {
            let is_too_early = record.extras().delay.is_some() && !self.format.at_least(4);
            if Command::classify(record) != Command::Publish || is_too_early {
                Some(PublishOutcome::BatchRefused)
            } else if record.client_id
                && let Some(first) = ids.insert((&record.topic, &record.id), record)
            {
                let is_same_job = enqueue_options(record).is_some_and(|terms| !terms.is_sole)
                    && content_hash(&self.dedup_form(first)) == content_hash(&self.dedup_form(record));
                (!is_same_job).then_some(PublishOutcome::Conflict)
            } else if is_optional(record) {
                None
            } else {
                self.refusal(record, &mut claims)
            }
        });
        let refusals: Vec<_> = refusals.collect();
        let outcomes = refusals
            .iter()
            .map(|refusal| refusal.unwrap_or(PublishOutcome::BatchRefused));
        refusals
            .iter()
            .flatten()
            .any(|refusal| !is_duplicate(*refusal))
            .then(|| outcomes.collect())
    }

    /// Returns the reason to refuse a message, or `None` to store it. The id is checked before conditions such as an
    /// expected offset. So a retry of a stored message is reported as a duplicate, not as a failed condition.
    pub(super) fn refusal<'a>(
        &self,
        record: &'a Record,
        claims: &mut NeededCapacity<'a>,
    ) -> Option<PublishOutcome> {
        let extras = record.extras();
        if let Some(refusal) = format_refusal(record, self.format.number) {
            return Some(refusal);
        }
        if (self.sweeps.is_deleting(&record.topic)
            || self.restores.is_restoring(&record.topic)
            || self.rooms.is_filling(&record.topic))
            && matches!(Command::classify(record), Command::Publish | Command::Note { .. })
        {
            return Some(PublishOutcome::TopicBusy);
        }
        // Dead letters are exempt from the stream's rules. A dead letter carries a `stream_message` only to preserve
        // the headers of the original message.
        if let Some(message) = &extras.stream_message
            && !Command::classify(record).is_dead_letter()
        {
            return self.stream_refusal(record, message, claims);
        }
        if let Some(origin) = extras.releases {
            let waiting = self.delayed.get(&record.topic, &record.id);
            // Do not release a delayed job that is waiting for another job with the same unique name. This happens in a
            // race: after the leader found this job due, the other job was retried and took the name back.
            let is_held = |due| due == DueTime::NEVER && self.format.at_least(FLOWS_FORMAT);
            return waiting
                .is_none_or(|waiting| waiting.origin != origin || is_held(waiting.due))
                .then_some(PublishOutcome::NotDelayed);
        }
        if let Command::DeadLetter { topic, group, offset } = Command::classify(record)
            && let Some(outcome) = self.dead_letter_refusal(topic, group, offset)
        {
            return Some(outcome);
        }
        if let Some(&ChatOp::Delete(Notice { target, created, .. })) = extras.chat_op.as_deref()
            && Command::classify(record) == Command::Publish
        {
            return self.deletion_refusal(&record.topic, target, created);
        }
        let topic = self.topics.get(&record.topic);
        let of_id = match enqueue_options(record) {
            Some(terms) => self.job_refusal(record, terms, claims),
            None => self.duplicate_outcome(record, topic),
        };
        of_id
            .filter(|outcome| *outcome != PublishOutcome::Expired || !is_searched(record))
            .or_else(|| self.work_queue_refusal(record))
            .or_else(|| self.marker_refusal(record))
            .or_else(|| self.event_job_refusal(record))
            .or_else(|| self.send_refusal(record, topic))
            .or_else(|| unmet_expectation(record, topic))
            .or_else(|| self.exceeded_limit(record, topic, claims))
    }

    fn dead_letter_refusal(&self, topic: &str, group: &str, offset: u64) -> Option<PublishOutcome> {
        if self.format.at_least(3) {
            self.consumers
                .dead_letter_refusal(&Key::from_listed_name(topic, group), offset, self.clock_ms)
        } else {
            self.groups.dead_letter_refusal(topic, group, offset)
        }
    }

    /// Returns `record` as deduplication compares it: without its trace headers from log format 4 on, and unchanged
    /// before.
    pub(super) fn dedup_form<'a>(&self, record: &'a Record) -> Cow<'a, Record> {
        if self.format.at_least(4) {
            without_trace(record)
        } else {
            Cow::Borrowed(record)
        }
    }

    /// Returns the outcome for a record whose id is already in the dedup window, or `None` for a new id.
    ///
    /// The window's entries include trace headers only if they were stored before log format 4. So this first compares
    /// the record as it is, and after a conflict tries again with its `dedup_form`.
    pub(super) fn duplicate_outcome(&self, record: &Record, topic: Option<&Topic>) -> Option<PublishOutcome> {
        match self.exact_duplicate_outcome(record, topic)? {
            PublishOutcome::Conflict => self.exact_duplicate_outcome(&self.dedup_form(record), topic),
            outcome => Some(outcome),
        }
    }

    /// Returns whether the same message is already stored under the id of `record`.
    pub fn is_stored_message(&self, record: &Record) -> bool {
        let known = self.duplicate_outcome(record, self.topics.get(&record.topic));
        matches!(known, Some(PublishOutcome::Duplicate { .. }))
    }

    fn exact_duplicate_outcome(&self, record: &Record, topic: Option<&Topic>) -> Option<PublishOutcome> {
        if record.extras().may_wait()
            && let Some(waiting) = self.delayed.get(&record.topic, &record.id)
        {
            let is_retry = waiting.content == content_hash(record);
            return Some(if is_retry {
                PublishOutcome::Duplicate { offset: 0 }
            } else {
                PublishOutcome::Conflict
            });
        }
        // If this id belongs to a delayed message that was cancelled, answer `Conflict`. The answer `Duplicate` would
        // report success for a message that will never be delivered.
        if record.extras().delay.is_some() && self.is_cancelled(&record.topic, &record.id) {
            return Some(PublishOutcome::Conflict);
        }
        let scope = topic?.id_scope();
        record
            .client_id
            .then(|| self.ids.window.known_outcome(record, scope))?
    }

    /// Returns whether `record` is cheap to track (see [`crate::Row::is_light`]). All such *light* records of one key
    /// count as one towards the cluster's limit on records with a key or a time to live.
    pub(super) fn is_light(&self, record: &Record) -> bool {
        let extras = record.extras();
        let is_subject =
            || self.format.at_least(3) && extras.key.is_some() && self.streams.get(&record.topic).is_some();
        extras.ttl_ms.is_none()
            && !extras.ends_key
            && (is_subject() || self.topics.get(&record.topic).is_some_and(Topic::deletes_done))
    }

    /// Adds one delayed record to `claims`, the capacity that the batch needs. Returns whether the cluster's limit on
    /// delayed records still holds.
    pub(super) fn reserve_delayed_capacity(&self, claims: &mut NeededCapacity<'_>) -> bool {
        claims.delayed += 1;
        self.delayed.count() + claims.delayed
            <= self
                .cluster_limits()
                .delayed_records
                .saturating_add(claims.freed_delayed)
    }

    pub(super) fn exceeded_limit<'a>(
        &self,
        record: &'a Record,
        topic: Option<&Topic>,
        claims: &mut NeededCapacity<'a>,
    ) -> Option<PublishOutcome> {
        let (extras, limits) = (record.extras(), self.cluster_limits());
        let topic = topic.filter(|topic| topic.exists());
        if topic.is_none() {
            claims.new_topics.insert(&record.topic);
            if (self.topics.len() + claims.new_topics.len()) as u64 > limits.topics
                || self.has_too_many_untold_chats() && self.is_chat(&record.topic)
            {
                return Some(PublishOutcome::TooManyTopics);
            }
        }
        if extras.delay.is_some() && !self.reserve_delayed_capacity(claims) {
            return Some(PublishOutcome::TooManyDelayed);
        }
        let displaced = topic.and_then(|topic| displaced_bytes(record, topic, claims));
        if topic.map_or(extras.is_tracked(), |topic| {
            extras.is_tracked()
                || (topic.needs_row(record, self.streams.time.has_unreliable_dates())
                    && !topic.deletes_done())
        }) && displaced.is_none()
            && !claims.is_result
        {
            claims.tracked += 1;
            if self.topics.totals().limited_records + claims.tracked > limits.tracked_records {
                let known = topic.and_then(|topic| topic.table()?.offsets_of_key(extras.key.as_deref()?));
                if known.is_none() || !self.is_light(record) {
                    return Some(PublishOutcome::TooManyTracked);
                }
            }
        }
        let is_full = !Command::classify(record).is_dead_letter()
            && !fits_topic_limits(record, topic?, displaced, claims);
        is_full.then_some(PublishOutcome::TopicFull)
    }
}

/// Returns whether a node has searched the log for an earlier copy of `record`. Its id then cannot be too old.
fn is_searched(record: &Record) -> bool {
    record.extras().seen().is_some()
}

/// Returns the enqueue options of a new job. Returns `None` for a later copy of the job, such as its dead letter.
pub(super) fn enqueue_options(record: &Record) -> Option<&Terms> {
    record
        .extras()
        .terms()
        .filter(|_| Command::classify(record) == Command::Publish)
}

/// Returns whether `outcome` says that a job with the same id or unique name already exists.
pub(super) fn is_duplicate(outcome: PublishOutcome) -> bool {
    matches!(
        outcome,
        PublishOutcome::Job(JobOutcome::Repeated { .. } | JobOutcome::Kept { .. })
    )
}

fn unmet_expectation(record: &Record, topic: Option<&Topic>) -> Option<PublishOutcome> {
    let end = topic.map_or(0, |topic| topic.high_watermark);
    if record.expect.is_some_and(|expected| expected != end) {
        return Some(PublishOutcome::OffsetMismatch { end });
    }
    let (expected, key) = (record.extras().expect_key?, record.extras().key.as_deref()?);
    let offset = topic
        .and_then(|topic| topic.table()?.current_value(key))
        .map_or(0, |row| row.offset);
    (offset != expected).then_some(PublishOutcome::KeyMismatch { offset })
}

/// Returns the size of the stored record that `record` replaces because of `keep_per_key`.
fn displaced_bytes<'a>(record: &'a Record, topic: &Topic, claims: &mut NeededCapacity<'a>) -> Option<u64> {
    let extras = record.extras();
    let (key, keep, table) = (
        extras.key.as_deref()?,
        topic.effective_settings().keep_per_key?,
        topic.table()?,
    );
    let is_claimed = claims.is_batch && !claims.keys.insert((&record.topic, key));
    if is_claimed || (!extras.ends_key && table.version_count(key) < keep) {
        return None;
    }
    Some(table.get(table.versions(key).next()?)?.bytes.into())
}

fn fits_topic_limits<'a>(
    record: &'a Record,
    topic: &Topic,
    displaced_bytes: Option<u64>,
    claims: &mut NeededCapacity<'a>,
) -> bool {
    let (bounds, size) = (topic.effective_settings(), record.stored_bytes() as u64);
    if bounds.discard == Discard::Old {
        return bounds.max_bytes.is_none_or(|max| size <= max);
    }
    let (records, bytes) = claims
        .sizes
        .entry(&record.topic)
        .or_insert((topic.records(), topic.bytes()));
    *records += u64::from(displaced_bytes.is_none());
    *bytes = *bytes + size - displaced_bytes.unwrap_or(0);
    // Accept a record that does not make the topic larger, even if the topic is over its limit. A topic can be over a
    // limit that was lowered.
    bounds
        .max_records
        .is_none_or(|max| *records <= max.max(topic.records()))
        && bounds
            .max_bytes
            .is_none_or(|max| *bytes <= max.max(topic.bytes()))
}

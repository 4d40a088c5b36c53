//! Dead letters: when a record needs one, and how it is redriven or dropped.
//!
//! The state has no bodies, so the leader reads an exhausted record and publishes its copy. That one record stores the dead
//! letter and finishes the original. A redrive deletes nothing: it marks the dead letter, and makes the original's offset
//! pending again. If the original is deleted, the dead letter stands in for it.

use std::{collections::BTreeMap, sync::Arc};

use wiber_protocol::{
    group_op::MAX_GROUP_BYTES,
    group_report::GroupEventKind as Event,
    jobs::JobState,
    life::LifeStepKind as Step,
    record::MAX_TOPIC_BYTES,
    settings::TopicPolicy,
    stream_op::AckPolicy,
    work_op::{Letter, WorkOutcome},
};

use super::{
    Consumer, Consumers, Env, Key, Kind, Source,
    dispatch::Context,
    pending::Rare,
    pending::{Pending, Place},
};
use crate::{Topic, Topics};

/// The length of the hash in a shortened name, in hexadecimal digits.
const HASH_DIGITS: usize = 16;
/// Maximum number of separate ranges of marks.
const MAX_MARKED_RANGES: usize = 65_536;
/// The description of a dead-letter topic that has settings only to be spared by the cluster's retention.
const PINNED: &str = "kept while redriven or parked records need these dead letters";

fn pinned() -> TopicPolicy {
    let mut pinned = TopicPolicy::DEFAULT;
    PINNED.clone_into(&mut pinned.description);
    pinned
}

/// Returns whether these are no user's settings, but only spare a dead-letter topic the cluster's retention.
pub(crate) fn is_pinned(settings: &TopicPolicy) -> bool {
    settings.description == PINNED && *settings == pinned()
}

/// Returns the name of a group's dead-letter topic: `dead.<topic>.<group>`. If the name is too long, a hash replaces
/// the end of `<topic>`, and also of the long name of a NATS consumer.
pub fn dead_letter_topic(topic: &str, group: &str) -> String {
    let name = format!("dead.{topic}.{group}");
    if name.len() <= MAX_TOPIC_BYTES {
        return name;
    }
    let shortened = |text: &str, bytes: usize| {
        if text.len() <= bytes {
            return text.to_owned();
        }
        let (kept, hash) = (
            text.floor_char_boundary(bytes - "~".len() - HASH_DIGITS),
            blake3::hash(text.as_bytes()).to_hex(),
        );
        format!("{}~{}", &text[..kept], &hash[..HASH_DIGITS])
    };
    let group = shortened(group, MAX_GROUP_BYTES);
    format!(
        "dead.{}.{group}",
        shortened(topic, MAX_TOPIC_BYTES - "dead..".len() - group.len())
    )
}

/// Why a delivery failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    Timeout,
    Nacked,
    MemberLeft,
    Rejected,
    Deferred,
}

impl Failure {
    /// Returns the header `dead-reason`. The cause is unknown if the node of the last member was lost.
    pub fn reason(failure: Option<Self>) -> &'static str {
        match failure {
            Some(Self::Timeout) => "ack_timeout",
            Some(Self::Nacked) => "nack",
            Some(Self::MemberLeft) => "member_left",
            Some(Self::Rejected) => "reject",
            Some(Self::Deferred) | None => "not_acknowledged",
        }
    }
}

/// A record that needs its dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DueLetter {
    pub offset: u64,
    pub attempts: u64,
    pub failure: Option<Failure>,
    pub error: Option<Arc<str>>,
}

/// The dead letters that were redriven or dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Marks {
    /// The [`Topic::created_index`] of the dead-letter topic to which the offsets belong.
    pub scope: u64,
    /// The last offset of each range by its first.
    pub ranges: BTreeMap<u64, u64>,
    /// The number of marks, including those of deleted dead letters, and without those of inherited ones.
    pub count: u64,
    /// The dead letters up to this offset are older than the consumer. Its deleted namesake may have settled them, so only a
    /// request that names them concerns them. It is 0 before log format 4.
    pub inherited: u64,
}

impl Marks {
    /// Counts the stored dead letters that have no mark and are not inherited.
    pub(super) fn unmarked_in(&self, dead: &Topic) -> u64 {
        if self.scope != dead.created_index {
            return dead.records();
        }
        let own = |first: u64, last: u64| dead.count(first.max(self.inherited + 1)..last + 1);
        let marked = self.ranges.iter().map(|(first, last)| own(*first, *last));
        own(0, dead.high_watermark) - marked.sum::<u64>()
    }

    /// Returns the last offset of the range that contains `offset`.
    fn end_of_range(&self, offset: u64) -> Option<u64> {
        let (_, last) = self.ranges.range(..=offset).next_back()?;
        Some(*last).filter(|last| *last >= offset)
    }

    fn insert(&mut self, offset: u64) {
        let last = self.ranges.remove(&(offset + 1)).unwrap_or(offset);
        let before = self
            .ranges
            .range(..offset)
            .next_back()
            .filter(|(_, end)| **end + 1 == offset);
        self.ranges
            .insert(before.map_or(offset, |(first, _)| *first), last);
        self.count += u64::from(offset > self.inherited);
    }
}

impl Consumer {
    /// Returns the records whose dead letters are due.
    pub fn due_letters(&self, now_ms: u64) -> impl Iterator<Item = DueLetter> {
        let due = self
            .out_of_attempts
            .iter()
            .take_while(move |(due_ms, _)| *due_ms <= now_ms);
        due.map(|&(_, offset)| {
            let pending = &self.pending[&offset];
            DueLetter {
                offset,
                attempts: pending.attempts,
                failure: pending
                    .failure
                    .or((self.kind == Kind::Nats).then_some(Failure::Timeout)),
                error: pending.error.clone(),
            }
        })
    }

    pub fn needs_dead_letter(&self, offset: u64, now_ms: u64) -> bool {
        let pending = self.pending.get(&offset);
        pending.is_some_and(|pending| {
            pending.due_ms <= now_ms && self.out_of_attempts.contains(&(pending.due_ms, offset))
        })
    }

    /// Returns the first offset of the topic `dead` from `offset` on that is not inherited, and was neither redriven nor dropped.
    pub fn next_unsettled(&self, dead: &Topic, offset: u64) -> u64 {
        if self.marks.scope != dead.created_index {
            return offset;
        }
        let offset = offset.max(self.marks.inherited + 1);
        self.marks.end_of_range(offset).map_or(offset, |last| last + 1)
    }

    /// Notes the dead letters that a new consumer finds.
    pub(super) fn inherit_letters(&mut self, key: &Key, env: Env<'_>) {
        let dead = env
            .now
            .format
            .at_least(4)
            .then(|| env.topics.get(&key.dead_topic()));
        if let Some(dead) = dead.flatten() {
            (self.marks.scope, self.marks.inherited) = (dead.created_index, dead.high_watermark);
        }
    }

    /// Returns the parked records.
    pub fn parked(&self) -> impl Iterator<Item = (Letter, &str)> {
        self.parked.iter().map(|&offset| {
            let pending = &self.pending[&offset];
            (
                Letter {
                    dead_offset: pending.copy.unwrap_or(0),
                    offset,
                },
                pending.key.as_deref().unwrap_or_default(),
            )
        })
    }

    /// Notes that the record at `offset` has its dead letter, which is the newest record of `dead`.
    pub(super) fn note_dead_letter(&mut self, offset: u64, dead: &Topic, context: &Context<'_>) {
        self.enter_scope(dead);
        self.exhausted += 1;
        self.count_letter(offset, dead);
        self.remember_timeout(offset, context);
        if let Some(step) = self.remember(Step::DeadLettered, offset, context) {
            step.number = dead.high_watermark;
        }
        self.note(context.date_ms, Event::DeadLettered, [0, 0], offset);
        if self.definition.holds()
            && self
                .pending
                .get(&offset)
                .is_some_and(|pending| pending.key.is_some())
        {
            self.change(offset, |pending| {
                (pending.place, pending.copy) = (Place::Parked, Some(dead.high_watermark));
            });
        } else {
            self.finish(offset, context.source);
        }
    }

    /// Forgets the offsets of an earlier dead-letter topic, and the marks of deleted dead letters.
    fn enter_scope(&mut self, dead: &Topic) {
        if std::mem::replace(&mut self.marks.scope, dead.created_index) != dead.created_index {
            self.marks.ranges.clear();
            self.marks.inherited = 0;
            if self.copies > 0 {
                self.reindex(0, |pending| pending.copy = None);
            }
            if let Some(ledger) = &mut self.ledger {
                ledger.letters = crate::paged::Paged::default();
            }
        }
        while let Some(first) = self
            .marks
            .ranges
            .first_entry()
            .filter(|first| *first.get() < dead.log_start_offset)
        {
            first.remove();
        }
    }

    /// Marks the dead letters that have no mark yet, and with `redrives` makes their records pending.
    pub(super) fn settle<'a>(
        &mut self,
        letters: impl Iterator<Item = &'a Letter>,
        redrives: bool,
        dead: Option<&Topic>,
        context: &Context<'_>,
    ) -> WorkOutcome {
        let (source, mut count) = (
            Source {
                dead,
                ..context.source
            },
            0,
        );
        if let Some(dead) = dead {
            self.enter_scope(dead);
        }
        if self.marks.ranges.len() >= MAX_MARKED_RANGES {
            return WorkOutcome::TooManyMarks;
        }
        for &letter in letters {
            let Letter { dead_offset, offset } = letter;
            if letter.is_given_up() {
                if redrives && self.load().pending >= self.definition.max_pending {
                    return WorkOutcome::Full(count);
                }
                count += u64::from(self.settle_given_up(offset, redrives, context));
                continue;
            }
            let is_stored = dead.is_some_and(|dead| dead.size_of(dead_offset).is_some());
            let is_parked = self.parked.contains(&offset);
            if (is_stored && self.marks.end_of_range(dead_offset).is_some()) || !(is_stored || is_parked) {
                continue;
            }
            let copy = is_stored.then_some(dead_offset);
            let is_requeued = redrives && (is_parked || self.needs_redrive(offset, source));
            if is_requeued && !is_parked && self.load().pending >= self.definition.max_pending {
                return WorkOutcome::Full(count);
            }
            self.count_settled(offset, copy);
            if is_requeued {
                self.requeue(offset, copy, source);
            } else {
                if !redrives && is_parked && (!is_stored || self.copy_of(offset) == copy) {
                    self.finish(offset, source);
                }
                if let Some(ledger) = &mut self.ledger {
                    // A redriven job that is on its way anyhow is counted already.
                    (ledger.cancelled, ledger.jobs) = (
                        ledger.cancelled + u64::from(!redrives),
                        ledger.jobs - i64::from(redrives),
                    );
                    ledger.news.letters.extend(copy);
                }
            }
            self.remember(
                if redrives { Step::Redriven } else { Step::Dropped },
                offset,
                context,
            );
            if is_stored {
                self.marks.insert(dead_offset);
            }
            count += 1;
        }
        WorkOutcome::Done(count)
    }

    /// Marks the dead letters of the jobs that run again because the group is moved to `next`, so that no job has two states.
    pub(super) fn settle_from(&mut self, next: u64, source: Source<'_>) {
        let letters = self.ledger.iter().flat_map(|ledger| ledger.letters.range(next..));
        let again = letters
            .filter(|(offset, _)| source.topic.size_of(**offset).is_some() && self.selects(**offset, source));
        for (offset, letter) in again
            .map(|(offset, letter)| (*offset, *letter))
            .collect::<Vec<_>>()
        {
            self.count_settled(offset, Some(letter));
            self.marks.insert(letter);
            if let Some(ledger) = &mut self.ledger {
                ledger.news.letters.push(letter);
            }
        }
    }

    /// Returns the messages from `first` on that a NATS consumer has given up without a dead letter.
    pub fn given_up(&self, first: u64) -> impl Iterator<Item = u64> {
        let are_dead = self.definition.ack_policy != AckPolicy::None;
        self.kept.range(first..).copied().take_while(move |_| are_dead)
    }

    /// Redrives or drops one of [`Self::given_up`]. Returns `false` if it is none of them.
    fn settle_given_up(&mut self, offset: u64, redrives: bool, context: &Context<'_>) -> bool {
        if self.ledger.is_none() || self.given_up(offset).next() != Some(offset) {
            return false;
        }
        self.kept.remove(&offset);
        if redrives {
            self.requeue(offset, None, context.source);
            self.remember(Step::Redriven, offset, context);
        } else {
            self.count_kept_end(offset, JobState::Cancelled);
        }
        true
    }

    /// Returns the open dead letters of those of these jobs that are dead, and the scope of their offsets.
    pub fn letters_of(&self, offsets: &[u64]) -> (Vec<Letter>, u64) {
        let letter = |&offset| {
            let known = self
                .ledger
                .as_ref()
                .and_then(|ledger| ledger.letters.get(&offset).copied());
            let parked = self
                .parked
                .contains(&offset)
                .then(|| self.copy_of(offset).unwrap_or(0));
            if self.given_up(offset).next() == Some(offset) {
                return Some(Letter::given_up(offset));
            }
            Some(Letter {
                dead_offset: parked.or(known)?,
                offset,
            })
        };
        (offsets.iter().filter_map(letter).collect(), self.marks.scope)
    }

    /// Returns whether `dead` has a letter of a deleted namesake that may be neither redriven nor dropped.
    pub fn inherits_open_letter(&self, dead: &Topic) -> bool {
        const MOST_VISITS: usize = 256;
        let stored = std::iter::successors(dead.next_stored(0), |offset| dead.next_stored(offset + 1));
        let mut inherited = stored
            .take_while(|offset| *offset <= self.marks.inherited)
            .take(MOST_VISITS);
        self.marks.scope == dead.created_index
            && inherited.any(|offset| !dead.is_ended(offset) && self.marks.end_of_range(offset).is_none())
    }

    /// Returns false for a record that is on its way anyhow, because the group was moved back.
    fn needs_redrive(&self, offset: u64, source: Source<'_>) -> bool {
        let is_ahead = offset >= self.next && source.topic.size_of(offset).is_some();
        offset > 0 && !is_ahead && !self.is_passed(offset, source) && !self.pending.contains_key(&offset)
    }

    /// Makes a record pending from attempt 1.
    pub(super) fn requeue(&mut self, offset: u64, copy: Option<u64>, source: Source<'_>) {
        let key = self.take(offset).and_then(|parked| parked.rare?.key);
        let own = key.as_ref().or_else(|| source.key_of(offset, copy));
        let lane = self
            .lanes
            .as_mut()
            .map_or(0, |lanes| lanes.place(own.map(AsRef::as_ref)));
        self.put(
            offset,
            Pending {
                sequence: self.delivered.0 + 1,
                lane,
                rare: Rare {
                    key,
                    error: None,
                    copy,
                }
                .boxed(),
                ..Pending::default()
            },
        );
        if self.definition.by_key() {
            self.lock_or_queue(offset, source);
        }
    }
}

impl Consumers {
    /// Spares dead-letter topics the cluster's retention while records need them, and no longer. A topic with settings of
    /// its own keeps these.
    /// Retention has reached the entry `expired`.
    pub(crate) fn pin_dead_letters(&mut self, topics: &mut Topics, expired: Option<u64>) {
        for name in std::mem::take(&mut self.summary.changed_pins) {
            let Some(topic) = topics.existing(&name) else {
                continue;
            };
            let is_needed = self.summary.pins.contains_key(&name);
            if is_needed && topic.settings().is_none() {
                topics.edit(&name, 0, |topic| topic.configure(pinned()));
            } else if !is_needed && topic.settings().is_some_and(is_pinned) {
                topics.edit(&name, 0, |topic| topic.follow_retention(expired));
            }
        }
    }
}

//! All topics by name. Every change uses [`Topics::edit`], which keeps the totals and the timers up to date. So nothing
//! has to poll the topics, and an idle topic costs no work.
//!
//! In this module, a job's result is called *released* if it is stored in the topic `results.<queue>`.

mod changes;
mod expiry;
mod omitted;
pub(crate) mod saving;
mod summary;

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Bound,
    sync::Arc,
};

use wiber_protocol::{
    chat::{conversation::MARKERS_TOPIC, people::REMOVALS_TOPIC},
    job_op::NOTES_TOPIC,
    pattern::Pattern,
    status::STATUS_TOPICS,
};

pub use self::summary::Totals;
use self::{
    omitted::Omitted,
    summary::{Deleter, Summary, SummaryRow},
};
use crate::{ConversationIndex, Invariant, RowTable, Topic, invariant::CheckResult, trims::RecentTrims};

/// A deleted topic remembers its last offset for this long, in milliseconds of the replicated clock.
pub const DELETED_TOPIC_TTL_MS: u64 = 7 * 24 * 60 * 60 * 1000;

/// Returns whether a topic is internal to Wiber. Listings and patterns leave out such topics.
pub fn is_hidden(topic: &str) -> bool {
    topic == NOTES_TOPIC || topic == MARKERS_TOPIC || topic == REMOVALS_TOPIC
}

/// All topics.
#[derive(Clone, Debug, Default)]
pub struct Topics {
    /// The topics are boxed, so that unused capacity in the B-tree's nodes wastes little memory.
    by_name: BTreeMap<Arc<str>, Box<Topic>>,
    summary: Summary,
    /// The topics that have changed since the current index segment began.
    changed: Vec<Arc<str>>,
    /// Whether a topic remembers why its records were deleted. True from log format 4 on.
    pub(crate) notes_causes: bool,
    /// Whether new topics are [compact](Topic::is_compact). True from log format 8 on.
    pub(crate) creates_compact: bool,
    omitted: Omitted,
    /// The topics that lost records in the current entry. Each value lists the offsets that were deleted from the
    /// middle of the topic. Offsets deleted from the topic's start are not listed.
    losses: BTreeMap<Arc<str>, Vec<u64>>,
    /// Like `losses`, for records that were deleted because consumers are done with them.
    pub(crate) consumed: Vec<(Arc<str>, Vec<u64>)>,
    /// The topics that have lost records other than orphans and ended jobs, until the current entry reports them.
    pub(crate) shrunk: Vec<Arc<str>>,
    /// The same for those whose first offset has moved, with the offsets that it has passed.
    pub(crate) emptied: Vec<(Arc<str>, std::ops::Range<u64>)>,
    /// The discarded tables of purged or deleted topics, until [`Self::take_garbage`] takes them.
    garbage: Vec<RowTable>,
    pub(crate) trims: RecentTrims,
}

impl Topics {
    /// Returns a topic, even a deleted one that still remembers its offsets (see [`Topic::exists`]).
    pub fn get(&self, name: &str) -> Option<&Topic> {
        let topic = self.by_name.get(name);
        if topic.is_none() {
            self.omitted.note_lookup(name);
        }
        topic.map(Box::as_ref)
    }

    pub(crate) fn table(&self, name: &str) -> Option<&RowTable> {
        self.get(name)?.table()
    }

    /// Returns a topic that is not deleted.
    pub fn existing(&self, name: &str) -> Option<&Topic> {
        self.get(name).filter(|topic| topic.exists())
    }

    /// Returns the time of the oldest remembered deletion, if at least `count` deleted topics are remembered.
    pub(crate) fn oldest_deletion_among(&self, count: u64) -> Option<u64> {
        let deleted = &self.summary.deleted;
        deleted
            .first()
            .filter(|_| deleted.len() as u64 >= count)
            .map(|(at_ms, _)| *at_ms)
    }

    pub(crate) fn newest_deletion_ms(&self) -> Option<u64> {
        self.summary.deleted.last().map(|(at_ms, _)| *at_ms)
    }

    pub fn conversation_index(&self) -> &ConversationIndex {
        &self.summary.people
    }

    /// Returns the number of topics that a listing shows.
    pub fn listed_count(&self) -> usize {
        let hidden = [MARKERS_TOPIC, REMOVALS_TOPIC].map(|name| self.existing(name));
        self.len() - hidden.iter().flatten().count()
    }

    /// Returns the number of topics that count towards the cluster's limit. Unlike `listed_count`, this includes the
    /// hidden topics that store the read markers and the removed users.
    pub fn len(&self) -> usize {
        self.by_name.len() + self.omitted.len()
            - self.summary.deleted.len()
            - usize::from(self.by_name.contains_key(NOTES_TOPIC))
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn totals(&self) -> Totals {
        self.summary.totals
    }

    /// Returns a counter that grows by about the weight of each deleted record. It starts anew when the state is loaded.
    pub fn deleted_weight(&self) -> u64 {
        self.summary.deleted_weight
    }

    /// Returns the topics whose oldest span must be split, because their limits or the cluster's retention apply to it.
    pub fn needing_split(&self, has_retention: bool) -> impl Iterator<Item = &Arc<str>> {
        let merged = self.summary.merged.iter();
        merged
            .take_while(move |(deleter, _)| has_retention || *deleter == Deleter::OwnLimits)
            .map(|(_, name)| name)
    }

    /// Returns the topics after the named one that [may have orphans](Topic::may_have_orphans), sorted.
    pub fn orphaned_after(&self, name: &str) -> impl Iterator<Item = &Arc<str>> {
        let later = (self.summary.orphaned).range((Bound::Excluded(((), name.into())), Bound::Unbounded));
        later.map(|((), name)| name)
    }

    /// Returns whether the oldest span of any topic without settings is merged.
    pub fn has_merged_retained_spans(&self) -> bool {
        (self.summary.merged.last()).is_some_and(|(deleter, _)| *deleter == Deleter::ClusterRetention)
    }

    /// Returns the omitted topics that this state was asked for. If there are any, the state is wrong.
    pub fn missed_names(&self) -> BTreeSet<String> {
        self.omitted.missed()
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.omitted.len() > 0
    }

    /// Returns the existing topics, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &Topic)> {
        let all = self
            .starting_at(Bound::Unbounded)
            .filter(|(_, topic)| topic.exists());
        all.map(|(name, topic)| (&**name, topic))
    }

    /// Returns the topics from this name on, including deleted ones.
    pub fn starting_at<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Topic)> + use<'a> {
        self.all_starting_at(start).filter(|(name, _)| !is_hidden(name))
    }

    /// Like [`Self::starting_at`], but includes the hidden topics.
    pub fn all_starting_at<'a>(
        &'a self,
        start: Bound<&str>,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Topic)> + use<'a> {
        let topics = self.by_name.range::<str, _>((start, Bound::Unbounded));
        topics.map(|(name, topic)| (name, &**topic))
    }

    /// Returns the topics whose names begin with the pattern's literal prefix, including deleted topics. The caller
    /// must still match each name against the whole pattern.
    pub fn candidates(&self, pattern: &Pattern) -> impl Iterator<Item = (&Arc<str>, &Topic)> {
        let prefix = pattern.prefix();
        self.starting_at(Bound::Included(prefix))
            .take_while(move |(name, _)| name.starts_with(prefix))
    }

    /// Returns the [`STATUS_TOPICS`] topics that were written last, the latest one first.
    pub fn recently_written(&self) -> impl Iterator<Item = (&str, &Topic)> {
        let names = self.summary.latest.iter().take(STATUS_TOPICS);
        names.filter_map(|(_, name)| Some((&**name, self.get(name)?)))
    }

    pub fn high_watermark(&self, name: &str) -> u64 {
        self.get(name).map_or(0, |topic| topic.high_watermark)
    }

    pub fn next_offset(&self, name: &str) -> u64 {
        self.high_watermark(name) + 1
    }

    pub fn log_start_offset(&self, name: &str) -> u64 {
        self.get(name).map_or(1, |topic| topic.log_start_offset)
    }

    pub(crate) fn check(&self) -> CheckResult {
        let rebuilt = Summary::from_topics(&self.by_name);
        for (name, topic) in &self.by_name {
            topic.check(name)?;
        }
        // Do not compare `latest`. That set has a maximum size, so its contents depend on which topics were evicted
        // earlier. A rebuilt set can therefore differ without any bug.
        let [own, other] = [&self.summary, &rebuilt].map(|of| {
            (
                of.totals,
                &of.due,
                &of.aged,
                &of.done,
                &of.results,
                &of.deleted,
                &of.people,
                &of.retained,
                &of.merged,
                &of.orphaned,
            )
        });
        Invariant::Totals.require(own == other, &[])
    }
}

impl Topics {
    /// Collects saved topics. Omits the [plain](Topic::is_plain) ones for which `is_needed` returns false.
    pub(crate) fn load<E>(
        mut next: impl FnMut() -> Result<Option<(Arc<str>, Box<Topic>)>, E>,
        is_needed: impl Fn(&str, &Topic) -> bool,
    ) -> Result<Self, E> {
        let mut kept = Vec::new();
        let mut omitted_hashes = Vec::new();
        let mut omitted_totals = Totals::default();
        while let Some((name, mut topic)) = next()? {
            topic.mark_saved();
            if is_needed(&name, &topic) || !topic.is_plain() || is_hidden(&name) {
                kept.push((name, topic));
            } else {
                omitted_hashes.push(omitted::hash(&name));
                omitted_totals.replace_share(Totals::default(), SummaryRow::from_topic(&name, &topic).totals);
            }
        }
        let by_name = kept.into_iter().collect();
        let mut summary = Summary::from_topics(&by_name);
        summary.totals.replace_share(Totals::default(), omitted_totals);
        Ok(Self {
            summary,
            by_name,
            omitted: Omitted::new(omitted_hashes),
            ..Self::default()
        })
    }
}

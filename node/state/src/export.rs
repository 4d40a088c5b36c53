//! Turns topics from a backup's state into the log records that restore them (`restores.rs`). This code runs in the
//! `wiber` command.
//!
//! The command first prepares a private copy of the state by applying extra entries. These upgrade an old log format,
//! account for the time since the backup, and complete any deletions in progress. Running jobs are taken away from
//! their workers.
//!
//! The export then adapts the data to the receiving cluster: names, times, and the ids of the waits for child jobs.

mod records;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use wiber_protocol::{
    ids::LogId,
    jobs::{JobCounts, RESULTS_PREFIX},
    record::Batch,
    restore::RESTORE_FORMAT,
    upkeep::{ClusterLimits, Upkeep},
};

pub use self::records::{Address, RestoreIo};
use crate::{
    Change, Consumer, Key, State, Topic, dead_letter_topic, jobs::ParentPhase, restores::TopicVersion,
};

/// The topics to restore from a backup, together with their dead-letter topics and `results.<queue>` topics.
pub struct Export {
    state: State,
    /// `(name in the backup, new name)` of each topic. The first `asked` elements are the topics that the user
    /// requested. The rest are their dead-letter and result topics, which can be listed here even if the backup does
    /// not contain them.
    names: Vec<(Arc<str>, Arc<str>)>,
    asked: usize,
    were_paused: BTreeSet<Key>,
    stamps: BTreeMap<Arc<str>, TopicVersion>,
}

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    #[error(
        "it has no topic `{0}` at that moment; if the topic was deleted, name an earlier moment with --at"
    )]
    NoSuchTopic(Arc<str>),
    #[error("the name `{0}` would be used twice; a queue brings its dead letters and results along")]
    NameUsedTwice(Arc<str>),
}

/// A summary of the data that a restore recovers for one topic.
pub struct ExportSummary<'a> {
    pub name: &'a str,
    pub records: u64,
    pub delayed: u64,
    /// The number of schedules, not counting those that a user had paused.
    pub schedules: usize,
    pub was_stream: bool,
    /// For each group, `(name, job counts, number of sleeping jobs, was already paused)`. In the job counts, a sleeping
    /// job counts as retrying.
    pub groups: Vec<(&'a str, JobCounts, u64, bool)>,
}

/// Counts the parent-child links that a restore breaks by leaving out one queue. Each link connects a job in that queue
/// to a restored job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OmittedQueueLinks {
    /// The number of open jobs in the left-out queue that have a restored parent. The parent will treat these children
    /// as lost.
    ///
    /// `ended_children` is the same count for ended jobs. The parent will see no result for those.
    pub open_children: u64,
    pub ended_children: u64,
    /// The number of restored open jobs whose parent is in the left-out queue. These jobs will run without a parent.
    pub orphans: u64,
}

impl State {
    /// Applies an entry to a state that is not part of a running node. Discards the queued writes of index files,
    /// because there is no index writer to perform them.
    pub fn replay(&mut self, log_id: LogId, entry_bytes: u64, change: &Change) -> crate::Applied {
        let applied = self.apply(log_id, entry_bytes, change);
        while let Some(job) = self.index.jobs().1.cloned() {
            self.index.job_done(&job);
        }
        self.topics.take_garbage();
        applied
    }

    fn apply_next_entry(&mut self, change: &Change) {
        self.replay(
            LogId {
                term: self.now().term,
                index: self.next_index(),
            },
            0,
            change,
        );
    }

    /// Makes the records of finished jobs due for deletion now, if their `keep_done` has expired. Normally, deletion
    /// waits for the next full second. That would make the set of restored records depend on the target cluster's
    /// clock.
    fn delete_expired_done(&mut self, name: &Arc<str>) {
        if self.topics.existing(name).is_some_and(Topic::deletes_done) {
            self.topics
                .edit(name, 0, |topic| topic.rewind_done_cursor(0, u64::MAX));
        }
        if let Some(number) = self.jobs.register_number(name) {
            self.jobs
                .edit(number, |register| register.schedule_review(0..u64::MAX));
        }
    }

    /// Applies empty batches, as a leader would, until no work is due. The replicated clock does not advance.
    fn catch_up(&mut self) {
        loop {
            let clock_ms = self.clock_ms;
            self.streams.reviews.values_mut().for_each(|due_ms| *due_ms = 0);
            self.apply_next_entry(&Change::Records(Batch {
                clock_ms,
                records: Vec::new(),
            }));
            if self.streams.reviews.is_empty() && self.next_work_ms().is_none_or(|ms| ms > clock_ms) {
                return;
            }
        }
    }
}

impl Export {
    /// Prepares an export. `names` lists `(name in the backup, new name)` for each requested topic, and must not be
    /// empty. `gap_ms` is the age of the backup's `state`, in milliseconds.
    pub fn new(mut state: State, names: Vec<(Arc<str>, Arc<str>)>, gap_ms: u64) -> Result<Self, ExportError> {
        if state.log_format() < RESTORE_FORMAT {
            let limits = if state.is_format_2() {
                state.cluster_limits()
            } else {
                ClusterLimits::default()
            };
            state.apply_next_entry(&Change::Upkeep(Upkeep::Format(RESTORE_FORMAT, limits)));
        }
        let is_missing = |name| {
            state.topics.existing(name).is_none()
                || state.sweeps.is_deleting(name)
                || state.restores.is_restoring(name)
        };
        if let Some((name, _)) = names.iter().find(|(name, _)| is_missing(name)) {
            return Err(ExportError::NoSuchTopic(name.clone()));
        }
        let mut export = Self {
            state,
            asked: names.len(),
            names,
            were_paused: BTreeSet::new(),
            stamps: BTreeMap::new(),
        };
        let (mut olds, mut news) = (BTreeSet::new(), BTreeSet::new());
        while let Some((old, new)) = export.names.get(olds.len()).cloned() {
            if !olds.insert(old.clone()) {
                return Err(ExportError::NameUsedTwice(old));
            }
            if !news.insert(new.clone()) {
                return Err(ExportError::NameUsedTwice(new));
            }
            export.add_groups(&old, &new);
        }
        export.state.catch_up();
        export
            .state
            .apply_next_entry(&Change::Upkeep(Upkeep::Gap(gap_ms)));
        for (old, _) in &export.names {
            export.state.delete_expired_done(old);
        }
        export.state.catch_up();
        Ok(export)
    }

    /// Prepares the groups of one topic for the export: pauses each group and removes its workers. Also adds the
    /// groups' dead-letter and result topics to the export. `old` is the topic's name in the backup, and `new` its name
    /// after the restore.
    fn add_groups(&mut self, old: &Arc<str>, new: &Arc<str>) {
        let groups = self
            .groups(old)
            .map(|(key, group)| (key.clone(), group.definition.settings.paused));
        for (key, is_paused) in groups.collect::<Vec<_>>() {
            let state = &mut self.state;
            // Create the topic if it is missing: a group can exist on a dead-letter topic before the first letter
            // arrives.
            state.topics.edit_or_create(old, state.now(), |_| ());
            state
                .consumers
                .pause_and_remove_workers(&key, state.now().into_env(&state.topics));
            state.delete_or_mark_ended();
            self.names.push(
                [old, new]
                    .map(|name| dead_letter_topic(name, &key.name).into())
                    .into(),
            );
            let results = [old, new].map(|name| Arc::<str>::from([RESULTS_PREFIX, name].concat()));
            if key.is_queue() && state.topics.existing(&results[0]).is_some() {
                self.names.push(results.into());
            }
            self.were_paused.extend(is_paused.then_some(key));
        }
    }

    /// Returns `(old name, new name)` for each topic of dead letters or results that is restored with the requested
    /// topics.
    pub fn companion_topics(&self) -> Vec<(Arc<str>, Arc<str>)> {
        self.names[self.asked..]
            .iter()
            .filter(|(old, _)| self.state.topics.existing(old).is_some())
            .cloned()
            .collect()
    }

    /// Allows the restore to replace the cluster's topic `name`, provided that the topic's last offset is still `last`.
    /// `log_index` is the log index of any of the topic's records. It lets the restore notice if the topic is deleted
    /// and created again in the meantime.
    pub fn allow_replacing(&mut self, name: Arc<str>, last: u64, log_index: u64) {
        self.stamps.insert(name, (last, log_index));
    }

    pub fn state(&self) -> &State {
        &self.state
    }

    fn groups(&self, topic: &Arc<str>) -> impl Iterator<Item = (&Key, &Consumer)> {
        self.state.consumers.of_topic(Key::group(topic.clone(), ""))
    }

    /// Returns a map from each queue's internal number to its new name.
    fn queues(&self) -> BTreeMap<u64, Arc<str>> {
        let existing = self
            .names
            .iter()
            .filter(|(old, _)| self.state.topics.existing(old).is_some());
        existing
            .filter_map(|(old, new)| Some((self.state.jobs.register_number(old)?, new.clone())))
            .collect()
    }

    pub fn topics(&self) -> impl Iterator<Item = ExportSummary<'_>> {
        let state = &self.state;
        self.names.iter().filter_map(move |(old, new)| {
            let groups = self.groups(old).map(|(key, group)| {
                let mut counts = group.counts(key, &state.topics, state.clock_ms, None);
                // Add the jobs that were cancelled during their delay. They never reached the group, so it has not
                // counted them.
                if key.is_queue() {
                    counts.cancelled += state.jobs.cancelled_delayed_count(old);
                }
                (
                    &*key.name,
                    counts,
                    group.sleeping_count(),
                    self.were_paused.contains(key),
                )
            });
            Some(ExportSummary {
                name: new,
                records: state.topics.existing(old)?.records(),
                delayed: state.delayed.count_in(old),
                schedules: state
                    .schedules
                    .of_topic(old)
                    .filter(|(_, known)| !known.is_paused || known.awaits_group)
                    .count(),
                was_stream: state.streams.get(old).is_some(),
                groups: groups.collect(),
            })
        })
    }

    /// Returns the queues that are not restored, but contain children or parents of restored jobs. Ignores a parent
    /// that can no longer run, or that has detached from its children.
    pub fn omitted_related_queues(&self) -> BTreeMap<&str, OmittedQueueLinks> {
        let (jobs, queues, mut all) = (
            &self.state.jobs,
            self.queues(),
            BTreeMap::<_, OmittedQueueLinks>::new(),
        );
        for (id, join) in jobs
            .joins
            .iter()
            .filter(|(_, join)| join.phase == ParentPhase::Open && !join.is_detached)
        {
            let has_parent = queues.contains_key(&join.parent.0);
            for (position, child) in jobs.joins.children(id, 0) {
                if queues.contains_key(&child.number) == has_parent
                    || jobs.card_of_child(id, (position, child)).is_none()
                {
                    continue;
                }
                let other = &*jobs
                    .register(if has_parent { child.number } else { join.parent.0 })
                    .queue;
                match (has_parent, child.end) {
                    (true, None) => all.entry(other).or_default().open_children += 1,
                    (true, Some(_)) => all.entry(other).or_default().ended_children += 1,
                    (false, None) => all.entry(other).or_default().orphans += 1,
                    (false, Some(_)) => {}
                }
            }
        }
        all
    }
}

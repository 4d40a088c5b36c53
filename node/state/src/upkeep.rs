//! Applies the leader's decisions about limits, retention and cleaning.

use std::sync::Arc;

use wiber_protocol::upkeep::{Chunk, Upkeep};

use super::{Job, State, Topic, sweeps::work_per_entry, topic::Work, weight::weight};

/// A change to every topic. It takes several locks of the state, but no other entry comes in between.
#[derive(Clone, Debug)]
pub(super) struct Walk {
    /// Retention has deleted the records up to this entry.
    expired: Option<u64>,
    /// The log is deleted up to this entry.
    cut: Option<u64>,
    /// The next topic.
    next: Arc<str>,
}

impl State {
    /// Returns whether this node has all records of its state. After a snapshot, it lacks some until it has applied the
    /// chunks with their copies. It must not answer reads until then.
    pub fn has_all_records(&self) -> bool {
        self.cut_entry.is_none_or(|entry| entry < self.next_index())
    }

    /// Returns whether records may be read: this node has them all, and is not in the middle of an entry.
    pub fn is_complete(&self) -> bool {
        self.has_all_records() && !self.is_walking()
    }

    /// Returns the time of the replicated clock at which the next record expires, a deleted topic is forgotten, an
    /// unused consumer is deleted, or a sweep goes on.
    pub fn due_ms(&self) -> Option<u64> {
        self.topics
            .due_ms(self.streams.time.downtime_ms)
            .into_iter()
            .chain(self.streams.reviews.values().copied())
            .chain(self.consumers.expiry_ms())
            .chain((!self.sweeps.is_empty()).then_some(0))
            .min()
    }

    /// Returns the entry up to which cleaning must still delete the log, see [`Upkeep::Erase`].
    pub fn unerased(&self) -> Option<u64> {
        self.erase_index
            .filter(|index| self.cut.is_none_or(|cut| cut.index < *index))
    }

    pub(super) fn apply_upkeep(&mut self, log_index: u64, entry_bytes: u64, step: &Upkeep) {
        match step {
            Upkeep::Limits(limits) => self.format_2 = Some(*limits),
            Upkeep::Format3(limits) => {
                self.format_2 = Some(*limits);
                if !std::mem::replace(&mut self.is_format_3, true) {
                    self.convert_consumers();
                }
            }
            Upkeep::Expire { last_index } => {
                self.expire(*last_index);
            }
            Upkeep::Erase => self.erase_index = Some(log_index),
            Upkeep::Chunk(chunk) => {
                self.copied_bytes += entry_bytes;
                self.add_chunk(log_index, chunk);
            }
            Upkeep::Cut { last_index } => self.cut_log(*last_index, Some(log_index)),
        }
    }

    /// Deletes the records of topics without settings up to `last_index`. Returns false if no segment ended there.
    pub(super) fn expire(&mut self, last_index: u64) -> bool {
        let is_step = self.ages.expire(last_index);
        if is_step {
            self.walk_mut().expired = Some(last_index);
        }
        is_step
    }

    fn walk_mut(&mut self) -> &mut Walk {
        self.walk.get_or_insert_with(|| Walk {
            expired: None,
            cut: None,
            next: "".into(),
        })
    }

    /// Changes the next topics. Returns the rest of the walk.
    pub(super) fn walk_some(&mut self, walk: &Walk) -> Option<Walk> {
        let mut work = work_per_entry();
        let change = |topic: &mut Topic| {
            let is_done =
                work.take(Work::SEARCH) && walk.expired.is_none_or(|last| topic.expire_some(last, &mut work));
            if let Some(cut) = walk.cut.filter(|_| is_done) {
                topic.forget_places(cut);
            }
            is_done
        };
        let next = self.topics.edit_from(&walk.next, change)?;
        Some(Walk { next, ..*walk })
    }

    fn add_chunk(&mut self, log_index: u64, chunk: &Chunk) {
        // A copy must weigh what a survey will count for it. Otherwise it could look dead, and be copied for ever.
        let sizes = chunk.records.iter().map(|copied| {
            let in_span = self
                .topics
                .get(&copied.record.topic)
                .and_then(|topic| topic.average_bytes(copied.offset));
            in_span.unwrap_or(copied.record.stored_bytes() as u64)
        });
        self.growing.weight += weight(chunk.records.len() as u64, sizes.sum());
        let is_first_copy = chunk.first_index == self.chunks.uncleaned;
        if !self.chunks.add(chunk, log_index) || !is_first_copy {
            return;
        }
        // A tracked record knows its address. The records of spans were found through the index segment until now.
        for copied in chunk
            .records
            .iter()
            .filter(|copied| !copied.record.extras().is_tracked())
        {
            let name = &copied.record.topic;
            if self.topics.get(name).is_some_and(|topic| {
                topic.holds(copied.offset, copied.origin.log_index)
                    && topic
                        .table()
                        .is_none_or(|table| table.get(copied.offset).is_none())
            }) {
                self.topics
                    .edit(name, 0, |topic| topic.note_copy(copied.offset, chunk.first_index));
            }
        }
    }

    /// Deletes the index segments up to the one that ends at `last_index`, and queues the job that deletes their files.
    pub(super) fn cut_log(&mut self, last_index: u64, cut_entry: Option<u64>) {
        self.chunks.cut(last_index);
        self.walk_mut().cut = Some(last_index);
        // A node that started from a snapshot never had these segments.
        let Some(at) = self.segments().position(|meta| meta.last.index == last_index) else {
            return;
        };
        let last = self.segments[at].meta.last;
        self.segments.drain(..=at);
        (self.cut, self.cut_entry) = (Some(last), cut_entry);
        let mut unsaved = Vec::new();
        self.jobs.retain(|job| {
            let is_covered = match job {
                Job::Save(segment) => segment.meta.last <= last,
                Job::Cut { .. } => true,
            };
            if is_covered {
                unsaved.extend_from_slice(job.segments());
            }
            !is_covered
        });
        self.jobs.push_front(Job::Cut {
            at: last,
            cut_entry,
            unsaved,
        });
    }
}

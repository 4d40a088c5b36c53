//! Transfers a group's pending jobs and key locks during a restore from a backup.
//!
//! There can be millions of jobs and locks, so they are sent in pieces before the rest of the group: first the locks,
//! then the jobs. A lock is sent without its owner and its queued jobs. When a job arrives, it is added to the lock of
//! its key. So locks and jobs always agree, and no long consistency check is needed at the end.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, Wire},
    put,
};

use super::{
    Backlog,
    locks::{Lock, Locks},
};
use crate::consumers::{
    compat::FormatRules,
    job::{PendingJob, PendingPlace},
    parts::pending::PendingJobs,
};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RestoredJobs {
    max_attempts: Option<u64>,
    jobs: PendingJobs,
    locks: Locks,
}

impl Default for RestoredJobs {
    fn default() -> Self {
        Self::new(None)
    }
}

impl RestoredJobs {
    fn new(max_attempts: Option<u64>) -> Self {
        Self {
            max_attempts,
            jobs: PendingJobs::new(FormatRules::Format5, max_attempts),
            locks: Locks::default(),
        }
    }

    pub(crate) fn jobs(&self) -> &PendingJobs {
        &self.jobs
    }

    /// Encodes the locks and jobs as one or more pieces, which [`Self::add`] decodes. The parameter `most` is the
    /// maximum number of items in a piece.
    pub(crate) fn encode_pieces(&self, most: usize) -> impl Iterator<Item = Bytes> {
        let (mut locks, mut jobs) = (self.locks.iter(), self.jobs.iter());
        (0..=(self.locks.len() + self.jobs.len()) / most).map(move |_| {
            let (mut piece, mut out) = (Self::new(self.max_attempts), BytesMut::new());
            for (key, lock) in locks.by_ref().take(most) {
                piece.locks.put(key.clone(), lock.clone());
            }
            for (offset, job) in jobs.by_ref().take(most - piece.locks.len()) {
                piece.jobs.insert(*offset, job.clone());
            }
            put!(&mut out, piece);
            out.freeze()
        })
    }

    /// Decodes and adds the next piece. On an error, part of the piece can already have been added.
    pub(crate) fn add(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let max_attempts = reader.get("limit of attempts")?;
        if self.jobs.is_empty() {
            self.max_attempts = max_attempts;
            self.jobs.set_rules(FormatRules::Format5, max_attempts);
        }
        for _ in 0..reader.count("locks")? {
            let (key, mut lock): (Arc<str>, _) = (reader.get("locked key")?, Lock::default());
            (lock.from, (lock.has_passed, lock.passed_count)) = reader.get("lock")?;
            let starts: Option<Vec<u64>> = reader.get("starts of a lock")?;
            lock.starts = starts.and_then(|starts| starts.try_into().ok());
            if self.locks.contains(&key) {
                return Err(DecodeError::unknown("lock", lock.from));
            }
            self.locks.put(key, lock);
        }
        let mut piece = PendingJobs::new(FormatRules::Format5, self.max_attempts);
        piece.read_base(reader)?;
        piece.read_format_3_fields(reader)?;
        for (offset, job) in piece.iter() {
            let lane = reader.get("lane of a job")?;
            self.add_job(*offset, PendingJob { lane, ..job.clone() })
                .ok_or(DecodeError::unknown("restored job", *offset))?;
        }
        Ok(())
    }

    /// Adds a job. A job with a key takes that key's lock, or waits in line for it. Returns `None` if a worker has the
    /// job, or if the job conflicts with the jobs and locks received so far.
    fn add_job(&mut self, offset: u64, job: PendingJob) -> Option<()> {
        (!job.is_at_worker() && !self.jobs.contains_key(&offset)).then_some(())?;
        match (&job.key, job.place) {
            (None, PendingPlace::Queued | PendingPlace::Parked) => return None,
            (None, _) => {}
            (Some(key), PendingPlace::Queued) => _ = self.locks.queue_of(key)?.insert(offset),
            (Some(key), _) => {
                self.locks.get(key).filter(|lock| !lock.is_taken)?;
                let lock = self.locks.take(key)?;
                self.locks.put(
                    key.clone(),
                    Lock {
                        is_taken: true,
                        ..lock
                    },
                );
            }
        }
        self.jobs.insert(offset, job);
        Some(())
    }
}

/// Encodes all locks and jobs received so far as one piece. Checkpoints use this encoding too.
impl Wire for RestoredJobs {
    fn put(&self, out: &mut BytesMut) {
        put!(out, self.max_attempts, self.locks.len() as u64);
        for (key, lock) in self.locks.iter() {
            let starts = lock.starts.as_ref().map(|starts| starts.to_vec());
            put!(out, *key, lock.from, lock.has_passed, lock.passed_count, starts);
        }
        self.jobs.put_base(out);
        self.jobs.put_format_3_fields(out);
        for job in self.jobs.values() {
            put!(out, job.lane);
        }
    }

    fn read(reader: &mut Reader, _: &'static str) -> Result<Self, DecodeError> {
        let mut all = Self::default();
        all.add(reader).map(|()| all)
    }
}

impl Backlog {
    /// Bundles the group's pending `jobs` with its key locks, so that they can be restored elsewhere. Takes the locks
    /// out of this backlog.
    pub(crate) fn export_jobs_for_restore(&mut self, jobs: PendingJobs) -> RestoredJobs {
        RestoredJobs {
            max_attempts: self.definition.max_deliveries(),
            jobs,
            locks: std::mem::take(&mut self.locks),
        }
    }

    /// The inverse of [`Self::export_jobs_for_restore`]: installs the key locks from `arrived` in this backlog, and
    /// returns the pending jobs.
    ///
    /// Returns `None` if the jobs do not fit this group, for example because its attempt limit or its lanes differ.
    pub(crate) fn import_restored_jobs(&mut self, arrived: &RestoredJobs) -> Option<PendingJobs> {
        let fits = arrived.max_attempts == self.definition.max_deliveries()
            && self.out_of_turn.is_empty()
            && (self.lanes.is_some() || self.lanes_agree(&arrived.jobs));
        self.locks.clone_from(&arrived.locks);
        fits.then(|| arrived.jobs.clone())
    }
}

//! Encodes, decodes and checks the fields of a backlog. `consumer/form.rs` gives the position of each piece within a
//! consumer's encoding. All numbers are varints. Below, `·` joins consecutive fields, `|` separates alternatives, and
//! `count · { x }*` is a list that begins with its length.
//!
//! ```text
//! locks  = count · { key bytes · from · is_taken flag · has_passed flag · count · { offset }* }*
//! counts = count · { key bytes · passed }*
//! lanes  = 0 | 1 + has_priorities · parts · sorting · time · count of turns · window
//!        · count · { id · lane · [further cursors] }* · { id } for each pending record
//! starts = [count · { key bytes · offset (5) }*]
//! ```
//!
//! Only a queue with priorities has the pieces in brackets.

use std::sync::Arc;

use bytes::BytesMut;
use wiber_protocol::{
    codec::{DecodeError, Reader, put_varints},
    put,
    stream_op::ConsumerDefinition,
};

use super::{
    Backlog,
    cursors::Cursors,
    lane::Lane,
    lanes::Lanes,
    locks::{Lock, OffsetsByPriority},
    window::Window,
};
use crate::{
    consumers::{
        compat::FormatRules,
        job::{LaneId, PendingJob, PendingPlace},
        key::Kind,
        parts::pending::PendingJobs,
    },
    mutant::{self, Mutant},
};

impl Backlog {
    /// Estimates the encoded size in bytes.
    pub(crate) fn encoded_bytes(&self) -> usize {
        let lanes = self.lanes.as_ref().map_or(0, |lanes| {
            let earlier = lanes.sorting.earlier.iter().map(|split| split.from.len());
            1 + lanes.len() + earlier.sum::<usize>()
        });
        let item_bytes = if self.has_priorities() { 96 } else { 64 };
        item_bytes * (self.lock_count() + lanes)
            + 8 * (self.cancelled.len() + self.out_of_turn.len())
            + 32 * self.special_lanes.len()
    }

    pub(crate) fn put_locks(&self, out: &mut BytesMut) {
        let left_out = if mutant::is_broken(Mutant::LocksNotInCheckpoint) {
            usize::MAX
        } else {
            0
        };
        put!(out, self.locks.len().saturating_sub(left_out) as u64);
        for (key, lock) in self.locks.iter().skip(left_out) {
            put!(out, *key, lock.from, lock.is_taken, lock.has_passed, lock.queued);
        }
    }

    pub(crate) fn read_locks(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.count("locks")? {
            let key = reader.get("locked key")?;
            let lock = Lock {
                from: reader.get("lock")?,
                is_taken: reader.get("lock")?,
                has_passed: reader.get("lock")?,
                passed_count: 0,
                starts: None,
                queued: reader.get("lock")?,
            };
            self.locks.put(key, lock);
        }
        Ok(())
    }

    pub(crate) fn put_lock_starts(&self, out: &mut BytesMut) {
        if self.has_priorities() {
            let locks = || self.locks.iter().filter(|(_, lock)| lock.starts.is_some());
            put!(out, locks().count() as u64);
            for (key, lock) in locks() {
                put!(out, *key);
                put_varints(out, &lock.starts());
            }
        }
    }

    /// Decodes the start offsets of each locked key, one offset for each priority. Call it after `read_locks` and
    /// `read_lanes`.
    pub(crate) fn read_lock_starts(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        if self.has_priorities() {
            for _ in 0..reader.count("starts of locks")? {
                let (key, mut starts) = (reader.get("locked key")?, OffsetsByPriority::default());
                for start in &mut starts {
                    *start = reader.get("start of a lock")?;
                }
                if let Some(mut lock) = self.locks.take(&key) {
                    lock.starts = Some(Box::new(starts));
                    self.locks.put(key, lock);
                }
            }
        }
        Ok(())
    }

    pub(crate) fn read_skips(&mut self, is_idle: bool, reader: &mut Reader) -> Result<(), DecodeError> {
        (self.is_idle, self.skips) = (is_idle, reader.get("skips")?);
        Ok(())
    }

    pub(crate) fn read_cancelled(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.cancelled = reader.get("cancelled jobs")?;
        Ok(())
    }

    pub(crate) fn put_lane_overrides(&self, out: &mut BytesMut) {
        put!(out, self.special_lanes);
    }

    pub(crate) fn read_lane_overrides(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.special_lanes = reader.get("settings of lanes")?;
        Ok(())
    }

    pub(crate) fn put_out_of_turn(&self, out: &mut BytesMut) {
        put!(out, self.out_of_turn);
    }

    pub(crate) fn read_out_of_turn(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.out_of_turn = reader.get("jobs out of turn")?;
        Ok(())
    }

    pub(crate) fn put_counts(&self, out: &mut BytesMut) {
        let counted = || self.locks.iter().filter(|(_, lock)| lock.passed_count > 0);
        put!(out, counted().count() as u64);
        for (key, lock) in counted() {
            put!(out, *key, lock.passed_count);
        }
    }

    pub(crate) fn read_counts(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        for _ in 0..reader.count("passed keys")? {
            self.locks
                .set_skipped_count(&reader.get("passed key")?, reader.get("passed records")?);
        }
        Ok(())
    }

    pub(crate) fn put_lanes(&self, jobs: &PendingJobs, out: &mut BytesMut) {
        put!(out, u8::from(self.has_lanes()) + u8::from(self.has_priorities()));
        let Some(lanes) = &self.lanes else { return };
        put!(
            out,
            lanes.parts,
            lanes.sorting,
            lanes.turns.time,
            lanes.turns.count
        );
        if mutant::is_broken(Mutant::RateNotInCheckpoint) {
            put!(out, Window::default());
        } else {
            put!(out, lanes.window);
        }
        put!(out, lanes.len() as u64);
        for (id, lane) in lanes.iter() {
            put!(
                out,
                id,
                lane.name,
                lane.backlog.usual,
                lane.has_rest,
                lane.free_keys
            );
            put!(
                out,
                lane.window,
                lane.deferred_until_ms,
                lane.opens_ms,
                lane.turn,
                lane.is_above_share
            );
            put!(out, lane.starves_since, lane.last_turn, lane.earlier_turns);
            if lanes.has_priorities {
                lane.backlog.put_other_priorities(out);
            }
        }
        for pending in jobs.values() {
            put!(out, pending.lane);
        }
    }

    /// Decodes the lanes (the sets of jobs with a common key prefix). Call it after the pending jobs and the lanes'
    /// settings have been decoded.
    ///
    /// Rebuilds the lanes' counters from the pending jobs: from `arrived` during a restore, and otherwise from `jobs`.
    pub(crate) fn read_lanes(
        &mut self,
        jobs: &mut PendingJobs,
        arrived: Option<&PendingJobs>,
        reader: &mut Reader,
    ) -> Result<(), DecodeError> {
        let has_priorities = match reader.u8("has lanes")? {
            0 => return Ok(()),
            1 => false,
            2 => true,
            other => return Err(DecodeError::unknown("has lanes", other)),
        };
        let mut lanes = Lanes {
            has_priorities,
            ..Lanes::default()
        };
        (lanes.parts, lanes.sorting) = reader.get("lanes")?;
        (lanes.turns.time, lanes.turns.count) = reader.get("turns")?;
        lanes.window = reader.get("rate")?;
        for _ in 0..reader.count("lanes")? {
            let (id, what): (LaneId, _) = (reader.get("lane")?, "lane");
            if (id as usize) < lanes.all.len() || id as usize > 4 * wiber_protocol::lanes::MAX_LANES {
                return Err(DecodeError::unknown(what, id));
            }
            lanes.all.resize_with(id as usize, || None);
            let mut lane = Lane {
                name: reader.get(what)?,
                backlog: Cursors {
                    usual: reader.get(what)?,
                    others: None,
                },
                has_rest: reader.get(what)?,
                free_keys: reader.get(what)?,
                window: reader.get(what)?,
                deferred_until_ms: reader.get(what)?,
                opens_ms: reader.get(what)?,
                turn: reader.get(what)?,
                is_above_share: reader.get(what)?,
                starves_since: reader.get(what)?,
                last_turn: reader.get(what)?,
                earlier_turns: reader.get(what)?,
                ..Lane::default()
            };
            if has_priorities {
                lane.backlog.read_other_priorities(reader)?;
            }
            lanes.all.push(Some(lane));
        }
        for offset in jobs.keys().copied().collect::<Vec<_>>() {
            let id: LaneId = reader.get("lane of a job")?;
            jobs.set_key_or_lane(offset, |job| job.lane = id);
        }
        let jobs = arrived.unwrap_or(jobs);
        if let Some(job) = jobs
            .values()
            .find(|job| !matches!(lanes.all.get(job.lane as usize), Some(Some(_))))
        {
            return Err(DecodeError::unknown("lane of a job", job.lane));
        }
        self.lanes = Some(self.with_derived_fields(lanes, jobs).into());
        Ok(())
    }

    /// Recomputes the fields of `lanes` that are not saved. They follow from the saved fields, the pending records and
    /// the settings.
    fn with_derived_fields(&self, mut lanes: Lanes, jobs: &PendingJobs) -> Lanes {
        lanes.turns.has_holders = self.kind == Kind::Group;
        lanes.compute_effective_settings(&self.definition.settings, &self.special_lanes);
        for (offset, pending) in jobs.iter() {
            lanes.count_pending_job(*offset, pending, true);
        }
        let settings: Vec<_> = lanes
            .iter()
            .map(|(id, lane)| (id, lanes.effective_settings(&lane.name)))
            .collect();
        for (id, settings) in settings {
            lanes.edit(id).settings = settings;
        }
        for (id, lane) in (0..).zip(&mut lanes.all) {
            let Some(lane) = lane else {
                lanes.free.insert(id);
                continue;
            };
            lanes.ids.insert(lane.name.clone(), id);
            lanes.backlog += lane.backlog.jobs();
            lanes.turns.reindex_lane(id, lane);
        }
        lanes.changed = Vec::new();
        lanes
    }

    /// Returns whether the backlog's own copies of `format_rules` and `definition` equal the given values.
    pub(crate) fn has_same_rules(
        &self,
        format_rules: FormatRules,
        definition: &Arc<ConsumerDefinition>,
    ) -> bool {
        self.format_rules == format_rules && self.definition == *definition
    }

    /// Returns whether the lanes' indexes and counters are consistent. Checks this by encoding and decoding the lanes,
    /// which rebuilds those values, and comparing the result.
    pub(crate) fn lanes_agree(&self, jobs: &PendingJobs) -> bool {
        if self.lanes.is_none() {
            let is_in_lane = |job: &PendingJob| job.lane > 0 || job.place == PendingPlace::Due;
            return !jobs.values().any(is_in_lane);
        }
        let mut restored = Self {
            kind: self.kind,
            definition: self.definition.clone(),
            special_lanes: self.special_lanes.clone(),
            ..Self::default()
        };
        let mut saved = BytesMut::new();
        self.put_lanes(jobs, &mut saved);
        let read = restored.read_lanes(&mut jobs.clone(), None, &mut Reader::new(saved.freeze()));
        read.is_ok() && restored.lanes == self.lanes
    }
}

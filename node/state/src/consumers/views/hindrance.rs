//! Explains why an open job does not start.

use wiber_protocol::{jobs::JobState, lanes::lane_of};

use crate::{
    Topics,
    consumers::{consumer::Consumer, job::PendingPlace, key::Key},
};

impl Consumer {
    /// Returns the offset of the dead job that keeps the key of the job at `offset` locked. The result can be `offset`
    /// itself.
    pub(crate) fn parking_job(&self, key: &Key, topics: &Topics, offset: u64) -> Option<u64> {
        let source = self.source(key, topics);
        let own_key: &str = source.record_key(offset, self.dead_letter_offset(offset))?;
        self.parked_jobs()
            .find_map(|(letter, parked)| (parked == own_key).then_some(letter.offset))
    }

    /// Returns why an open job does not start, as a phrase such as "waits for its next attempt". Returns `None` if
    /// nothing special blocks the job.
    pub(crate) fn wait_explanation(
        &self,
        key: &Key,
        topics: &Topics,
        offset: u64,
        now_ms: u64,
    ) -> Option<&'static str> {
        let (job, settings) = (
            self.open_job(key, topics, offset, now_ms)?,
            &self.definition.settings,
        );
        let own_key: Option<&str> = self
            .source(key, topics)
            .record_key(offset, self.dead_letter_offset(offset))
            .map(AsRef::as_ref);
        let waits_for_key = self.pending().get(&offset).map_or_else(
            || own_key.is_some_and(|key| self.backlog.is_locked(key)),
            |job| job.place == PendingPlace::Queued,
        );
        // A missing worker blocks a job only once the job is due.
        let is_due = job.next_attempt_ms <= Some(now_ms.cast_signed());
        let causes = [
            (settings.paused, "cannot start, because its queue is paused"),
            (
                waits_for_key && self.parking_job(key, topics, offset).is_some(),
                "cannot start, because a dead job parks its key: retry or cancel the dead job",
            ),
            (
                self.is_halted(now_ms),
                "cannot start, because its queue is deferred",
            ),
            (
                is_due && self.worker_count(now_ms) == 0,
                "cannot start, because its queue has no worker",
            ),
            (
                is_due && self.has_steps(offset) && self.lacks_worker_for_steps(now_ms),
                "cannot start, because no worker of its queue knows steps",
            ),
            (
                self.backlog.is_lane_paused(lane_of(own_key, settings.lanes)),
                "cannot start, because its lane is paused",
            ),
            (!is_due, "waits for its next attempt"),
            (
                waits_for_key,
                "waits for the earlier jobs of its key, because its queue has the order key",
            ),
        ];
        let is_idle = matches!(job.state, JobState::Waiting | JobState::Retrying) && !job.sleeping;
        let lane = lane_of(own_key, settings.lanes);
        causes
            .into_iter()
            .chain(self.backlog.limit_explanations(lane, self.pending(), now_ms))
            .find_map(|(is_so, cause)| (is_idle && is_so).then_some(cause))
    }
}

//! Describes the lanes of a consumer.

use wiber_protocol::{
    jobs::ListedJob,
    lanes::{LaneList, LaneRun, lane_of},
    settings::LanePolicy,
};

use crate::{
    Topics,
    consumers::{
        consumer::Consumer,
        context::RecordSource,
        key::{Key, Kind},
        parts::backlog::SharedLaneFacts,
        room::SharedCapacity,
    },
};

impl Consumer {
    /// Returns the settings that were set for `lane` itself, without inherited values.
    pub fn lane_settings(&self, lane: &str) -> LanePolicy {
        self.backlog.lane_settings(lane)
    }

    /// Estimates the number of jobs that wait in lanes, in constant time.
    pub fn backlog_of_lanes(&self) -> u64 {
        self.backlog.backlog_of_lanes()
    }

    /// Returns whether `job` belongs to `lane`. Returns false if the job's record is deleted, because its key is then
    /// unknown.
    pub fn is_in_lane(&self, key: &Key, topics: &Topics, job: &ListedJob, lane: &str) -> bool {
        let copy = job.dead_offset.or_else(|| self.dead_letter_offset(job.offset));
        let dead = copy.and_then(|_| topics.get(&key.dead_topic()));
        let source = RecordSource {
            dead,
            ..self.source(key, topics)
        };
        let own = source.record_key(job.offset, copy).map(AsRef::as_ref);
        source.record_size(job.offset, copy).is_some() && lane_of(own, self.definition.settings.lanes) == lane
    }

    /// Lists up to `limit` lanes whose names sort after `after`. All times in the list are by the replicated clock.
    pub(crate) fn list_lanes(
        &self,
        source: RecordSource<'_>,
        room: SharedCapacity,
        now_ms: u64,
        after: &str,
        limit: usize,
    ) -> LaneList {
        let standing = SharedLaneFacts {
            now_ms,
            pending: self.pending(),
            room: self.lane_capacity(room),
            deferred_until_ms: self.pace.deferred_until_ms,
            has_worker: self.kind == Kind::Nats || self.worker_count(now_ms) > 0,
        };
        self.backlog.list_lanes(source, standing, after, limit)
    }

    /// Returns the recent attempts of jobs that belong to a lane, oldest first. Omits an attempt if it is no longer
    /// running and its end was not recorded.
    pub fn lane_runs(&self) -> Vec<LaneRun> {
        let is_held = |delivery| self.holders.iter().any(|(_, of)| of.held.contains_key(&delivery));
        self.observers.meter.recent_attempts(|delivery| {
            self.pending().tally().at_workers > 0 && (self.kind == Kind::Nats || is_held(delivery))
        })
    }
}

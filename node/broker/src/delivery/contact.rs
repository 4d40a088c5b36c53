//! Finds out which jobs have reached a member's worker.
//!
//! To the node, a handler that blocks its process looks the same as a frozen process. The node can only check whether
//! the worker showed a sign of life after a job was sent, or just before. If so, the job counts as received, because
//! the worker could be busy with it. If not, the worker was already frozen or blocked, and has not seen the job.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::{sync::Notify, time::Instant};

/// A worker sends `TAKEN` to confirm that it has received a job. Jobs sent within this time after a `TAKEN` also count
/// as received, without a `TAKEN` of their own.
const TAKEN_VALIDITY: Duration = Duration::from_millis(5);
/// A worker whose pings arrive at intervals in this range is classified as `HeartbeatKind::Pings`. Libraries for log
/// format 4 send a `PING` every half second, instead of confirming jobs with `TAKEN`.
const PING_INTERVAL_RANGE: std::ops::Range<Duration> = Duration::from_millis(300)..Duration::from_secs(1);
const PING_VALIDITY: Duration = Duration::from_millis(1_500);

/// For one group member: how many of its deliveries have ended, and the number of the last one that timed out. See
/// [`wiber_state::Holder::ended_delivery_stats`].
type EndedDeliveries = (u64, u64);

/// How a worker shows the node that it is still running.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum HeartbeatKind {
    /// The worker sends no regular signs of life, so the node assumes that it has received every job that was sent.
    #[default]
    Silent,
    /// The worker sends `PING` regularly. Its answers to jobs also count as signs of life.
    Pings,
    /// The worker sends `TAKEN` before it starts a job.
    Confirms,
}

#[derive(Debug, Default)]
struct SignsOfLife {
    heartbeat_kind: HeartbeatKind,
    heard: Option<Instant>,
    /// `sent` is the number of the last delivery that was sent. `reached` is the number of the last delivery that has
    /// reached the worker.
    sent: u64,
    reached: u64,
    /// When the worker last sent a command.
    spoke: Option<Instant>,
    /// The values last read from the group's state: the member's counters in `ended`, and the group's acknowledgement
    /// timeout in `ack_timeout_ms`.
    ended: EndedDeliveries,
    ack_timeout_ms: u64,
}

impl SignsOfLife {
    fn record_sign_of_life(&mut self, now: Instant) {
        (self.heard, self.reached) = (Some(now), self.sent);
    }

    /// Counts an answer to a job as a sign of life, if the worker is one that sends `PING`. Answers arrive on other
    /// connections, so they are inferred from the counters in `ended`: if a delivery has ended since the last call and
    /// none has timed out, the worker has answered.
    fn detect_job_answers(&mut self, ended: EndedDeliveries, now: Instant) {
        let before = std::mem::replace(&mut self.ended, ended);
        if self.heartbeat_kind == HeartbeatKind::Pings && ended.0 != before.0 && ended.1 == before.1 {
            self.record_sign_of_life(now);
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct WorkerContact {
    signs: Mutex<SignsOfLife>,
    /// Notified when a job is sent with a different acknowledgement timeout than the previous job.
    pub has_other_timeout: Notify,
}

impl WorkerContact {
    /// Records that the worker has sent a `PING`. The initial `HOLD` command counts as the first ping.
    pub(super) fn record_ping(&self, now: Instant) {
        let mut signs = self.signs.lock();
        signs.spoke = Some(now);
        if signs.heartbeat_kind == HeartbeatKind::Silent
            && signs
                .heard
                .is_some_and(|last| PING_INTERVAL_RANGE.contains(&(now - last)))
        {
            signs.heartbeat_kind = HeartbeatKind::Pings;
        }
        if signs.heartbeat_kind != HeartbeatKind::Confirms {
            signs.record_sign_of_life(now);
        }
    }

    pub(super) fn record_taken(&self, now: Instant) {
        let mut signs = self.signs.lock();
        (signs.heartbeat_kind, signs.spoke) = (HeartbeatKind::Confirms, Some(now));
        signs.record_sign_of_life(now);
    }

    /// Checks whether the member has answered jobs since the last check. Call this when the member has no jobs left.
    /// Without this call, its last answer would be noticed only when the next job is sent, and would look like a fresh
    /// sign of life.
    pub(super) fn record_idle(&self, ended: EndedDeliveries, now: Instant) {
        self.signs.lock().detect_job_answers(ended, now);
    }

    /// Notes that the deliveries up to number `last` are being sent. If the worker has recently shown a sign of life,
    /// they immediately count as received.
    pub(super) fn record_sent(&self, last: u64, ended: EndedDeliveries, ack_timeout_ms: u64, now: Instant) {
        let mut signs = self.signs.lock();
        signs.detect_job_answers(ended, now);
        signs.sent = last;
        let lasting = if signs.heartbeat_kind == HeartbeatKind::Confirms {
            TAKEN_VALIDITY
        } else {
            PING_VALIDITY
        };
        if signs.heard.is_some_and(|heard| now - heard <= lasting) {
            signs.reached = last;
        }
        if std::mem::replace(&mut signs.ack_timeout_ms, ack_timeout_ms) != ack_timeout_ms {
            self.has_other_timeout.notify_one();
        }
    }

    /// Returns the number of the last delivery that has reached the worker, so that the caller can take back all later
    /// ones. Returns `None` if none may be taken back. `oldest` is the delivery number of the worker's oldest job.
    pub(super) fn last_received_delivery(
        &self,
        oldest: u64,
        ended: EndedDeliveries,
        now: Instant,
    ) -> Option<u64> {
        let mut signs = self.signs.lock();
        signs.detect_job_answers(ended, now);
        match signs.heartbeat_kind {
            HeartbeatKind::Silent => None,
            // The worker has received its oldest job, and that job's handler might be blocking the worker's process.
            // Leave all jobs with the worker, because it will still run them when the handler returns.
            HeartbeatKind::Pings if oldest <= signs.reached => None,
            HeartbeatKind::Pings | HeartbeatKind::Confirms => Some(signs.reached),
        }
    }

    pub(super) fn has_sent_command_since(&self, time: Instant) -> bool {
        self.signs.lock().spoke > Some(time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_has_reached_a_worker_that_was_heard_just_before_or_afterwards() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let contact = WorkerContact::default();
        contact.record_ping(at(0));
        contact.record_ping(at(1));
        contact.record_sent(1, (0, 0), 1, at(9_000));
        assert_eq!(contact.last_received_delivery(1, (0, 0), at(9_000)), None);

        contact.record_ping(at(10_000));
        contact.record_ping(at(10_500));
        contact.record_sent(2, (1, 0), 1, at(11_000));
        contact.record_sent(3, (1, 0), 1, at(13_000));
        assert_eq!(
            contact.last_received_delivery(2, (1, 0), at(14_000)),
            None,
            "its handler may block it"
        );
        assert_eq!(
            contact.last_received_delivery(3, (2, 2), at(14_000)),
            Some(2),
            "a timeout is no sign of life"
        );
        assert_eq!(contact.last_received_delivery(4, (3, 2), at(15_000)), Some(3));

        contact.record_taken(at(16_000));
        contact.record_sent(4, (3, 2), 1, at(16_004));
        contact.record_ping(at(16_050));
        contact.record_sent(5, (3, 2), 1, at(16_051));
        assert_eq!(contact.last_received_delivery(4, (3, 2), at(17_000)), Some(4));
        contact.record_taken(at(18_000));
        assert_eq!(contact.last_received_delivery(4, (3, 2), at(18_000)), Some(5));
    }
}

//! Extends the deadlines of a worker's jobs for as long as its connection is open. The worker cannot do that itself
//! while a handler blocks its event loop or holds the interpreter's lock.
//!
//! A frozen process also keeps its connection open, so the node checks that each job reaches its worker in time
//! (`contact.rs`). If a job does not:
//!
//! - The job returns to the group as soon as the group has another worker. No attempt is counted.
//! - The worker gets no more jobs until it runs again.
//! - If the worker has no job left, it is removed from the group and joins again.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, timeout};
use wiber_protocol::work_op::{Joiner, Verdict, WorkAction};
use wiber_state::{Consumer, DeliveryGrant, Holder, Key, State};

use super::{contact::WorkerContact, jobs::JobReader};
use crate::{applied::local_members::LocalMember, replica::Replica};

/// How many times the jobs' deadlines are checked within one acknowledgement timeout. A job's deadline is extended only
/// at every other check, so that quick jobs end before they cost a log entry for an extension.
const CHECKS_PER_TIMEOUT: u32 = 6;
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A job counts as late if it has not reached its worker within the group's acknowledgement timeout. For this check,
/// the timeout is clamped to these two bounds.
const MIN_RECEIVE_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RECEIVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The task that keeps extending the deadlines of the jobs held by the member `token`. It stops extending a job after
/// the duration `longest`.
pub(super) struct DeadlineExtender {
    pub replica: Arc<Replica>,
    pub key: Key,
    pub token: u64,
    pub local: Arc<LocalMember>,
    pub contact: Arc<WorkerContact>,
    pub longest: Duration,
}

/// The data that `DeadlineExtender` keeps from one check to the next.
#[derive(Default)]
struct LastCheck {
    /// For each delivery number: `(when the delivery was first seen, when its deadline was last extended)`.
    jobs: BTreeMap<u64, (Instant, Instant)>,
    ack_timeout: Option<Duration>,
    /// Set while deliveries to the worker are stopped. Holds the time when they stopped, and the data needed to resume
    /// them.
    drained: Option<(Instant, Joiner)>,
}

impl DeadlineExtender {
    /// Runs until the member has left.
    pub(super) async fn run(self) {
        let mut seen = LastCheck::default();
        loop {
            let (actions, pause) = {
                let state = self.replica.state.read();
                let group = state.consumers.get(&self.key);
                let Some((group, member)) = group.and_then(|group| Some((group, group.holder(self.token)?)))
                else {
                    return;
                };
                let pause = ack_timeout(group) / CHECKS_PER_TIMEOUT;
                let mut actions = self.due_extensions(group, member, &mut seen);
                actions.extend(self.handle_unresponsive_worker(group, member, &state, &mut seen));
                (actions, pause)
            };
            if !actions.is_empty() {
                self.replica.local_members.post_all(&self.key, actions);
            }

            // Check again after the pause, or as soon as the group's timeout has changed.
            _ = timeout(
                pause.min(MAX_CHECK_INTERVAL),
                self.contact.has_other_timeout.notified(),
            )
            .await;
        }
    }

    /// Returns a request to extend the deadline for each of the member's jobs that needs an extension now.
    fn due_extensions(&self, group: &Consumer, member: &Holder, seen: &mut LastCheck) -> Vec<WorkAction> {
        let (now, ack_timeout) = (Instant::now(), ack_timeout(group));
        // If the acknowledgement timeout has changed, extend the jobs' deadlines at once. Until then, they are still
        // based on the old timeout.
        let is_retimed =
            (seen.ack_timeout.replace(ack_timeout)).is_some_and(|earlier| earlier != ack_timeout);
        let (reader, earlier) = (
            JobReader::new(&self.replica, &self.key, group.id),
            std::mem::take(&mut seen.jobs),
        );
        // Also extend the deadlines at once if one of this worker's jobs has timed out. The worker then gets no jobs
        // until it answers, and an extension counts as an answer.
        let is_urgent = is_retimed || member.is_silent();
        let mut actions = Vec::new();
        for grant in group.held_deliveries(member, 0) {
            let (first, mut extended) = earlier.get(&grant.sequence).copied().unwrap_or((now, now));
            if (is_urgent || now - extended > ack_timeout / CHECKS_PER_TIMEOUT * 3 / 2)
                && now - first < self.longest
            {
                actions.push(reader.answer_action(&grant, Verdict::Extend));
                extended = now;
            }
            seen.jobs.insert(grant.sequence, (first, extended));
        }

        actions
    }

    /// Returns to the group the jobs that have not reached the worker. Also drains the member (stops new deliveries to
    /// it) until the worker responds again.
    fn handle_unresponsive_worker(
        &self,
        group: &Consumer,
        member: &Holder,
        state: &State,
        seen: &mut LastCheck,
    ) -> Vec<WorkAction> {
        let now = Instant::now();
        let Some(oldest) = seen.jobs.keys().next() else {
            self.contact.record_idle(member.ended_delivery_stats(), now);
            if seen.drained.is_some() && !member.is_responsive() {
                self.local.dismiss();
            }
            return Vec::new();
        };
        let reached = self
            .contact
            .last_received_delivery(*oldest, member.ended_delivery_stats(), now);
        let unreached: Vec<_> = reached
            .into_iter()
            .flat_map(|last| group.held_deliveries(member, last))
            .collect();
        let patience = ack_timeout(group).clamp(MIN_RECEIVE_TIMEOUT, MAX_RECEIVE_TIMEOUT);
        let is_late = |grant: &DeliveryGrant| now - seen.jobs[&grant.sequence].0 >= patience;
        if unreached.first().is_some_and(is_late) && group.has_other_worker(self.token, state.clock_ms) {
            let joiner = seen
                .drained
                .take()
                .map_or_else(|| member.join_request(), |(_, joiner)| joiner);
            seen.drained = Some((now, joiner));
            let reader = JobReader::new(&self.replica, &self.key, group.id);
            let unsent = unreached
                .iter()
                .map(|grant| reader.answer_action(grant, Verdict::Unsent));
            return unsent.chain([WorkAction::Drain { token: self.token }]).collect();
        }
        // Deliveries to a member can be resumed only if the client itself did not ask to stop them.
        let can_resume = !self.local.has_drained.load(Relaxed);
        match seen
            .drained
            .take_if(|(since, _)| can_resume && self.contact.has_sent_command_since(*since))
        {
            // The worker responds again, so send a `Join` to resume its deliveries. A `Join` can be lost, so leave
            // `seen.drained` set: every check then sends one until the member has rejoined.
            Some((since, joiner)) if !member.is_responsive() || self.replica.local_members.has_posts() => {
                seen.drained = Some((since, joiner.clone()));
                vec![WorkAction::Join(joiner)]
            }
            _ => Vec::new(),
        }
    }
}

fn ack_timeout(group: &Consumer) -> Duration {
    Duration::from_millis(group.definition.settings.ack_timeout_ms)
}

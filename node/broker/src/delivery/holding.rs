//! Extends the jobs of a member on its behalf.
//!
//! A worker cannot extend while a handler blocks its event loop, or holds the lock of its interpreter. Its connection still shows
//! that it lives. But a frozen process has a connection, too. So a job that has not reached its worker in time (`contact.rs`) goes
//! back without losing an attempt, as soon as the group has another worker. The member then gets no further jobs, and ends with
//! the last one that it has. Its worker joins again when it runs.

use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::time::{Instant, timeout};
use wiber_protocol::work_op::{Verdict, WorkAction};
use wiber_state::{Consumer, Grant, Holder, Key};

use super::{contact::Contact, jobs::JobReader};
use crate::{applied::local_members::LocalMember, replica::Replica};

/// The task looks so often within a deadline. It extends a job at every second look, so a quick job costs no log entry.
const LOOKS_PER_TIMEOUT: u32 = 6;
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// A job may take the group's deadline to reach its worker, within these limits.
const SHORTEST_PATIENCE: Duration = Duration::from_secs(2);
const LONGEST_PATIENCE: Duration = Duration::from_secs(30);

/// The task that holds the jobs of the member `token`, each for up to `longest`.
pub(super) struct Holding {
    pub replica: Arc<Replica>,
    pub key: Key,
    pub token: u64,
    pub local: Arc<LocalMember>,
    pub contact: Arc<Contact>,
    pub longest: Duration,
}

/// What the task remembers from one look to the next.
#[derive(Default)]
struct Seen {
    /// For each delivery, when it was first seen and last extended.
    jobs: BTreeMap<u64, (Instant, Instant)>,
    ack_timeout: Option<Duration>,
    has_given_back: bool,
}

impl Holding {
    /// Runs until the member has left.
    pub(super) async fn run(self) {
        let mut seen = Seen::default();
        loop {
            let (actions, pause) = {
                let state = self.replica.state.read();
                let group = state.consumers.get(&self.key);
                let Some((group, member)) = group.and_then(|group| Some((group, group.holder(self.token)?)))
                else {
                    return;
                };
                let pause = ack_timeout(group) / LOOKS_PER_TIMEOUT;
                (self.look(group, member, state.clock_ms, &mut seen), pause)
            };
            if !actions.is_empty() {
                self.replica.local_members.post_all(&self.key, actions);
            }
            if seen.has_given_back && seen.jobs.is_empty() {
                self.local.dismiss();
            }
            // Both endings lead to the next look.
            _ = timeout(
                pause.min(LONGEST_PAUSE),
                self.contact.has_other_timeout.notified(),
            )
            .await;
        }
    }

    /// Returns what must be committed for the member's jobs.
    fn look(&self, group: &Consumer, member: &Holder, clock_ms: u64, seen: &mut Seen) -> Vec<WorkAction> {
        let (now, ack_timeout) = (Instant::now(), ack_timeout(group));
        // A job keeps the deadline of the old setting until it is extended.
        let is_retimed =
            (seen.ack_timeout.replace(ack_timeout)).is_some_and(|earlier| earlier != ack_timeout);
        let (reader, earlier) = (
            JobReader::new(&self.replica, &self.key, group.id),
            std::mem::take(&mut seen.jobs),
        );
        // After the timeout of one job, the member gets no new one until it answers for another.
        let is_urgent = is_retimed || member.is_silent();
        let mut actions = Vec::new();
        for grant in group.handouts(member, 0) {
            let (first, mut extended) = earlier.get(&grant.sequence).copied().unwrap_or((now, now));
            if (is_urgent || now - extended > ack_timeout / LOOKS_PER_TIMEOUT * 3 / 2)
                && now - first < self.longest
            {
                actions.push(reader.answer(&grant, Verdict::Extend));
                extended = now;
            }
            seen.jobs.insert(grant.sequence, (first, extended));
        }

        let reached = self.contact.reached(member.ended_count(), now);
        let patience = ack_timeout.clamp(SHORTEST_PATIENCE, LONGEST_PATIENCE);
        let is_late = |grant: Grant| now - seen.jobs[&grant.sequence].0 >= patience;
        let unreached = || reached.into_iter().flat_map(|last| group.handouts(member, last));
        if unreached().next().is_some_and(is_late) && group.has_other_worker(self.token, clock_ms) {
            seen.has_given_back = true;
            self.local.has_stopped.store(true, Relaxed);
            actions.extend(unreached().map(|grant| reader.answer(&grant, Verdict::Unsent)));
            actions.push(WorkAction::Drain { token: self.token });
        }
        actions
    }
}

fn ack_timeout(group: &Consumer) -> Duration {
    Duration::from_millis(group.definition.settings.ack_timeout_ms)
}

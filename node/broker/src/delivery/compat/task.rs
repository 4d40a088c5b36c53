//! The task that coordinates one consumer group. It runs on the leader while the group has members, and ends with the
//! leader's term.
//!
//! The task plans which member gets which records. It writes one plan at a time to the log, and delivers the records
//! when the plan is committed.
//!
//! When new log entries are applied, the task checks which records were acknowledged. It pauses between two checks, so
//! that a busy log does not cause a check for every entry.

mod reporting;

use std::{
    collections::BTreeMap,
    pin::Pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use tokio::{
    sync::mpsc,
    time::{Instant, sleep, sleep_until},
};
use wiber_protocol::{group_report::GroupEventKind, rpc::PublishOutcome, work_op::WorkOutcome};

use super::{
    Assignment, Coordinators, GroupRefusal, Key, MAX_MEMBERS, MemberChannel, MemberId, MembershipEnd,
    Request, RunningCoordinator,
    coordinator::{Coordinator, Plan},
    dead_letter_topic,
    proposal::{Proposer, SubmittedPlan, generation},
};
use crate::{
    replica::{Replica, leader::Leader},
    write::{PublishResult, Stamper},
};

/// Each active group on the node adds this much to the pause between two checks of the log. So the total rate of checks
/// stays bounded, however many groups are active.
const PAUSE_PER_COORDINATOR: Duration = Duration::from_micros(20);
/// Minimum pause between two checks of the log.
const SHORTEST_PAUSE: Duration = Duration::from_millis(2);
/// The pause after a plan that could not be committed, because the disk is full or this node is losing leadership.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// Maximum time between two checks of the log, and maximum time that a new task waits for its first member.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(5);

type InFlightPlan = Pin<Box<dyn Future<Output = SubmittedPlan> + Send>>;

pub(super) struct CoordinatorTask {
    coordinators: Arc<Coordinators>,
    proposer: Proposer,
    running: RunningCoordinator,
    core: Coordinator,
    members: BTreeMap<MemberId, MemberSlot>,
    began: Instant,
    /// No new plan is made before this time, counted from the start of the task. Set when a plan could not be
    /// committed.
    retry_at: Duration,
    had_members: bool,
}

/// The coordinator's state for one member. `skipped` is the range `(first, last)` of deleted offsets that must still be
/// reported to the member.
struct MemberSlot {
    member: MemberChannel,
    skipped: Option<(u64, u64)>,
    /// When the member joined, as the time since the task started.
    joined: Duration,
}

impl MemberSlot {
    fn is_ready(&self) -> bool {
        !self.has_left() && self.member.assignments.capacity() > 0
    }

    fn has_left(&self) -> bool {
        self.member.shared.left.load(Relaxed) || self.member.assignments.is_closed()
    }
}

/// The result of a check of the replicated state.
enum CheckOutcome {
    NoSuchGroup,
    Plan(Plan),
}

impl CoordinatorTask {
    pub(super) fn new(
        coordinators: Arc<Coordinators>,
        replica: Arc<Replica>,
        stamper: Arc<Stamper>,
        key: Key,
        running: RunningCoordinator,
    ) -> Self {
        let generation = generation(&replica.state.read(), &key.0);
        let proposer = Proposer {
            generation,
            replica,
            stamper,
            term: running.term,
            key,
        };
        let mut core = Coordinator::new(coordinators.time_as_leader(running.term));
        core.history = coordinators.idle.lock().take(&proposer.key, running.term);
        Self {
            coordinators,
            proposer,
            running,
            core,
            members: BTreeMap::new(),
            began: Instant::now(),
            retry_at: Duration::ZERO,
            had_members: false,
        }
    }

    pub(super) async fn run(mut self, mut requests: mpsc::Receiver<Request>) {
        let end = self.coordinate(&mut requests).await;
        if end.is_none() {
            let (key, history) = (self.proposer.key.clone(), self.core.into_history());
            let mut idle = self.coordinators.idle.lock();
            idle.store_history(key, self.running.term, self.began, history);
        }
        // Drop the join requests that still wait. Their senders try again, which starts a new coordinator.
        drop(requests);
        self.coordinators
            .forget(&self.proposer.key, &self.running.requests);
        for slot in self.members.into_values() {
            if let Some(end) = end {
                // The member reads the reason when its channel closes, so the reason must be set first.
                let _ = slot.member.shared.end.set(end);
            }
        }
    }

    /// Coordinates the group until all members have left. If the task must stop earlier, returns the reason.
    async fn coordinate(&mut self, requests: &mut mpsc::Receiver<Request>) -> Option<MembershipEnd> {
        let replica = self.proposer.replica.clone();
        let mut applied = replica.watermarks.watch_applied();
        let mut leadership = replica.raft.watch_leadership();
        let mut in_flight: Option<InFlightPlan> = None;
        loop {
            // Only log entries that are applied from now on wake this task.
            applied.mark_unchanged();
            if !self.is_leader() {
                return Some(MembershipEnd::NotLeader);
            }
            self.remove_members_that_left();
            // Do not end while a delivery plan is being committed. Its result must first be stored in the group's
            // history, so that the next coordinator task can see which records were never sent.
            if self.is_unused() && requests.is_empty() && in_flight.is_none() {
                return None;
            }
            match self.check(in_flight.is_none()) {
                // The switch to log format 3 has converted the group, so this coordinator no longer serves it. Report
                // `NotLeader`, which makes the members join again.
                CheckOutcome::NoSuchGroup if replica.log_format.current() >= 3 => {
                    return Some(MembershipEnd::NotLeader);
                }
                CheckOutcome::NoSuchGroup => return Some(MembershipEnd::NoSuchGroup),
                CheckOutcome::Plan(plan) if plan.is_empty() => {}
                CheckOutcome::Plan(plan) => in_flight = Some(Box::pin(self.proposer.clone().propose(plan))),
            }
            if in_flight.is_none() {
                self.report_skips();
            }
            let (pause, deadline, wake) = (self.check_interval(), self.deadline(), self.running.wake.clone());
            let applied_entry = async {
                sleep(pause).await;
                applied.changed().await.is_ok()
            };
            let continues = tokio::select! {
                biased;
                request = requests.recv() => request.map(|request| self.handle_request(request)).is_some(),
                proposed = await_plan_result(&mut in_flight) => {
                    in_flight = None;
                    self.handle_plan_result(&proposed);
                    true
                }
                changed = leadership.changed() => changed.is_ok(),
                () = wake.notified() => true,
                () = sleep_until(deadline) => true,
                continues = applied_entry => continues,
            };
            if !continues {
                return Some(MembershipEnd::NotLeader);
            }
        }
    }

    fn is_leader(&self) -> bool {
        let term = self.proposer.term;
        self.proposer.replica.leader() == Leader::Own { term }
    }

    /// Returns the time since the task started.
    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn check_interval(&self) -> Duration {
        let coordinators = u32::try_from(self.coordinators.len()).unwrap_or(u32::MAX);
        PAUSE_PER_COORDINATOR
            .saturating_mul(coordinators)
            .max(SHORTEST_PAUSE)
    }

    /// Returns the time of the next check if nothing else happens.
    fn deadline(&self) -> Instant {
        let now = self.elapsed();
        let retry = (self.retry_at > now).then_some(self.retry_at);
        let deadlines = self.core.next_deadline(now).into_iter().chain(retry);
        self.began + deadlines.fold(now + MAX_CHECK_INTERVAL, Duration::min)
    }

    /// Returns `true` if all members have left, or if the first member did not join in time.
    fn is_unused(&self) -> bool {
        self.members.is_empty() && (self.had_members || self.elapsed() >= MAX_CHECK_INTERVAL)
    }

    fn remove_members_that_left(&mut self) {
        let core = &mut self.core;
        self.members.retain(|id, slot| {
            let has_left = slot.has_left();
            if has_left {
                reporting::record_leave(core, &self.proposer, self.began.elapsed(), *id, slot);
                core.leave(*id);
            }
            !has_left
        });
        self.running.members.store(self.members.len(), Relaxed);
    }

    /// Updates the coordinator from the replicated state. Makes a plan if `may_plan` is set.
    fn check(&mut self, may_plan: bool) -> CheckOutcome {
        let now = self.began.elapsed();
        let state = self.proposer.replica.state.read();
        let Some(view) = self.proposer.view(&state) else {
            return CheckOutcome::NoSuchGroup;
        };
        // Refresh `generation`, which counts how often a topic of this name was deleted. Our copy could be too high,
        // because the count restarts at 0 when the cluster forgets a deleted topic.
        self.proposer.generation = generation(&state, &self.proposer.key.0);
        self.core.end_finished_deliveries(now, view);
        if !may_plan || now < self.retry_at {
            return CheckOutcome::Plan(Plan::default());
        }
        let is_ready = |id| self.members.get(&id).is_some_and(MemberSlot::is_ready);
        CheckOutcome::Plan(self.core.plan(now, view, is_ready))
    }

    fn handle_request(&mut self, request: Request) {
        match request {
            // The topic was deleted, so this task is about to end. Drop the request: the member then tries again, and
            // joins the new topic's group.
            Request::Join { .. } if self.proposer.is_outdated(&self.proposer.replica.state.read()) => {}
            Request::Deleted { member, offset } => {
                self.core.take_back(member, offset);
                self.core.refund_delivery(member);
            }
            Request::Join { reply, .. } if self.members.len() >= MAX_MEMBERS => {
                let full = PublishOutcome::Work(WorkOutcome::TooManyMembers);
                drop(reply.send(Err(GroupRefusal::Refused(full))));
            }
            Request::Join {
                capacity,
                member,
                reply,
            } => {
                let id = self.core.join(capacity);
                let slot = MemberSlot {
                    member,
                    skipped: None,
                    joined: self.elapsed(),
                };
                self.core.history.record_member_event(
                    slot.joined,
                    GroupEventKind::Joined,
                    id,
                    slot.address(),
                    &[],
                );
                self.members.insert(id, slot);
                self.had_members = true;
                self.running.members.store(self.members.len(), Relaxed);
                // If this answer cannot be sent, the member has already left. The next check then removes the member.
                drop(reply.send(Ok((id, self.core.history.unsent.clone()))));
            }
            Request::Nack {
                member,
                offset,
                reply,
            } => {
                // Look for new acknowledgements first, because the record may already be acknowledged.
                self.check(false);
                let was_held = self.core.nack(member, offset);
                if was_held {
                    self.core.history.record_event(
                        self.elapsed(),
                        GroupEventKind::Nacked,
                        Some(member),
                        None,
                        offset,
                    );
                }
                let _ = reply.send(was_held);
            }
            Request::ExpectAcks(offsets) => {
                if let Some(view) = self.proposer.view(&self.proposer.replica.state.read()) {
                    for offsets in offsets {
                        self.core.expect_ack(offsets, view);
                    }
                }
            }
            Request::Report { reply } => drop(reply.send(self.report())),
        }
    }

    /// Delivers the records of a plan that was committed. If the plan was not committed, delays the next plan.
    fn handle_plan_result(&mut self, proposed: &SubmittedPlan) {
        let now = self.elapsed();
        let PublishResult::Committed(outcomes) = &proposed.result else {
            self.retry_at = now + RETRY_DELAY;
            return;
        };
        self.record_dead_letters(now, &proposed.dead_letters, outcomes);
        let dead_letters = outcomes.iter().rev().take(proposed.dead_letters.len());
        let refused = dead_letters.filter(|outcome| {
            matches!(
                outcome,
                PublishOutcome::TooManyTopics | PublishOutcome::TooManyTracked
            )
        });
        let refused = refused.count();
        if refused > 0 {
            let (topic, group) = &self.proposer.key;
            tracing::warn!(
                target: "publish",
                "cannot write to the dead-letter topic {}: there are too many topics or records with keys; {refused} records of {topic} stay in group {group}",
                dead_letter_topic(topic, group)
            );
        }
        if refused > 0 || proposed.is_missing_dead_letters {
            self.core.delay_dead_letters(now);
        }
        let assignments = {
            let state = self.proposer.replica.state.read();
            let Some(view) = self.proposer.view(&state) else {
                return;
            };
            self.core.deliver(now, view, &proposed.plan.deliver)
        };
        if let Some((first, last)) = proposed.plan.skip {
            for slot in self.members.values_mut() {
                let from = slot.skipped.map_or(first, |(from, _)| from);
                slot.skipped = Some((from, last));
            }
        }
        for (id, delivered) in assignments {
            if let Some(slot) = self.members.get_mut(&id) {
                let skipped = slot.skipped.take();
                // Sending fails if the member has left. The next check then removes the member.
                drop(
                    slot.member
                        .assignments
                        .try_send(Assignment { skipped, delivered }),
                );
            }
        }
        self.report_skips();
    }

    /// Tells the members which records were deleted by retention. Do not call this while a delivery plan waits to be
    /// committed: a member's channel holds only one message, so this report would leave no space for the planned
    /// records.
    fn report_skips(&mut self) {
        for slot in self.members.values_mut() {
            if slot.skipped.is_some() && slot.is_ready() {
                let assignment = Assignment {
                    skipped: slot.skipped.take(),
                    delivered: Vec::new(),
                };
                drop(slot.member.assignments.try_send(assignment));
            }
        }
    }
}

/// Waits for the result of the current plan. If there is no plan, waits forever.
async fn await_plan_result(in_flight: &mut Option<InFlightPlan>) -> SubmittedPlan {
    match in_flight {
        Some(in_flight) => in_flight.await,
        None => std::future::pending().await,
    }
}

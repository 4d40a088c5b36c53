//! The requests that are waiting on this node for a consumer's messages. This module does no I/O and reads no clock.
//!
//! The requests are served round-robin, one message at a time.

use std::{collections::VecDeque, sync::Arc};

use tokio::time::Instant;
use wiber_broker::{
    consumers::{FirstPull, PullDemand, PullEndReason, ReceiverDemand},
    jetstream::config::ConsumerConfig,
};

use super::pull::{Budget, Pull};
use crate::nats::{op::Message, router::Router};

/// Maximum size of a client's unsent output, in bytes. Above this size, the client receives no further messages until
/// it has read some of that output.
const MAX_BACKLOG: usize = 4 << 20;

#[derive(Default)]
pub(super) struct Pulls {
    /// The waiting requests. The first one gets the next message.
    waiting: VecDeque<Pull>,
    /// The number of requests that were ever added.
    pub added: u64,
    /// How many of the requests added so far are willing to wait for messages (`ends_when_empty` is false).
    added_patient: u64,
    /// Whether the consumer is deleted.
    pub is_closed: bool,
}

impl Pulls {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn add(&mut self, mut pull: Pull) {
        pull.serial = self.added;
        self.added_patient += u64::from(!pull.ends_when_empty);
        self.waiting.push_back(pull);
        self.added += 1;
    }

    /// Forgets the requests whose clients have unsubscribed or left. Returns whether any request was waiting before.
    pub(super) fn forget_abandoned(&mut self, router: &Router) -> bool {
        let was_waiting = !self.waiting.is_empty();
        self.waiting.retain(|pull| pull.backlog(router).is_some());
        was_waiting
    }

    /// Ends each request whose client is not allowed to read all subjects that a consumer with `config` delivers.
    pub(super) fn end_forbidden(&mut self, router: &mut Router, config: &Arc<ConsumerConfig>) {
        self.waiting.retain_mut(|pull| {
            let checked = pull.limit.as_mut().map_or(Ok(()), |limit| limit.check(config));
            checked
                .map_err(|error| pull.send_status(router, &format!("403 {error}"), "", &[]))
                .is_ok()
        });
    }

    /// Forgets the subscription of a push consumer.
    pub(super) fn unbind(&mut self) {
        self.waiting.retain(|pull| pull.group.is_none());
    }

    /// Returns how many messages can be sent now.
    pub(super) fn demand(&mut self, router: &Router) -> ReceiverDemand<'static> {
        let (mut messages, mut is_congested) = (0_u64, false);
        self.waiting.retain(|pull| {
            match pull.backlog(router) {
                None => return false,
                Some(MAX_BACKLOG..) => is_congested = true,
                Some(_) if pull.stalled_flow_subject().is_some() => {}
                Some(_) => messages = messages.saturating_add(pull.budget.messages),
            }
            true
        });
        let Some(first) = self.first().filter(|_| messages > 0) else {
            return if is_congested {
                ReceiverDemand::Congested
            } else {
                ReceiverDemand::None
            };
        };
        let all = || self.waiting.iter();
        ReceiverDemand::Messages(PullDemand {
            messages,
            has_byte_limit: all().any(|pull| pull.budget.bytes.is_some()),
            added: self.added,
            added_patient: self.added_patient,
            has_impatient: all().any(|pull| pull.ends_when_empty),
            only_look: all().all(|pull| pull.is_fresh && pull.ends_when_empty),
            first: FirstPull {
                serial: first.serial,
                messages: first.budget.messages,
                expires: first.expires,
            },
        })
    }

    /// Returns how many of the next `count` messages fit the budgets of the waiting requests. `size(i)` returns the
    /// size of message `i`. If the first message is too large for every request, ends all requests with status 409.
    pub(super) fn count_accepted_messages(
        &mut self,
        router: &mut Router,
        count: usize,
        size: impl Fn(usize) -> usize,
    ) -> usize {
        let mut budgets: VecDeque<Budget> = self.waiting.iter().map(|pull| pull.budget).collect();
        let mut taken = 0;
        while taken < count
            && let Some(mut budget) = budgets.pop_front()
        {
            if budget.spend(|| size(taken)) {
                taken += 1;
                budgets.extend(Some(budget).filter(|budget| !budget.is_spent()));
            }
        }
        if taken == 0 && count > 0 {
            self.waiting
                .drain(..)
                .for_each(|pull| pull.end(router, "409 Message Size Exceeds MaxBytes"));
        }
        taken
    }

    /// Calls `serve` while the queue holds only the older requests: those with a sequence number below `added`. Then
    /// appends the newer requests again.
    pub(super) fn with_oldest_requests<T>(&mut self, added: u64, serve: impl FnOnce(&mut Self) -> T) -> T {
        let mut later = VecDeque::new();
        if added < self.added {
            (self.waiting, later) = self.waiting.drain(..).partition(|pull| pull.serial < added);
        }
        let served = serve(self);
        self.waiting.append(&mut later);
        served
    }

    /// Sends a message to the next request in the rotation. Returns false if no request can receive it.
    pub(super) fn send(&mut self, router: &mut Router, message: &Message<'_>, now: Instant) -> bool {
        let size = message.size_bytes();
        let mut congested = 0;
        while let Some(mut pull) = self.waiting.pop_front() {
            match pull.backlog(router) {
                None => continue,
                // Skip a slow client only while there are other requests to try. If all clients are slow, send the
                // message to one of them anyway, because the delivery is already counted.
                Some(MAX_BACKLOG..) if congested < self.waiting.len() => {
                    congested += 1;
                    self.waiting.push_back(pull);
                    continue;
                }
                Some(_) => {}
            }
            if !pull.budget.spend(|| size) {
                pull.end(router, "409 Message Size Exceeds MaxBytes");
                continue;
            }
            pull.send(router, message);
            router.store(&pull.reply, message);
            (pull.ends_when_empty, pull.is_fresh) = (pull.no_wait, false);
            if let Some((interval, next)) = &mut pull.heartbeat {
                *next = now + *interval;
            }
            if let Some(flow) = &mut pull.flow {
                flow.bytes += size;
            }
            pull.control_flow(router);
            if !pull.budget.is_spent() {
                self.waiting.push_back(pull);
            } else if pull.budget.bytes > Some(0) {
                pull.end(router, "409 Batch Completed");
            }
            return true;
        }
        false
    }

    /// Returns the request that gets the next message.
    pub(super) fn first(&self) -> Option<&Pull> {
        self.waiting.front()
    }

    /// See [`wiber_broker::consumers::Receivers::end_empty`].
    pub(super) fn end_empty(&mut self, router: &mut Router, added: u64, current_for: u64) -> bool {
        let unconfirmed = self
            .waiting
            .iter()
            .filter(|pull| pull.ends_when_empty && !pull.is_confirmed);
        let serials = unconfirmed.map(|pull| pull.serial);
        let unsure = serials
            .filter(|serial| (current_for..added).contains(serial))
            .min();
        self.end_no_wait_requests(router, unsure.unwrap_or(added), "404 No Messages");
        unsure.is_none()
    }

    /// Ends the requests that do not wait for new messages (`ends_when_empty`), and sends `status` to each. Only
    /// affects requests whose sequence number, `serial`, is below `added`.
    pub(super) fn end_no_wait_requests(&mut self, router: &mut Router, added: u64, status: &str) {
        self.waiting.retain(|pull| {
            let ends = pull.ends_when_empty && pull.serial < added;
            if ends {
                pull.send_status(router, status, "", &[]);
            }
            !ends
        });
    }

    pub(super) fn end(&mut self, router: &mut Router, reason: PullEndReason) {
        if reason == PullEndReason::Failure {
            return self.end_no_wait_requests(router, u64::MAX, "503");
        }
        self.is_closed |= reason == PullEndReason::Deletion;
        self.unbind();
        for pull in self.waiting.drain(..) {
            if self.is_closed {
                pull.send_status(router, "409 Consumer Deleted", "", &[]);
            } else {
                pull.end(router, "409 Server Shutdown");
            }
        }
    }

    /// Handles the client's flow-control confirmation with this number.
    pub(super) fn confirm_flow_control(&mut self, router: &mut Router, number: u64) {
        for pull in &mut self.waiting {
            if let Some(flow) = pull.flow.as_mut().filter(|flow| flow.number == number)
                && let Some(confirmed) = flow.requested.take()
            {
                (flow.bytes, flow.number) = (flow.bytes - confirmed, number + 1);
                pull.control_flow(router);
            }
        }
    }

    /// Ends the expired requests and sends the heartbeats that are due. Returns when to call this method again.
    ///
    /// `delivered` is the consumer's position, which the heartbeats report. If it is `None`, no heartbeats are sent.
    pub(super) fn tick(
        &mut self,
        router: &mut Router,
        now: Instant,
        delivered: Option<(u64, u64)>,
    ) -> Option<Instant> {
        self.waiting.retain_mut(|pull| {
            if pull.expires.is_some_and(|expires| expires <= now) {
                pull.end(router, "408 Request Timeout");
                return false;
            }
            let Some((interval, next)) = pull.heartbeat.as_mut().filter(|(_, next)| *next <= now) else {
                return true;
            };
            *next = now + *interval;
            if let Some((deliveries, offset)) = delivered {
                let stalled = pull.stalled_flow_subject();
                let mut headers: Vec<(_, &dyn std::fmt::Display)> =
                    vec![("Nats-Last-Consumer", &deliveries), ("Nats-Last-Stream", &offset)];
                if let Some(subject) = &stalled {
                    headers.push(("Nats-Consumer-Stalled", subject));
                }
                pull.send_status(router, "100 Idle Heartbeat", "", &headers);
            }
            pull.backlog(router).is_some()
        });
        self.waiting.iter().filter_map(Pull::next_timer_at).min()
    }
}

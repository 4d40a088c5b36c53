//! Answers the commands for consumer groups: joining a group, returning a record for redelivery (`NACK`), and listing
//! the groups.

use wiber_broker::{
    GroupRefusal, Joined, Joining,
    delivery::{
        self,
        compat::{self, MemberLimits, NewGroup},
    },
    platform::{pauses::share_thread, runtime},
};
use wiber_protocol::{
    line::{DEFAULT_IN_FLIGHT, MAX_IN_FLIGHT, Reply, WorkRefusal},
    pattern::Pattern,
    rpc::PublishOutcome,
    work_op::WorkOutcome,
};
use wiber_state::Key;

use super::{
    Disconnected, FLUSH_BYTES, Responder, Subscribed,
    steps::{MemberStep, SubscribeStep},
};
use crate::line::{member::Member, subscription::Form};

const FULL: &str = "the group has the maximum number of members";
const DISK_FULL: &str = "the leader's disk is full, or those of its followers: the group was not changed";
const HOLD_NEEDS_ORDER: &str =
    "on_exhausted hold parks a key, so it needs the order key: set both, or neither";

/// A membership in a group. Dropping it leaves the group.
pub(super) enum Membership {
    Member(delivery::Membership),
    Coordinated(compat::Membership),
}

impl Responder {
    /// Answers `SUBSCRIBE --group`.
    pub(super) async fn subscribe_group(
        &mut self,
        step: SubscribeStep,
        member: MemberStep,
    ) -> Result<(), Disconnected> {
        let joining = Joining {
            key: Key::group(step.pattern, member.group),
            start: Some(step.start),
            settings: NewGroup {
                ack_timeout: member.ack_timeout,
                max_deliveries: member.max_deliveries,
            },
            limits: MemberLimits {
                max_in_flight: member
                    .max_in_flight
                    .unwrap_or(DEFAULT_IN_FLIGHT)
                    .min(MAX_IN_FLIGHT) as usize,
                limit: member.limit.unwrap_or(u64::MAX),
            },
            extends: false,
            address: self.address,
        };
        self.join(joining).await
    }

    /// Joins a group. The membership replaces an earlier subscription of the connection to the same topic.
    pub(super) async fn join(&mut self, joining: Joining) -> Result<(), Disconnected> {
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        let name = joining.key.clone();
        let (topic, group, key) = (&*name.topic, &*name.name, (name.topic.to_string(), Form::Record));
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        self.flush().await?;
        let joined = match Box::pin(
            self.clients
                .broker
                .groups()
                .join(&replica, joining, &self.own_writes),
        )
        .await
        {
            Ok(joined) => joined,
            Err(refusal) => {
                self.refuse_group(&name, refusal);
                return Ok(());
            }
        };
        Reply::Joined { topic, group }.write(&mut self.out);
        self.last_number += 1;
        let number = self.last_number;
        let writer = Member {
            replica,
            clients: self.clients.clone(),
            key: key.clone(),
            group: group.to_owned(),
            number,
            deliveries: self.pages.clone(),
        };
        let (task, membership) = match joined {
            Joined::Member(membership, feed) => {
                (runtime::spawn(writer.run(feed)), Membership::Member(membership))
            }
            Joined::Coordinated(membership, handle) => (
                runtime::spawn(writer.run_coordinated(handle)),
                Membership::Coordinated(membership),
            ),
        };
        let subscribed = Subscribed {
            number,
            task: task.abort_handle(),
            membership: Some((group.to_owned(), membership)),
        };
        // This drops an earlier subscription to the same topic. If that subscription was a member of a group, its
        // unacknowledged records are redelivered.
        self.subscriptions.insert(key, subscribed);
        Ok(())
    }

    pub(super) fn refuse_group(&mut self, key: &Key, refusal: GroupRefusal) {
        let mut no_letter = |offset, cause: &str| {
            let cause = format_args!("offset {offset} of {} {cause}", key.dead_topic());
            WorkRefusal::NoDeadLetter.write(cause, &mut self.out);
        };
        let reply = match refusal {
            GroupRefusal::NoDeadLetter(offset) => {
                return no_letter(offset, "has no dead letter of this group");
            }
            GroupRefusal::OutdatedLetter(offset) => {
                return no_letter(
                    offset,
                    "comes from a deleted topic of the same name: publish it again, or drop it",
                );
            }
            GroupRefusal::Start(error) => return self.refuse_start(&key.topic, error),
            GroupRefusal::Refused(outcome) => return self.refuse_change(&key.topic, &key.name, outcome),
            GroupRefusal::Elsewhere(ref leader) => Reply::Redirect {
                host: &leader.host,
                port: leader.port,
            },
            GroupRefusal::Unconfirmed(error) => Reply::Unavailable {
                reason: &error.to_string(),
            },
            GroupRefusal::NotLeader => Reply::NotLeader,
            GroupRefusal::NoRoom => Reply::Unavailable { reason: DISK_FULL },
            GroupRefusal::Unknown => Reply::TimeoutWaitingCommit,
        };
        reply.write(&mut self.out);
    }

    /// Answers a change of a group that the log has refused.
    pub(super) fn refuse_change(&mut self, topic: &str, group: &str, outcome: PublishOutcome) {
        let (replica, out) = (self.clients.broker.replica(), &mut self.out);
        match outcome {
            PublishOutcome::NoSuchGroup => Reply::NoSuchGroup { topic, group }.write(out),
            PublishOutcome::TooManyGroups => {
                let max = replica.map_or(0, |replica| replica.state().max_groups() as u64);
                Reply::TooManyGroups { max }.write(out);
            }
            PublishOutcome::NeedsFormat3 => {
                WorkRefusal::NeedsUpgrade.write(replica.map(|replica| replica.format_refusal(3)).unwrap_or_default(), out);
            }
            PublishOutcome::Work(WorkOutcome::Expired(expiry)) => WorkRefusal::ReceiptExpired.write(expiry, out),
            PublishOutcome::Work(WorkOutcome::HoldNeedsOrder) => WorkRefusal::BadSettings.write(HOLD_NEEDS_ORDER, out),
            PublishOutcome::Work(WorkOutcome::TooManyMembers) => Reply::Unavailable { reason: FULL }.write(out),
            PublishOutcome::Work(WorkOutcome::TooManyMarks) => WorkRefusal::TooManyMarks.write(
                "the group has marked 65536 separate ranges of dead letters: purge the oldest from the dead-letter topic", out),
            // A change of a group has no other refusals.
            _ => Reply::TimeoutWaitingCommit.write(out),
        }
    }

    /// Asks for no further records. Returns whether this connection has such a member.
    pub(super) fn drain(&self, key: &Key) -> bool {
        let subscribed = self.subscriptions.get(&(key.topic.to_string(), Form::Record));
        match subscribed.and_then(|subscribed| subscribed.membership.as_ref()) {
            Some((of, Membership::Member(membership))) if **of == *key.name => {
                membership.drain();
                true
            }
            _ => false,
        }
    }

    /// Answers `NACK` by offset: gives back a record that this connection holds, so that it is delivered again. After its
    /// last attempt, it becomes a dead letter instead.
    pub(super) async fn nack(&mut self, topic: &str, group: &str, offset: u64) {
        let subscribed = self.subscriptions.get_mut(&(topic.to_owned(), Form::Record));
        let was_held = match subscribed.and_then(|subscribed| subscribed.membership.as_mut()) {
            Some((of, Membership::Member(membership))) if of == group => membership.nack(offset),
            Some((of, Membership::Coordinated(membership))) if of == group => membership.nack(offset).await,
            _ => false,
        };
        let reply = if was_held {
            Reply::Nacked { topic, group, offset }
        } else {
            Reply::NotDelivered { offset }
        };
        reply.write(&mut self.out);
    }

    /// Answers `GROUPS` from the state of this node. Only the leader reports the number of members.
    pub(super) async fn groups(&mut self, pattern: Option<&str>) -> Result<(), Disconnected> {
        let Some(replica) = self.replica_in_time().await? else {
            return Ok(());
        };
        self.await_caught_up(&replica).await?;
        let pattern = pattern.and_then(|pattern| Pattern::new(pattern).ok());
        let mut lines = self
            .clients
            .broker
            .groups()
            .lines(&replica, pattern.as_ref())
            .await;
        lines.retain(|line| self.rights.lists(&line.topic));
        for line in &lines {
            line.write(&mut self.out);
            if self.out.len() >= FLUSH_BYTES {
                self.flush().await?;
                share_thread().await;
            }
        }
        let count = lines.len() as u64;
        Reply::GroupsEnd { count }.write(&mut self.out);
        Ok(())
    }
}

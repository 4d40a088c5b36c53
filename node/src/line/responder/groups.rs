//! Answers the commands for consumer groups: joining a group, returning a record for redelivery (`NACK`), and listing
//! the groups.

use wiber_broker::{
    GroupRefusal, Joining,
    delivery::consumer_groups::{JoinError, MemberLimits, NewGroup},
};
use wiber_protocol::{
    line::{MAX_IN_FLIGHT, Reply},
    pattern::Pattern,
};
use wiber_state::MAX_GROUPS;

use super::{
    Disconnected, Responder, Subscribed,
    steps::{MemberStep, SubscribeStep},
};
use crate::line::{member::Member, subscription::Form};

/// The default for `--max-in-flight`, the maximum number of unacknowledged records that a member holds at once.
const DEFAULT_IN_FLIGHT: u32 = 64;
const FULL: &str = "the group has the maximum number of members";
const DISK_FULL: &str = "the leader's disk is full, or those of its followers: the group was not created";

impl Responder {
    /// Answers `SUBSCRIBE --group`. Only the leader accepts members. The membership replaces an earlier subscription
    /// of the connection to the same topic.
    pub(super) async fn join(&mut self, step: SubscribeStep, member: MemberStep) -> Result<(), Disconnected> {
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        let key = (step.pattern, Form::Record);
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        self.flush().await?;
        let (topic, group) = (key.0.as_str(), member.group.as_str());
        let max_in_flight = member
            .max_in_flight
            .unwrap_or(DEFAULT_IN_FLIGHT)
            .min(MAX_IN_FLIGHT);
        let joining = Joining {
            topic,
            group,
            start: step.start,
            settings: NewGroup {
                ack_timeout: member.ack_timeout,
                max_deliveries: member.max_deliveries,
            },
            limits: MemberLimits {
                max_in_flight: max_in_flight as usize,
                limit: member.limit.unwrap_or(u64::MAX),
            },
            address: self.address,
        };
        let (membership, handle) = match self
            .clients
            .broker
            .join(&replica, joining, &self.own_writes)
            .await
        {
            Ok(joined) => joined,
            Err(refusal) => {
                self.refuse_member(topic, refusal);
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
            group: member.group.clone(),
            number,
            deliveries: self.pages.clone(),
        };
        let task = wiber_broker::platform::runtime::spawn(writer.run(handle)).abort_handle();
        let subscribed = Subscribed {
            number,
            task,
            membership: Some((member.group, membership)),
        };
        // This drops an earlier subscription to the same topic. If that subscription was a member of a group, its
        // unacknowledged records are redelivered.
        self.subscriptions.insert(key, subscribed);
        Ok(())
    }

    fn refuse_member(&mut self, topic: &str, refusal: GroupRefusal) {
        let reply = match refusal {
            GroupRefusal::Start(error) => return self.refuse_start(topic, error),
            GroupRefusal::Elsewhere(ref leader) => Reply::Redirect {
                host: &leader.host,
                port: leader.port,
            },
            GroupRefusal::Unconfirmed(error) => Reply::Unavailable {
                reason: &error.to_string(),
            },
            GroupRefusal::Join(JoinError::Full) => Reply::Unavailable { reason: FULL },
            GroupRefusal::Join(JoinError::NotLeader) => Reply::NotLeader,
            GroupRefusal::Join(JoinError::TooManyGroups) => Reply::TooManyGroups {
                max: MAX_GROUPS as u64,
            },
            GroupRefusal::Join(JoinError::NoRoom) => Reply::Unavailable { reason: DISK_FULL },
            GroupRefusal::Join(JoinError::Unknown) => Reply::TimeoutWaitingCommit,
        };
        reply.write(&mut self.out);
    }

    /// Answers `NACK`: gives a record back to the group's coordinator, which redelivers it. After the last allowed
    /// delivery, the record becomes a dead letter instead. This connection must hold the record.
    pub(super) async fn nack(&mut self, topic: &str, group: &str, offset: u64) {
        let key = (topic.to_owned(), Form::Record);
        let membership = match self
            .subscriptions
            .get(&key)
            .map(|subscribed| &subscribed.membership)
        {
            Some(Some((of, membership))) if of == group => Some(membership),
            _ => None,
        };
        let was_held = match membership {
            Some(membership) => membership.nack(offset).await,
            None => false,
        };
        let reply = if was_held {
            Reply::Nacked { topic, group, offset }
        } else {
            Reply::NotDelivered { offset }
        };
        reply.write(&mut self.out);
    }

    /// Answers `GROUPS` from the state of this node. Only the leader knows the number of members.
    pub(super) async fn groups(&mut self, pattern: Option<&str>) -> Result<(), Disconnected> {
        let Some(replica) = self.replica_in_time().await? else {
            return Ok(());
        };
        self.await_caught_up(&replica).await?;
        let pattern = pattern.and_then(|pattern| Pattern::new(pattern).ok());
        let is_requested = |topic: &str| pattern.as_ref().is_none_or(|pattern| pattern.matches(topic));
        let mut lines = self.clients.broker.group_lines(&replica, is_requested);
        lines.extend(replica.consumer_lines(is_requested));
        lines.retain(|line| self.rights.lists(&line.topic));
        lines.sort_by(|a, b| a.topic.cmp(&b.topic));
        for line in &lines {
            line.write(&mut self.out);
        }
        let count = lines.len() as u64;
        Reply::GroupsEnd { count }.write(&mut self.out);
        Ok(())
    }
}

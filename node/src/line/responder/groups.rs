//! Answers the commands for consumer groups: joining a group, returning a record for redelivery (`NACK`), and listing
//! the groups.

use wiber_protocol::{
    line::{MAX_IN_FLIGHT, Reply, SubscribeStart},
    pattern::Pattern,
};
use wiber_state::MAX_GROUPS;

use super::{Disconnected, MemberStep, Responder, SubscribeStep, Subscribed, follow::Refusal};
use crate::{
    consumer_groups::{self, JoinError, MemberLimits, NewGroup, OpenError},
    leadership::Leader,
    line::{member::Member, subscription::Form},
    replica::Replica,
};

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
        let Some(term) = self.led_term(&replica) else {
            return Ok(());
        };
        self.flush().await?;
        // Wait until this node has applied every change that earlier leaders made to the group.
        if let Err(error) = replica.await_read_index().await {
            let reason = error.to_string();
            Reply::Unavailable { reason: &reason }.write(&mut self.out);
            return Ok(());
        }
        let names = (key.0.as_str(), member.group.as_str());
        let next_offset = match self.group_start(&replica, names, step.start).await? {
            Ok(next_offset) => next_offset,
            Err(refusal) => {
                self.refuse_start(names.0, refusal);
                return Ok(());
            }
        };
        let settings = NewGroup {
            ack_timeout: member.ack_timeout,
            max_deliveries: member.max_deliveries,
        };
        let stamper = self.clients.stamper.clone();
        if let Err(error) =
            consumer_groups::open(&replica, &stamper, term, names, next_offset, settings).await
        {
            self.cannot_open(error);
            return Ok(());
        }
        let max_in_flight = member
            .max_in_flight
            .unwrap_or(DEFAULT_IN_FLIGHT)
            .min(MAX_IN_FLIGHT);
        let capacity = MemberLimits {
            max_in_flight: max_in_flight as usize,
            limit: member.limit.unwrap_or(u64::MAX),
        };
        let coordinators = self.clients.coordinators.clone();
        let joined = coordinators.join(&replica, &stamper, term, names, capacity, self.address);
        let (membership, handle) = match joined.await {
            Ok(joined) => joined,
            Err(JoinError::Full) => {
                Reply::Unavailable { reason: FULL }.write(&mut self.out);
                return Ok(());
            }
            Err(JoinError::NotLeader) => {
                Reply::NotLeader.write(&mut self.out);
                return Ok(());
            }
        };
        let (topic, group) = names;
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
        let task = crate::platform::runtime::spawn(writer.run(handle)).abort_handle();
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

    /// Returns the term in which this node leads. If this node is not the leader, returns `None` and answers the client
    /// with the leader's address, or with an error if no leader is known.
    fn led_term(&mut self, replica: &Replica) -> Option<u64> {
        match replica.leader() {
            Leader::Own { term } => return Some(term),
            Leader::Other { member, .. } => {
                let (host, port) = (member.host.as_str(), member.port);
                Reply::Redirect { host, port }.write(&mut self.out);
            }
            Leader::Unknown => Reply::NotLeader.write(&mut self.out),
        }
        None
    }

    /// Returns the offset at which a new group starts. An existing group ignores this offset and keeps its position.
    async fn group_start(
        &mut self,
        replica: &Replica,
        (topic, group): (&str, &str),
        start: SubscribeStart,
    ) -> Result<Result<u64, Refusal>, Disconnected> {
        if replica.state.read().groups.get(topic, group).is_some() {
            return Ok(Ok(1));
        }
        self.clients.coordinators.forget_history(topic, group);
        self.first_offset(replica, topic, start).await
    }

    fn cannot_open(&mut self, error: OpenError) {
        let reply = match error {
            OpenError::NotLeader => Reply::NotLeader,
            OpenError::TooManyGroups => Reply::TooManyGroups {
                max: MAX_GROUPS as u64,
            },
            OpenError::NoRoom => Reply::Unavailable { reason: DISK_FULL },
            OpenError::Unknown => Reply::TimeoutWaitingCommit,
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
        let mut lines = replica.state.read().group_lines(is_requested);
        if matches!(replica.leader(), Leader::Own { .. }) {
            for line in &mut lines {
                let members = self.clients.coordinators.members(&line.topic, &line.group);
                line.members = Some(members as u64);
            }
        }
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

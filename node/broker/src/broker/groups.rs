//! Lets a client join a consumer group.

use std::{net::SocketAddr, sync::Arc};

use wiber_protocol::{line::SubscribeStart, membership::Member};

use super::Broker;
use crate::{
    delivery::consumer_groups::{self, JoinError, MemberHandle, MemberLimits, Membership, NewGroup},
    read::{ReadIndexError, own_writes::OwnWrites, start::StartError},
    replica::{Replica, leader::Leader},
};

/// What a client asks for when it joins a group.
pub struct Joining<'a> {
    pub topic: &'a str,
    pub group: &'a str,
    /// Where a new group starts. An existing group keeps its position.
    pub start: SubscribeStart,
    pub settings: NewGroup,
    pub limits: MemberLimits,
    pub address: Option<SocketAddr>,
}

/// Why a client did not become a member.
pub enum GroupRefusal {
    /// Only the leader accepts members, and this is its address.
    Elsewhere(Member),
    Unconfirmed(ReadIndexError),
    Start(StartError),
    Join(JoinError),
}

impl Broker {
    /// Creates the group or changes its settings, and joins it.
    pub async fn join(
        &self,
        replica: &Arc<Replica>,
        joining: Joining<'_>,
        own: &OwnWrites,
    ) -> Result<(Membership, MemberHandle), GroupRefusal> {
        let Joining { topic, group, .. } = joining;
        let term = match replica.leader() {
            Leader::Own { term } => term,
            Leader::Other { member, .. } => return Err(GroupRefusal::Elsewhere(member)),
            Leader::Unknown => return Err(GroupRefusal::Join(JoinError::NotLeader)),
        };
        // This node must have applied every change that earlier leaders made to the group.
        replica
            .await_read_index()
            .await
            .map_err(GroupRefusal::Unconfirmed)?;
        let next_offset = if replica.state.read().groups.get(topic, group).is_some() {
            1
        } else {
            self.coordinators.forget_history(topic, group);
            let first = replica.first_offset(topic, joining.start, own).await;
            first.map_err(GroupRefusal::Start)?
        };
        let (names, stamper) = ((topic, group), &self.stamper);
        let opened =
            consumer_groups::open(replica, stamper, term, names, next_offset, joining.settings).await;
        opened.map_err(GroupRefusal::Join)?;
        let joined = self
            .coordinators
            .join(replica, stamper, term, names, joining.limits, joining.address);
        joined.await.map_err(GroupRefusal::Join)
    }
}

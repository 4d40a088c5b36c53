//! Lets a client join a consumer group.

use std::{net::SocketAddr, sync::Arc};

use wiber_protocol::{
    line::SubscribeStart,
    rpc::PublishOutcome,
    work::GroupChanges,
    work_op::{Joiner, WorkAction},
};
use wiber_state::Key;

use super::{GroupRefusal, GroupRequests, Route, has_settings, new_group_start_offset, require_effect};
use crate::{
    delivery::{
        DeliveryFeed, Membership,
        compat::{self, MemberHandle, MemberLimits, NewGroup},
    },
    read::own_writes::OwnWrites,
    replica::{Replica, leader::Leader},
};

/// The parameters of a client's request to join a group.
pub struct Joining {
    pub key: Key,
    /// Where a new group starts. An existing group keeps its position. If `None`, the group must already exist.
    pub start: Option<SubscribeStart>,
    pub settings: NewGroup,
    pub limits: MemberLimits,
    /// Whether the member extends the deadlines of its records. That needs log format 3.
    pub extends: bool,
    pub address: Option<SocketAddr>,
}

impl Joining {
    fn group_changes(&self) -> GroupChanges {
        let mut changes = GroupChanges::default();
        changes.ack_timeout_ms = self
            .settings
            .ack_timeout
            .map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
        changes.max_deliveries = self.settings.max_deliveries.map(Into::into);
        changes
    }
}

/// A new member.
pub(crate) enum JoinedMember {
    Member(Membership, DeliveryFeed),
    /// A member that the leader's coordinator serves. Used before log format 3.
    Coordinated(compat::Membership, MemberHandle),
}

impl GroupRequests<'_> {
    /// Joins the group, after creating it or updating its settings as needed. Calls `on_change` before changing an
    /// existing group.
    pub(crate) async fn join(
        &self,
        replica: &Arc<Replica>,
        joining: Joining,
        own: &OwnWrites,
        on_change: impl FnOnce(&GroupChanges),
    ) -> Result<JoinedMember, GroupRefusal> {
        if replica.leader() == Leader::Unknown {
            return Err(GroupRefusal::NotLeader);
        }
        // Catch up with the leader first, because the checks below must see every earlier change of the group and of
        // the log's format.
        replica.await_read_index().await?;
        let changes = joining.group_changes();
        if has_settings(replica, &joining.key, &changes) == Some(false) {
            on_change(&changes);
        }
        if replica.log_format.current() < 3
            && !joining.extends
            && let Some(joined) = self.join_coordinator(replica, &joining, own).await?
        {
            return Ok(joined);
        }
        match self.join_engine(replica, &joining, own).await {
            // The group was deleted during the join. Return `NotLeader`, so that the client joins again and recreates
            // the group.
            Err(GroupRefusal::Refused(PublishOutcome::NoSuchGroup)) if joining.start.is_some() => {
                Err(GroupRefusal::NotLeader)
            }
            joined => joined,
        }
    }

    async fn join_engine(
        &self,
        replica: &Arc<Replica>,
        joining: &Joining,
        own: &OwnWrites,
    ) -> Result<JoinedMember, GroupRefusal> {
        let (key, changes) = (&joining.key, joining.group_changes());
        let start = match joining.start {
            Some(start) => new_group_start_offset(replica, key, start, own).await?,
            None => None,
        };
        let mut membership = Membership::new(replica, key.clone());
        let member = Joiner {
            token: membership.token,
            max_in_flight: joining.limits.max_in_flight as u64,
            limit: joining.limits.limit,
            extends: joining.extends,
            address: joining.address.map(|address| address.to_string()),
        };
        let records = [WorkAction::Define { start, changes }, WorkAction::Join(member)]
            .map(|action| self.work_op(key, action));
        let outcomes =
            GroupRefusal::committed_outcomes(self.broker.commit(records.into(), Route::Known).await);
        let result = outcomes.and_then(|outcomes| {
            outcomes
                .into_iter()
                .try_for_each(|outcome| require_effect(outcome).map(drop))
        });
        membership.may_be_known = matches!(result, Ok(()) | Err(GroupRefusal::Unknown));
        result?;
        if membership.feed().is_none() {
            replica.await_read_index().await?;
        }
        let feed = membership.feed().ok_or(GroupRefusal::NotLeader)?;
        Ok(JoinedMember::Member(membership, feed))
    }

    /// Joins the group through the coordinator on the leader, which manages groups before log format 3. Returns `None`
    /// if the log has switched to format 3 meanwhile.
    async fn join_coordinator(
        &self,
        replica: &Arc<Replica>,
        joining: &Joining,
        own: &OwnWrites,
    ) -> Result<Option<JoinedMember>, GroupRefusal> {
        let term = match replica.leader() {
            Leader::Own { term } => term,
            Leader::Other { member, .. } => return Err(GroupRefusal::Elsewhere(member)),
            Leader::Unknown => return Err(GroupRefusal::NotLeader),
        };
        let (names, stamper, coordinators) = (
            (&*joining.key.topic, &*joining.key.name),
            &self.broker.stamper,
            &self.broker.coordinators,
        );
        let start =
            new_group_start_offset(replica, &joining.key, joining.start.unwrap_or_default(), own).await?;
        if start.is_some() {
            coordinators.forget_history(names.0, names.1);
        }
        compat::create_or_update_group(
            replica,
            stamper,
            term,
            names,
            start.unwrap_or(1),
            joining.settings,
        )
        .await?;
        if replica.log_format.current() >= 3 {
            return Ok(None);
        }
        let (membership, handle) = coordinators
            .join(replica, stamper, term, names, joining.limits, joining.address)
            .await?;
        Ok(Some(JoinedMember::Coordinated(membership, handle)))
    }
}

//! Lets a client join a consumer group.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use wiber_protocol::{
    line::SubscribeStart,
    rpc::PublishOutcome,
    work::GroupChanges,
    work_op::{Joiner, WorkAction},
};
use wiber_state::Key;

use super::{GroupRefusal, GroupRequests, Route, has_settings, new_group_start_offset, require_effect};
use crate::{
    delivery::{DeliveryFeed, Membership},
    read::own_writes::OwnWrites,
    replica::{Replica, leader::Leader},
};

/// The parameters of a client's request to join a group.
pub struct Joining {
    pub key: Key,
    /// Where a new group starts. An existing group keeps its position. If `None`, the group must already exist.
    pub start: Option<SubscribeStart>,
    /// Here and in the next field, `None` keeps the group's setting, or the default in a new group.
    pub ack_timeout: Option<Duration>,
    pub max_deliveries: Option<u32>,
    /// Maximum number of records that the member holds at the same time.
    pub max_in_flight: u64,
    /// Maximum number of records that the member receives in total.
    pub limit: u64,
    /// Whether the member extends the deadlines of its records.
    pub extends: bool,
    pub address: Option<SocketAddr>,
}

impl Joining {
    fn group_changes(&self) -> GroupChanges {
        let mut changes = GroupChanges::default();
        changes.ack_timeout_ms = self
            .ack_timeout
            .map(|time| time.as_millis().try_into().unwrap_or(u64::MAX));
        changes.max_deliveries = self.max_deliveries.map(Into::into);
        changes
    }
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
    ) -> Result<(Membership, DeliveryFeed), GroupRefusal> {
        if replica.leader() == Leader::Unknown {
            return Err(GroupRefusal::NotLeader);
        }
        // Catch up with the leader first, because the checks below must see every earlier change of the group.
        replica.await_read_index().await?;
        let changes = joining.group_changes();
        if has_settings(replica, &joining.key, &changes) == Some(false) {
            on_change(&changes);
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
    ) -> Result<(Membership, DeliveryFeed), GroupRefusal> {
        let (key, changes) = (&joining.key, joining.group_changes());
        let start = match joining.start {
            Some(start) => new_group_start_offset(replica, key, start, own).await?,
            None => None,
        };
        let mut membership = Membership::new(replica, key.clone());
        let member = Joiner {
            token: membership.token,
            max_in_flight: joining.max_in_flight,
            limit: joining.limit,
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
        Ok((membership, feed))
    }
}

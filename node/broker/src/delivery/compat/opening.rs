//! Creates a group or changes its settings before a member joins.

use std::{sync::Arc, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{
    group_op::{GroupAction, GroupOp, GroupSettings},
    rpc::PublishOutcome,
};

use super::GroupRefusal;
use crate::{
    replica::Replica,
    timings::COMMIT_TIMEOUT,
    write::{PublishResult, Stamper},
};

/// Maximum number of attempts that a joining member makes to change a group's settings while other members change them
/// too. After the last attempt, the member accepts the current settings.
const MAX_SETTINGS_ATTEMPTS: usize = 3;

/// The settings that a member requests for a group. `None` keeps the current setting, or the default in a new group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NewGroup {
    pub ack_timeout: Option<Duration>,
    pub max_deliveries: Option<u32>,
}

impl NewGroup {
    fn apply_to(self, settings: GroupSettings) -> GroupSettings {
        let millis = |timeout: Duration| u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
        GroupSettings {
            ack_timeout_ms: self.ack_timeout.map_or(settings.ack_timeout_ms, millis),
            max_deliveries: self.max_deliveries.unwrap_or(settings.max_deliveries),
        }
    }
}

/// Creates a group that starts at `next_offset`. If the group exists, changes its settings to `requested` instead. This
/// node must be the leader of `term`.
pub(crate) async fn create_or_update_group(
    replica: &Replica,
    stamper: &Stamper,
    term: u64,
    (topic, group): (&str, &str),
    next_offset: u64,
    requested: NewGroup,
) -> Result<(), GroupRefusal> {
    for _ in 0..MAX_SETTINGS_ATTEMPTS {
        let found = replica
            .state
            .read()
            .groups
            .get(topic, group)
            .map(|group| group.settings);
        let action = match found {
            None => GroupAction::Create {
                next_offset,
                settings: requested.apply_to(GroupSettings::default()),
            },
            Some(settings) if requested.apply_to(settings) == settings => return Ok(()),
            Some(settings) => GroupAction::Configure {
                settings: requested.apply_to(settings),
            },
        };
        let op = GroupOp {
            group: group.to_owned(),
            action,
        };
        let record = stamper.group_op(&stamper.moment(), Arc::from(topic), op);
        let result = timeout(COMMIT_TIMEOUT, replica.publisher.commit(term, vec![record])).await;
        let outcomes = GroupRefusal::committed_outcomes(result.unwrap_or(PublishResult::Unknown))?;
        if outcomes == [PublishOutcome::TooManyGroups] {
            return Err(GroupRefusal::Refused(PublishOutcome::TooManyGroups));
        }
        // Loop to check the group again, because another member may have changed or deleted it.
    }
    Ok(())
}

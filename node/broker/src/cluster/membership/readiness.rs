//! Tells the leader whether a member answers, and whether its log has caught up.

use wiber_protocol::ids::RaftId;

use crate::{raft::RaftState, timings::Timings};

/// A joining node has not caught up while it lags by more than this number of entries.
const CATCH_UP_LAG: u64 = 256;

/// Returns whether the member `id` has answered this leader recently. The leader itself is always live.
pub(super) fn is_live(state: RaftState<'_>, id: RaftId, timings: &Timings) -> bool {
    let is_recent = |age| age <= timings.member_silence;
    state.leader() == Some(id) || state.since_ack(id).is_some_and(is_recent)
}

/// Returns whether the member `id` has the log entry `last_at_start`, and lags by at most [`CATCH_UP_LAG`] entries.
pub(super) fn has_caught_up(leader: RaftState<'_>, id: RaftId, last_at_start: u64) -> bool {
    leader.match_index(id).is_some_and(|matched| {
        matched >= last_at_start
            && leader.last_log_index().unwrap_or(0).saturating_sub(matched) <= CATCH_UP_LAG
    })
}

//! Notices the changes of the status that no event announces, such as a peer that falls silent.
//!
//! A status document is too expensive to build for each comparison. So this module compares a few values at each tick.

use std::time::Duration;

use tokio::time::Instant;

use crate::{clock::TICK, raft::RaftState, replica::Replica, report::status::StatusBoard};

const ADDRESS_PERIOD: Duration = Duration::from_secs(1);

/// The values at the last tick.
#[derive(Default)]
pub(super) struct Poller {
    /// The sum of all log positions, which changes when any of them advances.
    positions: u64,
    /// Whether this node leads or hears a leader, and how many members it reaches.
    contacts: (bool, usize),
    address_warnings: Vec<String>,
    addresses_due: Option<Instant>,
}

impl Poller {
    /// Waits until the contact with another node changes. Meanwhile reports new log positions to `board`. This function
    /// is cancel safe.
    pub(super) async fn await_change(&mut self, replica: &Replica, board: &StatusBoard) {
        loop {
            replica.await_period(TICK).await;
            let applied = replica.applied_index();
            let (positions, contacts, is_unsettled) = replica.raft.state(|state| {
                let matched = state.members().map(|(id, _)| state.match_index(id));
                let positions = matched.chain([state.last_log_index(), state.commit_index()]);
                let reached = state
                    .members()
                    .filter(|(id, member)| *id != replica.own && replica.links.reaches(*id, member));
                (
                    positions.flatten().fold(applied, u64::wrapping_add),
                    (state.is_leader() || replica.hears_leader(), reached.count()),
                    is_peer_falling_silent(replica, state),
                )
            });
            if update(&mut self.positions, positions) {
                board.progress.send_modify(|_| {});
            }
            if update(&mut self.contacts, contacts) || is_unsettled {
                return;
            }
            if self.addresses_due <= Some(Instant::now()) {
                self.addresses_due = Some(replica.period_end(ADDRESS_PERIOD));
                if update(&mut self.address_warnings, board.moved_address_warnings()) {
                    return;
                }
            }
        }
    }
}

/// Stores `now`, and returns whether it differs from the `known` value.
fn update<T: PartialEq>(known: &mut T, now: T) -> bool {
    std::mem::replace(known, now) != *known
}

/// Returns whether heartbeats or their answers have recently stopped. Each tick then counts as a change, so that a
/// recording shows how the silence and the suspicion grow.
fn is_peer_falling_silent(replica: &Replica, state: RaftState<'_>) -> bool {
    let recent = replica.timings.heartbeat * 3 / 2..replica.timings.isolation_timeout();
    if state.is_leader() {
        let others = state.members().filter(|(id, _)| *id != replica.own);
        others
            .filter_map(|(id, _)| state.since_ack(id))
            .any(|age| recent.contains(&age))
    } else {
        replica
            .leader_silence()
            .is_some_and(|silence| recent.contains(&silence.ran))
    }
}

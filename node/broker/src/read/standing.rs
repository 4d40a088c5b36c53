//! Finds out whether this node keeps up with the leader.

use tokio::time::timeout;
use wiber_protocol::membership::Member;

use crate::replica::{Replica, leader::Leader};

const DISK_FULL: &str = "the disk is full, so this node does not get the newest messages";

/// The result of one check.
pub(crate) enum FreshnessCheck {
    /// This node has applied everything that was committed when the check began.
    Current,
    /// The leader works, but this node cannot keep up: `(leader, reason)`.
    Behind(Member, &'static str),
    Undecided,
}

impl Replica {
    /// Checks whether this node keeps up: asks the leader for a read index, and waits briefly for this node to apply
    /// that entry.
    pub(crate) async fn check_freshness(&self) -> FreshnessCheck {
        if self.out_of_service().is_some() {
            return FreshnessCheck::Undecided;
        }
        if let Leader::Own { .. } = self.leader() {
            return match self.await_read_index().await {
                Ok(()) => FreshnessCheck::Current,
                Err(_) => FreshnessCheck::Undecided,
            };
        }
        if let Some((read_index, id, leader)) = self.find_read_index().await {
            // Count a follower with a full disk as behind, even if it has all entries right now. It will refuse the
            // next publish, until the leader also sends an entry that deletes old records.
            if self.disk_space.is_left_behind_by(id) {
                return FreshnessCheck::Behind(leader, DISK_FULL);
            }
            let applied = timeout(self.timings.read_index, self.await_applied(read_index.index)).await;
            return match applied {
                _ if self.leader() == Leader::Unknown => {
                    FreshnessCheck::Behind(leader, "this node gets nothing from the leader")
                }
                Ok(()) => FreshnessCheck::Current,
                Err(_) if self.log.log().has_disk_space() => {
                    FreshnessCheck::Behind(leader, "this node does not have the newest messages")
                }
                Err(_) => FreshnessCheck::Behind(leader, DISK_FULL),
            };
        }
        let is_heard = self
            .leader_silence()
            .is_some_and(|silence| silence.ran < self.timings.lease());
        match self.leader() {
            Leader::Other { id, member, .. } if is_heard && !self.links.reaches(id, &member) => {
                FreshnessCheck::Behind(member, "this node cannot connect to the leader")
            }
            _ => FreshnessCheck::Undecided,
        }
    }
}

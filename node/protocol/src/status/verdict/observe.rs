//! Reduces the statuses of some or all nodes to a [`Quorum`].
//!
//! The leader's status alone tells which followers answer and how far they are behind. The followers' statuses add the
//! state of their disks and logs, and the links between them. A link or a disk is assumed to work unless a status says
//! otherwise.

use super::{Leadership, Quorum, QuorumMember, Trouble};
use crate::status::{Formation, MemberList, MemberStatus, NodeStatus, PeerStatus, Role};

/// The value to assume for older nodes, which do not report [`NodeStatus::silence_ms`]. It is long enough for `network:
/// wan`.
const DEFAULT_SILENCE_MS: u64 = 3_000;
/// A follower that lacks this many committed entries is far behind.
const FAR_BEHIND_ENTRIES: u64 = 1_000;
/// If a silent follower's flush has been running this long, its disk is assumed to hang.
const STALLED_FLUSH_MS: u64 = 500;
/// A peer counts as unreachable when its [`PeerStatus::suspicion`] is at least this value.
const SUSPECTED_PHI: f64 = 8.0;

impl NodeStatus {
    /// Returns whether this node counts a peer as failed after `age_ms` without an answer.
    pub fn is_silence(&self, age_ms: u64) -> bool {
        age_ms > self.silence_ms.unwrap_or(DEFAULT_SILENCE_MS)
    }

    /// Returns for how long no majority has answered this leader, in milliseconds. `None` if the node does not lead or
    /// has a majority.
    pub fn majority_lost_ms(&self) -> Option<u64> {
        self.quorum_ack_ms.filter(|ms| self.is_silence(*ms))
    }

    /// Returns whether a follower whose log ends at `index` is far behind this leader.
    pub fn is_far_ahead_of(&self, index: u64) -> bool {
        self.commit_index.saturating_sub(index) >= FAR_BEHIND_ENTRIES
    }

    /// Returns whether a member has not read its log yet. Its role, term and positions are then only placeholders.
    pub fn is_opening(&self) -> bool {
        self.formation == Formation::Formed
            && (self.role, self.term) == (Role::Learner, 0)
            && self.members.is_empty()
            && self.out_of_service.is_none()
    }

    /// Returns whether this node believes that it leads, although `other` leads or follows in a later term. A candidate
    /// in a later term does not count, because the candidate may be the node that is cut off.
    pub fn is_deposed_by(&self, other: &Self) -> bool {
        self.role == Role::Leader
            && other.role != Role::Candidate
            && self.cluster_id == other.cluster_id
            && self.term < other.term
    }

    fn peer(&self, member: &MemberStatus) -> Option<&PeerStatus> {
        self.peers.iter().find(|peer| peer.raft_id == member.raft_id)
    }

    /// Returns whether this node's requests to `peer` get answers, as far as the node knows.
    fn reaches(&self, peer: &PeerStatus) -> bool {
        match self.role {
            Role::Leader if self.quorum_ack_ms.is_none() => peer.connected,
            Role::Leader => peer.connected && peer.last_ack_ms.is_some_and(|ms| !self.is_silence(ms)),
            // Do not require an open connection if this node runs an older version (it reports no `silence_ms`). In
            // those versions, a follower might not connect to other followers until there is an election.
            _ => (peer.connected || self.silence_ms.is_none()) && !peer.is_suspected(),
        }
    }
}

impl PeerStatus {
    /// Returns whether the peer's clock probes have stopped.
    pub fn is_suspected(&self) -> bool {
        self.suspicion.is_some_and(|phi| phi >= SUSPECTED_PHI)
    }
}

impl Quorum {
    /// Builds the quorum of `members` from the `statuses` that are currently available. `down` lists the nodes that are
    /// known to be down. A member that has no status and is not in `down` counts as present if it answers the leader.
    pub fn of(members: &MemberList, statuses: &[&NodeStatus], down: &[&str]) -> Self {
        let members = &members.0[..];
        let is_down = |member: &MemberStatus| down.contains(&member.id.as_str());
        let reported = |member: &MemberStatus| {
            let mut all = statuses.iter().copied();
            all.find(|status| status.raft_id == member.raft_id && status.formation == Formation::Formed)
        };
        let working: Vec<Option<&NodeStatus>> = (members.iter())
            .map(|member| {
                reported(member).filter(|status| {
                    !is_down(member) && !status.is_opening() && status.out_of_service.is_none()
                })
            })
            .collect();
        let leading = find_leader(&working);
        let leader = leading.map(|(_, status)| status);
        let is_unreported = |member: &MemberStatus| !is_down(member) && reported(member).is_none();
        let is_named = |member: &MemberStatus| {
            let mut all = working.iter().flatten();
            is_unreported(member) && all.any(|status| status.leader.as_ref() == Some(&member.id))
        };
        let hearsay = members.iter().position(is_named).filter(|_| leader.is_none());
        let mut quorum = Self {
            voter_sets: voter_sets(members, &working),
            leader: (leading.map(|(at, status)| (at, leadership(status))))
                .or(hearsay.map(|at| (at, Leadership::Hearsay))),
            ..Self::default()
        };
        for (at, member) in members.iter().enumerate() {
            let seen = leader.and_then(|leader| Some((leader, leader.peer(member)?)));
            let answers = seen.is_some_and(|(leader, peer)| leader.reaches(peer)) || hearsay == Some(at);
            let is_present = working[at].is_some() || (is_unreported(member) && answers);
            quorum.members.push(QuorumMember {
                id: member.id.clone(),
                troubles: troubles(is_present, reported(member), seen),
            });
            // Ignore what followers report about their links to the leader. For those links, only the leader's own
            // measurements count.
            let others =
                (members.iter().enumerate()).filter(|(to, _)| leading.is_none_or(|(at, _)| at != *to));
            for (to, other) in others {
                if working[at].is_some_and(|own| own.peer(other).is_some_and(|peer| !own.reaches(peer))) {
                    quorum.cuts.push((at, to));
                }
            }
        }
        quorum
    }
}

/// Returns the index and status of the current leader. Skips a leader that has been deposed in a later term.
fn find_leader<'a>(working: &[Option<&'a NodeStatus>]) -> Option<(usize, &'a NodeStatus)> {
    working.iter().enumerate().find_map(|(at, status)| {
        let status = status.filter(|status| status.role == Role::Leader)?;
        let is_deposed = working.iter().flatten().any(|other| status.is_deposed_by(other));
        (!is_deposed).then_some((at, status))
    })
}

fn leadership(leader: &NodeStatus) -> Leadership {
    if leader.majority_lost_ms().is_some() {
        Leadership::Lapsed
    } else if leader.quorum_ack_ms.is_none() && leader.peers.iter().any(|peer| peer.voter) {
        Leadership::New
    } else if leader.refuses_records && !leader.storage.is_full {
        Leadership::FollowersFull
    } else {
        Leadership::Established
    }
}

fn voter_sets(members: &[MemberStatus], working: &[Option<&NodeStatus>]) -> Vec<Vec<usize>> {
    let places = |keep: &dyn Fn(&MemberStatus) -> bool| -> Vec<usize> {
        (0..members.len()).filter(|at| keep(&members[*at])).collect()
    };
    let newest = working
        .iter()
        .flatten()
        .max_by_key(|status| status.membership_index);
    match newest.filter(|status| !status.voter_sets.is_empty()) {
        Some(status) => (status.voter_sets.iter())
            .map(|set| places(&|member| set.contains(&member.raft_id)))
            .collect(),
        None => vec![places(&|member| member.voter)],
    }
}

/// Returns a member's problems. `own` is the member's status. `seen` is the leader's status, with the leader's view of
/// that member.
fn troubles(
    is_present: bool,
    own: Option<&NodeStatus>,
    seen: Option<(&NodeStatus, &PeerStatus)>,
) -> Vec<Trouble> {
    let storage = own.map(|status| &status.storage);
    let is_damaged = storage.is_some_and(|storage| storage.damage.is_some());
    // Fall back to the follower's own flushed index, because a new leader does not know a follower's position before
    // its first answer.
    let is_behind = seen.is_some_and(|(leader, peer)| {
        let position = peer.match_index.or(own.map(|own| own.flushed_index));
        let position = position.or(peer.last_ack_ms.map(|_| 0));
        position.is_some_and(|index| leader.is_far_ahead_of(index))
    });
    let is_opening = own.is_some_and(NodeStatus::is_opening);
    // Also count the disk as hung if the follower is silent and its flush is stalled. A follower with a hung disk stops
    // answering the leader some seconds before it reports the hang itself.
    let is_silent = |(leader, peer): (&NodeStatus, &PeerStatus)| peer.connected && !leader.reaches(peer);
    let hangs = match storage {
        Some(storage) => {
            storage.is_hung || (storage.stalled_ms >= STALLED_FLUSH_MS && seen.is_some_and(is_silent))
        }
        None => seen.is_some_and(|(_, peer)| peer.disk_hangs),
    };
    let all = [
        (Trouble::Repairing, is_damaged && is_opening),
        (Trouble::DiskHangs, hangs),
        (Trouble::Absent, !is_present),
        (Trouble::DiskFull, storage.is_some_and(|storage| storage.is_full)),
        (Trouble::Behind, is_behind),
        (
            Trouble::TailInDoubt,
            storage.is_some_and(|storage| storage.lost_tail.is_some()),
        ),
        (Trouble::Damaged, is_damaged),
    ];
    let found = all.into_iter().filter(|(_, is_found)| *is_found);
    found.map(|(trouble, _)| trouble).collect()
}

//! The timeouts between nodes. The setting `network` in `cluster.yaml` selects them as a set, because most depend on
//! each other, and some must be the same on all nodes.
//!
//! They must allow for two limits of the Raft engine. A heartbeat must be answered within one heartbeat interval. A
//! vote request must be answered within the shortest election timeout, which includes the voter's disk flush.

use std::time::Duration;

use wiber_protocol::config::NetworkKind;

/// The timeouts and intervals that depend on the network's latency.
#[derive(Debug, PartialEq, Eq)]
pub struct Timings {
    pub network: NetworkKind,
    /// The interval of a leader's heartbeats.
    pub heartbeat: Duration,
    /// Each follower picks a random timeout between `election_timeout_min` and `election_timeout_max`. The follower
    /// starts an election once the leader has been silent for `election_timeout_max` plus the random timeout.
    pub election_timeout_min: Duration,
    pub election_timeout_max: Duration,
    /// When asked "have you lost the leader too?", a voter waits up to this long to notice the loss itself. If it does
    /// not, it answers "no".
    pub loss_detection: Duration,
    /// How long a voter that has lost the leader waits for the answers of the other voters.
    pub loss_answer: Duration,
    /// How long a voter waits for the result of an election, no matter which node is the candidate.
    pub election: Duration,
    /// How long a leader waits for another node to take over leadership.
    pub handover: Duration,
    /// Maximum time that a strong read waits until this node is up to date.
    pub read_index: Duration,
    /// How long a new subscription waits for a majority to confirm which records are already committed.
    pub subscription_start: Duration,
    /// If the checks of `/readyz` take longer than this, the node is reported as not ready.
    pub ready: Duration,
    /// The disk counts as hung once the log has waited this long for a flush. After half this time, the node already
    /// reports that it is not ready.
    pub disk_hang: Duration,
    /// Timeout for opening a connection to another node.
    pub connect: Duration,
    /// The connection to another node counts as broken when a request is unanswered and the node has sent nothing for
    /// this time.
    pub silence: Duration,
    /// Timeout for the answer when two nodes compare their clusters or their committed logs.
    pub comparison: Duration,
    /// An append fails after this time without progress. There is progress when the peer answers an earlier append or
    /// receives any bytes. The timeout is long, because a peer with a slow disk answers late.
    pub append: Duration,
    /// How long records wait to be forwarded while this node has no connection to the leader yet.
    pub forward_connect: Duration,
    /// After a new term begins, a node waits this long for the old leader to answer the records already forwarded to
    /// it.
    pub forward_late_answer: Duration,
    /// The leader treats a member as failed after this time without an answer, counted from the sending of the last
    /// answered request. It must exceed one heartbeat interval plus one round trip, because even a healthy member can
    /// seem silent for that long.
    pub member_silence: Duration,
    /// If a change of voters is still unfinished after this time, the leader completes it. A change that the current
    /// leader started normally finishes sooner by itself.
    pub membership_change: Duration,
    /// The founder of a cluster waits at most this long for the other members before it starts the first election.
    pub founder_wait: Duration,
    /// How long the members of a new cluster wait for its founding node to ask for their votes. After that, they start
    /// an election themselves.
    pub founder_head_start: Duration,
}

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// The timings for nodes in one data centre, with round trips of a few milliseconds.
static LAN: Timings = Timings {
    network: NetworkKind::Lan,
    heartbeat: ms(100),
    election_timeout_min: ms(300),
    election_timeout_max: ms(450),
    loss_detection: ms(50),
    loss_answer: ms(150),
    election: ms(150),
    handover: ms(1_000),
    read_index: ms(1_000),
    subscription_start: ms(200),
    ready: ms(2_000),
    disk_hang: ms(6_000),
    connect: ms(1_000),
    silence: ms(3_000),
    comparison: ms(500),
    append: ms(2_000),
    forward_connect: ms(300),
    forward_late_answer: ms(100),
    member_silence: ms(1_000),
    membership_change: ms(500),
    founder_wait: ms(1_000),
    founder_head_start: ms(2_000),
};

/// The timings for nodes in different cities: round trips of up to 300 ms, and flushes of up to 400 ms. In the worst
/// case, a node finishes a running flush and does a second flush before it answers. So an answer takes up to 1.1 s.
static WAN: Timings = Timings {
    network: NetworkKind::Wan,
    heartbeat: ms(1_000),
    election_timeout_min: ms(2_000),
    election_timeout_max: ms(3_000),
    loss_detection: ms(500),
    loss_answer: ms(1_000),
    election: ms(2_000),
    handover: ms(5_000),
    read_index: ms(4_000),
    subscription_start: ms(1_500),
    ready: ms(5_000),
    disk_hang: ms(12_000),
    connect: ms(3_000),
    silence: ms(10_000),
    comparison: ms(2_000),
    append: ms(10_000),
    forward_connect: ms(1_500),
    forward_late_answer: ms(1_000),
    member_silence: ms(3_000),
    membership_change: ms(5_000),
    founder_wait: ms(3_000),
    founder_head_start: ms(6_000),
};

impl Timings {
    /// Returns how long the leader keeps a node's request for a NATS consumer's next messages, if these messages do not
    /// exist yet (see `write/advances.rs`).
    pub fn advance_request_lifetime(&self) -> Duration {
        self.read_index / 2
    }

    pub fn for_network(network: NetworkKind) -> &'static Self {
        match network {
            NetworkKind::Lan => &LAN,
            NetworkKind::Wan => &WAN,
        }
    }

    /// Returns the length of the leader's lease. If no majority answers the leader for this long, the leader stops
    /// accepting records. A voter rejects ordinary elections for equally long after each message from the leader.
    pub(crate) fn lease(&self) -> Duration {
        self.election_timeout_max
    }

    /// Returns how long a leader can go without answers from a majority before the other nodes have probably replaced
    /// it.
    pub(crate) fn isolation_timeout(&self) -> Duration {
        self.member_silence * 3
    }

    /// Returns whether a peer with this usual `round_trip` is too far away to answer the leader's heartbeats in time.
    pub(crate) fn is_peer_too_far(&self, round_trip: Duration) -> bool {
        round_trip >= self.heartbeat * 3 / 4
    }

    /// Returns whether the typical flush time `flush` is too long for elections. Two flushes must fit into the shortest
    /// election timeout: first the candidate's, then a voter's.
    pub(crate) fn is_flush_too_slow(&self, flush: Duration) -> bool {
        flush >= self.election_timeout_min / 2
    }
}

/// How long a NATS message or request waits for a leader. The time is long enough for an election, and shorter than the
/// timeout of most clients.
pub const LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// Timeout for a publish to be committed. After this time, the client gets the answer `ERR timeout_waiting_commit`.
pub(crate) const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn three_cities_with_slow_disks_fit_into_the_wan_timings() {
        let (round_trip, flush) = (ms(300), ms(400));
        // The time until a vote is answered includes two flushes: the voter finishes a running flush, and then does
        // another before it answers.
        let answer = round_trip + 2 * flush;
        assert!(!WAN.is_peer_too_far(round_trip) && !WAN.is_flush_too_slow(flush));
        assert!(answer < WAN.election_timeout_min);
        assert!(round_trip + flush < WAN.heartbeat);
        assert!(
            WAN.heartbeat + answer < WAN.lease(),
            "the lease is renewed in time"
        );
        assert!(
            WAN.heartbeat + answer < WAN.member_silence,
            "a live member never counts as failed"
        );
        assert!(round_trip + WAN.loss_detection < WAN.loss_answer);
        assert!(flush + answer < WAN.election);
        assert!(round_trip * 3 + 2 * flush < WAN.read_index);
    }

    #[test]
    fn timings_that_depend_on_each_other_fit() {
        for timings in [&LAN, &WAN] {
            assert!(timings.loss_detection < timings.loss_answer);
            assert!(timings.read_index < timings.ready);
            assert!(timings.founder_wait < timings.founder_head_start);
            assert!(2 * timings.heartbeat < timings.lease());
        }
    }

    /// The slow values were measured with the LAN timings. With round trips of 90 ms, the leader served no client. With
    /// flushes of 240 ms, no leader was elected.
    #[test]
    fn what_is_too_slow_for_the_lan_timings_is_noticed() {
        assert!(LAN.is_peer_too_far(ms(90)) && LAN.is_flush_too_slow(ms(240)));
        assert!(!LAN.is_peer_too_far(ms(20)) && !LAN.is_flush_too_slow(ms(50)));
    }
}

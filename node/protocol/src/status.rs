//! The status document of a node. `GET /status` on the admin port returns it, and `status` events carry it.
//!
//! All values are the node's own state at `at_us`. An unknown value is `null`, never 0.

#[cfg(not(target_arch = "wasm32"))]
mod backups;
#[cfg(not(target_arch = "wasm32"))]
mod capacity;
mod clock;
#[cfg(not(target_arch = "wasm32"))]
mod configuration;
#[cfg(not(target_arch = "wasm32"))]
mod evidence;
mod faults;
mod members;
mod recovered;
mod verdict;
#[cfg(not(target_arch = "wasm32"))]
mod zones;

use serde::{Deserialize, Serialize};

#[cfg(not(target_arch = "wasm32"))]
pub use self::backups::{BackupAges, BackupEvent, BackupNews};
#[cfg(not(target_arch = "wasm32"))]
pub use self::capacity::{CleaningStatus, Filling, LimitUse, LimitsStatus, MemoryStatus, TopicSize};
pub use self::clock::{
    ClockFault, ClockPeer, ClockState, ClockStatus, Falseticker, InjectedFault, MAX_DRIFT_PPM, MAX_SKEW_MS,
    OffsetRange, ProbeState,
};
#[cfg(not(target_arch = "wasm32"))]
pub use self::configuration::{ConfigurationStatus, Difference, FileValue, STATUS_DIFFERENCES};
#[cfg(not(target_arch = "wasm32"))]
pub use self::evidence::{Activity, Audit, DurationSum};
pub use self::faults::{FAULTS_KEY_VARIABLE, Fault, FaultKind, FaultStatus};
pub use self::members::{MemberList, Standing};
pub use self::recovered::RecoveredLog;
pub use self::verdict::{Outlook, Quorum, Trouble, Verdict, Voter};
#[cfg(not(target_arch = "wasm32"))]
pub use self::zones::{ZoneRules, ZoneSource};

use crate::ids::{ClusterId, RaftId};

/// The Raft role of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// The leader: accepts publishes, appends entries and decides what is committed.
    Leader,
    /// Votes in elections, and replicates the leader's log.
    Follower,
    /// Has lost its leader and stands for election.
    Candidate,
    /// Replicates the log without a vote, or is not a member of the cluster.
    #[default]
    Learner,
}

impl Role {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Candidate => "candidate",
            Self::Learner => "learner",
        }
    }
}

/// The progress of a node from an empty data folder to a cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema), schemars(!from))]
#[serde(tag = "state", rename_all = "lowercase", from = "FlatFormation")]
pub enum Formation {
    /// The node tries to form a cluster. The nodes in `missing` have not answered yet.
    Waiting { missing: Vec<String> },
    /// The node has found an existing cluster and asks to join it.
    Joining,
    /// The node has joined a cluster. The membership shows whether it was removed later.
    #[default]
    Formed,
}

/// Used to deserialize [`Formation`]. A derived `Deserialize` would make the dashboard's wasm larger.
#[derive(Deserialize)]
struct FlatFormation {
    state: FormationTag,
    #[serde(default)]
    missing: Vec<String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum FormationTag {
    Waiting,
    Joining,
    Formed,
}

impl From<FlatFormation> for Formation {
    fn from(flat: FlatFormation) -> Self {
        match flat.state {
            FormationTag::Waiting => Self::Waiting {
                missing: flat.missing,
            },
            FormationTag::Joining => Self::Joining,
            FormationTag::Formed => Self::Formed,
        }
    }
}

/// The status of a node.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct NodeStatus {
    /// The node's name in `cluster.yaml`.
    pub id: String,
    /// The node's Raft id, which was generated when its data folder was created.
    pub raft_id: RaftId,
    /// The id of the node's cluster, or `null` before it belongs to one.
    pub cluster_id: Option<ClusterId>,
    pub formation: Formation,
    /// The version of the node's program. Like `commit`, it is `null` for nodes of older versions.
    pub version: Option<String>,
    /// The first eight digits of the commit that the node's program was built from, or `unknown`.
    pub commit: Option<String>,
    pub pid: u32,
    /// The creation time of this document by the node's own clock, in microseconds since the Unix epoch.
    pub at_us: i64,
    pub uptime_ms: u64,
    pub role: Role,
    pub term: u64,
    /// The name of the leader, or `null` if the node knows none. A leader names itself.
    pub leader: Option<String>,
    /// The time since a majority last answered this leader, in milliseconds. `null` if the node is not the leader, or
    /// if no majority has answered it yet.
    #[serde(default)]
    pub quorum_ack_ms: Option<u64>,
    /// How many milliseconds a peer can go without answering before the node counts it as failed. Depends on `network`
    /// in `cluster.yaml`. `null` until the node has opened its log, and for nodes of older versions.
    pub silence_ms: Option<u64>,
    /// Whether this leader refuses messages because its own disk is full, or because too many followers have full
    /// disks.
    #[serde(default)]
    pub refuses_records: bool,
    /// The name of the node that this node voted for in `term`.
    pub voted_for: Option<String>,
    /// The index of the first entry in the log. It rises when retention deletes entries.
    pub first_log_index: u64,
    /// The index of the last entry in the log. Like the three indexes below, it is 0 before the node belongs to a
    /// cluster.
    pub last_log_index: u64,
    pub flushed_index: u64,
    pub commit_index: u64,
    pub applied_index: u64,
    /// The last entries of the log, in log order. There are at most [`TAIL_ENTRIES`].
    pub tail: Vec<EntryMark>,
    /// The last terms of the log, in log order. There are at most [`STATUS_TERMS`]. Empty for nodes of older versions.
    #[serde(default)]
    pub terms: Vec<TermRun>,
    pub peers: Vec<PeerStatus>,
    /// The members of the cluster, including this node, sorted by name, from the newest membership in this node's log.
    /// A process whose `raft_id` is not among them takes no part in the cluster, even if it has a member's name.
    #[serde(default)]
    pub members: Vec<MemberStatus>,
    /// The index of the log entry that contains `members`. Of two nodes, the one with the higher index knows the newer
    /// membership.
    #[serde(default)]
    pub membership_index: u64,
    /// During a change of the voters: the old set and the new set. A commit then needs a majority of each. Absent at
    /// other times.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub voter_sets: Vec<Vec<RaftId>>,
    /// Why this node is out of service although it is in a cluster, for example because its log contradicts the logs of a
    /// majority. `null` if it is in service.
    #[serde(default)]
    pub out_of_service: Option<String>,
    /// The most recently written topics, the latest one first. There are at most [`STATUS_TOPICS`].
    pub topics: Vec<TopicStatus>,
    /// The number of topics.
    pub topic_count: u64,
    /// The consumer groups with the greatest lag, at most [`STATUS_GROUPS`]. The group with the greatest lag comes
    /// first. The dashboard does not deserialize them.
    #[serde(default)]
    #[cfg_attr(target_arch = "wasm32", serde(skip_deserializing))]
    pub groups: Vec<GroupStatus>,
    /// The number of consumer groups.
    #[serde(default)]
    #[cfg_attr(target_arch = "wasm32", serde(skip_deserializing))]
    pub group_count: u64,
    /// The number of records ever stored, including deleted ones.
    pub record_count: u64,
    pub clock: ClockStatus,
    pub storage: StorageStatus,
    /// The injected faults. Missing unless the node runs with `--allow-faults`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub faults: Option<FaultStatus>,
    /// Counters of the node's work. This field and `audit` are absent for nodes of older versions and in the gateway's
    /// answers.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub activity: Option<Activity>,
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub audit: Option<Audit>,
    /// The format of the log, from 1. Like the next two fields, it is `null` until the node has opened its log, and for
    /// nodes of older versions.
    pub log_format: Option<u32>,
    /// On a leader, a newer log format to which the cluster could switch, because every member can read it.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_log_format: Option<u32>,
    /// The address at which the node takes NATS clients.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nats: Option<String>,
    #[cfg(not(target_arch = "wasm32"))]
    pub cleaning: Option<CleaningStatus>,
    #[cfg(not(target_arch = "wasm32"))]
    pub limits: Option<LimitsStatus>,
    /// How many ended jobs the cluster keeps, and their limit. Reaching this limit never makes the cluster refuse a
    /// request. Reported from log format 5 on.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended_jobs: Option<LimitUse>,
    /// The node's memory. Absent if the node does not measure it, and for nodes of older versions.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryStatus>,
    /// The members that this node knows to be short of memory, sorted by name. While there are any, the cluster refuses
    /// new topics, conversations, rooms, participants and blocks.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub short_of_memory: Vec<String>,
    /// The settings in force, and the differences between the members' configuration files. Absent until the node has
    /// opened its log, and for nodes of older versions.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub configuration: Option<ConfigurationStatus>,
    /// The ages of the newest backups. Absent unless `wiber backup` has reported a backup to the node.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupAges>,
    /// The configured nodes that have not joined yet. Set only on the node that started the cluster by a restore or
    /// with `--force-new-cluster`.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub awaited: Vec<String>,
    /// The node's time zone database. Absent until the node has opened its log, and for nodes of older versions.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone_rules: Option<ZoneRules>,
    /// What the node found on its disk. Absent until the node has opened its log, and for nodes of older versions.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered: Option<RecoveredLog>,
    /// What an operator should know, such as a full disk, a limit that is nearly reached, or a difference between
    /// `cluster.yaml` and the committed membership.
    pub warnings: Vec<String>,
}

/// Maximum number of entries in [`NodeStatus::tail`].
pub const TAIL_ENTRIES: usize = 64;
/// Maximum number of terms in [`NodeStatus::terms`].
pub const STATUS_TERMS: usize = 16;
/// Maximum number of topics in [`NodeStatus::topics`].
pub const STATUS_TOPICS: usize = 64;
/// Maximum number of groups in [`NodeStatus::groups`].
pub const STATUS_GROUPS: usize = 64;
/// The first words of each warning that a node's memory is running out.
pub const LOW_MEMORY: &str = "memory is low";
/// The start of the leader's warning about schedules whose runs are refused or overdue.
pub const FAILING_SCHEDULES: &str = "schedules are failing";

/// The entries of one term that a log contains.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TermRun {
    pub term: u64,
    pub first_index: u64,
    pub last_index: u64,
}

/// An entry in the dashboard's picture of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct EntryMark {
    pub index: u64,
    pub term: u64,
    /// The number of records in the entry. It is 0 for an entry without records, such as a membership change.
    pub records: u32,
    pub bytes: u32,
    /// The CRC-32C of the entry. Older nodes do not report it, and the gateway leaves it out of its answers.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub checksum: Option<u32>,
}

/// A member of the cluster, as the replicated membership describes it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct MemberStatus {
    pub id: String,
    pub raft_id: RaftId,
    pub host: String,
    pub port: u16,
    /// Whether the member votes. A member without a vote is still copying the log.
    pub voter: bool,
}

/// A node's view of another cluster member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PeerStatus {
    pub id: String,
    pub raft_id: RaftId,
    /// Whether the peer is a voter.
    pub voter: bool,
    /// Whether the connection to the peer is open.
    pub connected: bool,
    /// The index of the last entry that is known to be on the peer's disk. `null` if this node is not the leader, or if
    /// the peer has not answered it yet.
    pub match_index: Option<u64>,
    /// The time since the peer last acknowledged an append or a heartbeat, in milliseconds. `null` if this node is
    /// not the leader.
    pub last_ack_ms: Option<u64>,
    /// The median round trip of recent heartbeats and votes, in milliseconds.
    pub rtt_ms: Option<f64>,
    /// How strongly the peer is suspected to have failed (the failure detector's phi value). It rises while no clock
    /// probe arrives from the peer. For a live peer, it reaches 3 in only 1 of 1,000 pauses between probes. `null`
    /// until enough probes have arrived.
    pub suspicion: Option<f64>,
    /// Whether the peer refuses this node's requests because its disk hangs.
    #[serde(default)]
    pub disk_hangs: bool,
}

/// The status of a topic.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct TopicStatus {
    pub name: String,
    /// The offset of the newest record.
    pub high_watermark: u64,
    /// The offset of the oldest stored record.
    pub log_start_offset: u64,
    /// The total size of the stored message bodies in bytes.
    pub bytes: u64,
}

/// The status of a consumer group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct GroupStatus {
    pub topic: String,
    pub group: String,
    /// The lowest offset that is not acknowledged.
    pub next_offset: u64,
    /// The number of records that are not acknowledged.
    pub lag: u64,
    /// The number of delivered records whose offset is `next_offset` or higher. Some of them can already be
    /// acknowledged.
    pub outstanding: u64,
    /// The total number of redeliveries.
    pub redelivered: u64,
    /// The number of records that were moved to the dead-letter topic.
    pub dead_letters: u64,
}

/// The size of a node's log on disk, and the duration of its flushes.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct StorageStatus {
    pub segments: u64,
    pub bytes: u64,
    /// The median duration of the last 1,024 flushes, in microseconds. The next two fields are the 99th percentile and
    /// the maximum. All three are `null` before the first flush.
    pub fsync_p50_us: Option<u64>,
    pub fsync_p99_us: Option<u64>,
    pub fsync_max_us: Option<u64>,
    pub fsync_count: u64,
    /// Whether the disk is full, so that the node takes no messages. Nodes of older versions do not report it.
    #[serde(default)]
    pub is_full: bool,
    /// Whether the disk hangs, so that the node is out of service.
    #[serde(default)]
    pub is_hung: bool,
    /// For how long the log has waited for a flush, in milliseconds.
    #[serde(default)]
    pub stalled_ms: u64,
    /// Damage in the log that is not repaired yet: the file, and what the node waits for. `null` if none is known.
    #[serde(default)]
    pub damage: Option<String>,
    /// The number of damaged places in the log that were repaired since the process started.
    #[serde(default)]
    pub repairs: u64,
    /// How often the scrubber has checked the whole log since the process started.
    #[serde(default)]
    pub scrubs: u64,
    /// The bytes that the scrubber has checked since the process started.
    #[serde(default)]
    pub scrubbed_bytes: u64,
    /// Set while the node is checking with the other members whether it has lost acknowledged entries from the end of
    /// its log. The text says which members it waits for. Meanwhile, it votes only for candidates that have those
    /// entries.
    #[serde(default)]
    pub lost_tail: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskStatus>,
    /// Present if the disk will soon be full, or is full.
    #[cfg(not(target_arch = "wasm32"))]
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filling: Option<Filling>,
}

/// The file system with a node's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct DiskStatus {
    pub size_bytes: u64,
    pub free_bytes: u64,
    /// The estimated time in seconds until the node refuses messages, if the free space for messages has been
    /// shrinking.
    pub full_in_s: Option<u64>,
}

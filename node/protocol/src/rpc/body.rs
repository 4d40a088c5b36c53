//! The bodies of the node-to-node frames: a request and a response type for each kind of RPC.

use std::sync::Arc;

use bytes::Bytes;

use crate::{
    config::{FileSummary, NetworkKind},
    event::RpcKind,
    ids::{ClusterId, LogId, RaftId, Vote},
    membership::{Member, Membership},
    stream_op::StreamRefusal,
    upkeep::{NEWEST_LOG_FORMAT, OLDEST_SERVED_FORMAT, PIN_VARIABLE},
};

/// A discovery request. It asks another node whether a cluster exists, and lists the nodes in the sender's
/// configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeRequest {
    pub name: String,
    pub configured: Vec<Member>,
}

/// The identity of an existing cluster, as its members store it in their data folders.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FormedCluster {
    pub cluster_id: ClusterId,
    /// The first membership of the cluster, which is log entry 0.
    pub founding: Membership,
    /// The configured nodes that were missing when the cluster was formed. They may join later.
    pub awaited: Vec<Member>,
}

/// The response to a discovery request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeReply {
    pub name: String,
    pub raft_id: RaftId,
    /// The cluster of the answering node, or `None` if it does not belong to one yet.
    pub formed: Option<FormedCluster>,
    /// The nodes in the configuration of the answering node.
    pub configured: Vec<Member>,
}

/// A request to join the cluster. A node with a new data folder has a new Raft id, and repeats this request until it
/// becomes a voter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinRequest {
    pub raft_id: RaftId,
    pub member: Member,
}

/// The response to a request to join the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinReply {
    /// The leader accepted the node and began to add it to the membership. The value is the cluster's identity, which
    /// the node stores in its data folder.
    Accepted(FormedCluster),
    /// The answering node is not the leader, so it cannot accept the node. The value is the leader, if known.
    NotLeader(Option<Member>),
    Refused(String),
}

/// An append request with encoded entries, see [`crate::entry::Entry`]. A request without entries confirms that the
/// leader still leads, and reports `leader_commit`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppendRequest {
    pub vote: Vote,
    pub prev: Option<LogId>,
    pub leader_commit: Option<LogId>,
    pub entries: Vec<Bytes>,
}

/// The response to an append or a heartbeat.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppendReply {
    /// The entries up to this position are on the follower's disk.
    Stored(Option<LogId>),
    /// The follower does not have the entry `prev` of the request. The value is that entry's log id.
    Conflict(LogId),
    HigherVote(Vote),
}

/// A request for a vote or a pre-vote. `last` is the position of the candidate's last entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteRequest {
    pub vote: Vote,
    pub last: Option<LogId>,
    /// In a vote request, true makes followers vote at once, without waiting for the leader's lease to end. It is set
    /// if the old leader asked for this election, or if a majority has lost the leader.
    ///
    /// In a pre-vote request, true turns the request into the question "have you lost the leader?".
    pub leadership_transfer: bool,
}

/// The response to a vote or pre-vote request. `last` is the position of the answering node's last entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VoteReply {
    pub vote: Vote,
    pub last: Option<LogId>,
    pub granted: bool,
}

/// Asks the member `to` to become the new leader. This member starts an election as soon as its log contains the entry
/// `last`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TransferRequest {
    pub from_leader: Vote,
    pub to: RaftId,
    pub last: Option<LogId>,
}

/// The response to a leadership transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransferReply {
    Accepted,
    VoteChanged {
        expected: Vote,
        actual: Vote,
    },
    LogNotFlushed {
        expected: Option<LogId>,
        actual: Option<LogId>,
    },
}

/// A chunk of a snapshot. Chunks are sent in order. In the last one, `offset + data.len()` equals `total_bytes`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    pub vote: Vote,
    pub last: Option<LogId>,
    pub membership_log_id: Option<LogId>,
    pub membership: Membership,
    pub total_bytes: u64,
    pub offset: u64,
    pub data: Bytes,
}

/// The result of a published record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishOutcome {
    Published {
        offset: u64,
        lamport: u64,
    },
    /// The id was published before with the same content. `offset` is the offset of the stored record, or 0 for
    /// a delayed record.
    Duplicate {
        offset: u64,
    },
    /// The id was published before with different content.
    Conflict,
    /// The id has expired, so the cluster cannot tell whether the record is a duplicate. Nothing was stored.
    Expired,
    /// The topic did not end at the offset that the publisher expected. Nothing was stored.
    OffsetMismatch {
        /// The topic's newest offset.
        end: u64,
    },
    /// The topic does not exist, and the cluster already has the maximum number of topics. Nothing was stored.
    TooManyTopics,
    /// The change to the consumer group is in effect.
    GroupChanged,
    /// The consumer group does not exist. Nothing was changed.
    NoSuchGroup,
    /// The cluster already has the maximum number of consumer groups. Nothing was changed.
    TooManyGroups,
    /// The consumer group refused the change, for example an acknowledgement of records that were never delivered.
    /// Nothing was changed.
    OutOfGroupRange,
    /// The change to the topic is in effect. It deleted `removed` records.
    TopicChanged {
        removed: u64,
    },
    /// Like [`Self::TopicChanged`], but the change deletes too much for one log entry. The deletion began in the entry
    /// `log_index`, and continues in later entries. Occurs only in log format 3.
    Sweeping {
        removed: u64,
        log_index: u64,
    },
    /// The topic does not exist. Nothing was changed.
    NoSuchTopic,
    /// The topic already exists with other settings. Nothing was changed.
    TopicExists,
    /// The topic's setting `deny_delete` forbids the change.
    DeleteDenied,
    /// The topic cannot restart at offset 1 yet, because its last record is in the same log entry as this change. A
    /// retry lands in a later entry and succeeds.
    TopicBusy,
    /// The record does not fit into the topic's `max_bytes` or `max_records`. Nothing was stored.
    TopicFull,
    /// The key's current value is at `offset`, not at the offset that the publisher expected. 0 means that the key has
    /// no value. Nothing was stored.
    KeyMismatch {
        offset: u64,
    },
    /// The cluster already has the maximum number of records with a key or a time to live. Nothing was stored.
    TooManyTracked,
    /// The cluster already has the maximum number of delayed records. Nothing was stored.
    TooManyDelayed,
    /// The record is stored, and gets its offset when it is due.
    Delayed,
    /// No delayed record has this id: it was delivered, cancelled or never published.
    NotDelayed,
    /// Nothing was stored, because another record of the atomic batch was refused or is a duplicate.
    BatchRefused,
    /// The record needs this log format, and the log has an older one. Nothing was stored.
    NeedsFormat(u32),
    Schedule(crate::schedule::ScheduleOutcome),
    /// A stream refused the message or the change. Nothing was stored.
    Stream(StreamRefusal),
    Work(crate::work_op::WorkOutcome),
    /// The record arrived on a revoked connection. Nothing was changed.
    SenderRevoked,
    /// The revocation is in effect.
    Revoked,
    Job(crate::job_op::JobOutcome),
    Chat(crate::chat::op::ChatOutcome),
    /// The record would add a topic or a row while a member is short of memory. The leader did not append it, so `apply`
    /// never has this outcome.
    NoMemory,
}

/// Published records that a follower forwards to the leader of `term`. The leader of a later term rejects the request,
/// because it might already have stored newer records from the same publisher.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ForwardRequest {
    pub term: u64,
    /// An encoded [`crate::record::Batch`].
    pub records: Bytes,
}

/// The response to forwarded records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ForwardReply {
    /// The results of the records, in order.
    Done(Vec<PublishOutcome>),
    /// The answering node is not the leader of that term. Nothing was appended.
    NotLeader,
    /// The leader does not know whether the records will be committed.
    Unknown(String),
    /// The disk of the leader or of a needed follower is full. Nothing was appended.
    NoRoom,
}

/// The response to a request for a read index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadIndexReply {
    /// A node may answer the strong read as soon as it has applied the log up to this position.
    Ready(LogId),
    NotLeader,
    Failed(String),
}

/// The first request on a new connection. Each node sends its identity and the newest frame version that it reads.
///
/// Released nodes with [`super::FRAMES`] below 2 close the connection when they receive this request. A reader ignores
/// trailing bytes, so that later versions can append fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The newest frame version that the sender can read, see [`super::FRAMES`].
    pub frames: u32,
    /// A random number that identifies the sender's process. If two processes have the same Raft id, they use copies of
    /// one data folder.
    pub run: u64,
    pub raft_id: RaftId,
    /// The sender's cluster, or `None` if it does not belong to one yet.
    pub cluster: Option<ClusterId>,
    /// The sender's name, and the address at which other nodes reach it.
    pub member: Member,
    /// The `network` setting in the sender's `cluster.yaml`. `None` if the receiver does not recognise the value.
    pub network: Option<NetworkKind>,
    pub max_format: MaxFormat,
}

/// The newest log format that a node accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MaxFormat {
    pub format: u32,
    /// Whether this maximum comes from [`PIN_VARIABLE`], and not from the node's version.
    pub is_pinned: bool,
}

impl MaxFormat {
    /// Returns the newest format of this version, or the pinned format if `pin` is set.
    pub fn own(pin: Option<u32>) -> Self {
        let pin = pin.filter(|pin| *pin <= NEWEST_LOG_FORMAT);
        Self {
            format: pin.unwrap_or(NEWEST_LOG_FORMAT),
            is_pinned: pin.is_some(),
        }
    }

    /// Returns why the node `name`, which has this maximum, cannot work with this version.
    pub fn refusal(self, name: &str) -> Option<String> {
        let format = self.format;
        let way_out = if self.is_pinned {
            format!("remove its {PIN_VARIABLE}")
        } else {
            format!("upgrade {name}")
        };
        (format < OLDEST_SERVED_FORMAT).then(|| {
            format!(
                "{name} accepts only log formats up to {format}, and the upgraded nodes need format \
                 {OLDEST_SERVED_FORMAT}: {way_out}"
            )
        })
    }

    /// Derives a node's newest log format from its frame version. Releases before format 4 report nothing else.
    pub fn of_frames(frames: u32) -> Self {
        let format = match frames {
            5.. => 3,
            3.. => 2,
            _ => 1,
        };
        Self {
            format,
            is_pinned: false,
        }
    }
}

/// Asks for hashes of the receiver's log, see [`LogMark`]. The sender compares them with those of its own log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryRequest {
    /// The log indexes at which the receiver should report the hash of its log. There are at most [`MAX_LOG_MARKS`]. An
    /// index after the receiver's last committed entry is treated as that last entry.
    pub at: Vec<u64>,
}

/// Maximum number of log indexes in one [`HistoryRequest`].
pub const MAX_LOG_MARKS: usize = 256;

/// A position of a committed log entry, with a hash over the log up to this entry.
///
/// If two logs have the same `from`, but different hashes at the same index, their committed entries differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMark {
    pub log_id: LogId,
    /// The index of the first entry in the hash.
    pub from: u64,
    pub hash: u64,
    /// The checksum of this entry alone. It allows two logs to be compared even if their hashes begin at different
    /// indexes (`from`). `None` if the entry was deleted and only its hash is left.
    pub entry_crc: Option<u32>,
}

/// The response to a [`HistoryRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryReply {
    /// The last entry that the answering node knows to be committed.
    pub committed: Option<LogId>,
    /// The log's hash at each requested index, in the order of the request. `None` if the log no longer has the entry.
    pub marks: Vec<Option<LogMark>>,
}

/// The response to [`Request::Entries`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EntriesReply {
    /// Whether the answering node is the leader.
    pub leads: bool,
    /// The last entry of the answering node. `None` if its log is empty or not open.
    pub last: Option<LogId>,
    /// The requested entries, encoded. The list can end early, and is empty if the log lacks the first requested entry.
    pub entries: Vec<Bytes>,
}

/// The body of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Request {
    Probe(ProbeRequest),
    Join(JoinRequest),
    /// Appends must be handled in order, because each one continues the previous one.
    Append(AppendRequest),
    /// An append without entries. The follower is allowed to handle it ahead of earlier appends, because it refers only
    /// to entries that the follower already has.
    Heartbeat(AppendRequest),
    Vote(VoteRequest),
    PreVote(VoteRequest),
    Transfer(TransferRequest),
    Snapshot(SnapshotChunk),
    Forward(ForwardRequest),
    ReadIndex,
    /// Like `ReadIndex`, but sent by a follower. It also confirms that the follower still accepts the leader of `term`.
    /// For that, the follower takes `term` from its newest vote, after the read has arrived.
    FollowersRead {
        term: u64,
    },
    /// Asks which messages a NATS consumer has assigned to one of the sender's delivery requests. The sender needs to
    /// ask if it cannot apply that request's log entry itself.
    Grants {
        receiver: u64,
    },
    /// An early request for the next messages of a NATS consumer. The leader holds it until the next message arrives,
    /// and appends both together.
    Advance(ForwardRequest),
    /// Withdraws an earlier `Advance` request.
    Withdraw {
        receiver: u64,
    },
    Hello(Hello),
    History(HistoryRequest),
    /// Asks for a summary of the receiver's `cluster.yaml`. `known` is the checksum of the previous answer, so the
    /// receiver can omit an unchanged summary.
    Configuration {
        known: Option<u32>,
    },
    /// The leader asks how much disk space a follower has. With `spends_reserve`, the leader tells a follower with a full
    /// disk to use its reserved space for all entries.
    DiskReport {
        spends_reserve: bool,
    },
    /// A node asks for the log entries `from..to`, because its own copies are damaged.
    Entries {
        from: u64,
        to: u64,
    },
    /// Asks for the snapshot that the receiver's log starts from, beginning at byte `offset`. A node sends this when
    /// its own copy is damaged.
    Cut {
        offset: u64,
    },
    /// The leader reports to a joining node which kinds of backup are expected but missing.
    MissingBackups {
        continuous: bool,
        file: bool,
    },
    /// The node that has formed a new cluster announces it to another founding member. The answer is
    /// [`Response::Probe`].
    Found(FormedCluster),
    /// The sender is short of memory. It repeats this notice to all members for as long as the shortage lasts.
    ShortOfMemory,
    /// Asks whether the member has locators for all its sealed index segments. Needs log format 8.
    IsLocated,
}

/// The body of a response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Response {
    Probe(ProbeReply),
    Join(JoinReply),
    /// The response to an append or a heartbeat.
    Append(AppendReply),
    Vote(VoteReply),
    PreVote(VoteReply),
    Transfer(TransferReply),
    /// The receiver's vote if it is newer than the sender's, otherwise the sender's own vote. A newer vote tells the
    /// sender that it is no longer the leader.
    Snapshot(Vote),
    Forward(ForwardReply),
    ReadIndex(ReadIndexReply),
    /// The offset and the attempt number of each message that was assigned to the delivery request. `None` if the node
    /// has not applied the request, or has forgotten the result.
    Grants(Option<Vec<(u64, u64)>>),
    /// In reply to `Advance`: whether the leader accepted that request for a NATS consumer's messages. In reply to
    /// `Withdraw`: whether the leader still had the request to withdraw.
    Advance(bool),
    Hello(Hello),
    History(HistoryReply),
    DiskReport(DiskReport),
    Entries(EntriesReply),
    /// The summary of the receiver's configuration file. `None` if that summary still has the checksum `known` from the
    /// request.
    Configuration(Option<Arc<FileSummary>>),
    /// The next bytes of the snapshot. Empty at its end.
    Cut(Bytes),
    MissingBackups,
    ShortOfMemory,
    IsLocated(bool),
    /// The node did not complete the request, for example because the frame is for another cluster or another node,
    /// because the node is still starting, or because its disk is full.
    Refused(String),
}

/// A member's disk space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskReport {
    /// The reserved space that is left on a full disk, or `u64::MAX` if the disk is not full.
    pub spare_bytes: u64,
    /// The size of the log's files.
    pub log_bytes: u64,
    /// The disk counts as full when `log_bytes` reaches this size.
    pub capacity_bytes: u64,
    /// How much reserved disk space log cleaning may use to copy live records out of old entries. Beyond this amount,
    /// the disk counts as full.
    pub copy_bytes: u64,
    /// The index after the last entry of the log.
    pub end_index: u64,
}

impl DiskReport {
    pub fn is_full(&self) -> bool {
        self.spare_bytes < u64::MAX
    }

    /// Returns by how many bytes the log can grow until the disk is full.
    pub fn room_bytes(&self) -> u64 {
        self.capacity_bytes.saturating_sub(self.log_bytes)
    }
}

impl Request {
    pub fn kind(&self) -> RpcKind {
        match self {
            Self::Probe(_) | Self::Found(_) => RpcKind::Probe,
            Self::Join(_) => RpcKind::Join,
            Self::Append(_) => RpcKind::Append,
            Self::Heartbeat(_) => RpcKind::Heartbeat,
            Self::Vote(_) => RpcKind::Vote,
            Self::PreVote(_) => RpcKind::PreVote,
            Self::Transfer(_) => RpcKind::Transfer,
            Self::Snapshot(_) => RpcKind::Snapshot,
            Self::Forward(_) | Self::Advance(_) | Self::Withdraw { .. } => RpcKind::Forward,
            Self::ReadIndex | Self::Grants { .. } | Self::FollowersRead { .. } => RpcKind::ReadIndex,
            Self::Hello(_) => RpcKind::Hello,
            Self::History(_)
            | Self::DiskReport { .. }
            | Self::Entries { .. }
            | Self::Configuration { .. }
            | Self::MissingBackups { .. }
            | Self::ShortOfMemory
            | Self::IsLocated
            | Self::Cut { .. } => RpcKind::History,
        }
    }
}

impl Response {
    /// Returns the kind of the RPC. Returns `None` for a refusal, because a refusal can answer a request of any kind.
    pub fn kind(&self) -> Option<RpcKind> {
        Some(match self {
            Self::Probe(_) => RpcKind::Probe,
            Self::Join(_) => RpcKind::Join,
            Self::Append(_) => RpcKind::Append,
            Self::Vote(_) => RpcKind::Vote,
            Self::PreVote(_) => RpcKind::PreVote,
            Self::Transfer(_) => RpcKind::Transfer,
            Self::Snapshot(_) => RpcKind::Snapshot,
            Self::Forward(_) | Self::Advance(_) => RpcKind::Forward,
            Self::ReadIndex(_) | Self::Grants(_) => RpcKind::ReadIndex,
            Self::Hello(_) => RpcKind::Hello,
            Self::History(_)
            | Self::DiskReport(_)
            | Self::Entries(_)
            | Self::Configuration(_)
            | Self::MissingBackups
            | Self::ShortOfMemory
            | Self::IsLocated(_)
            | Self::Cut(_) => RpcKind::History,
            Self::Refused(_) => return None,
        })
    }
}

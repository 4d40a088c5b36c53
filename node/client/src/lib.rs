//! Async client library for a Wiber cluster: publish, read, subscribe, consumer groups, workers and requests.
//!
//! The library handles failover, so the caller does not need to know which node is the leader:
//!
//! - A publish is retried under the same id until its deadline. The cluster stores it once, however often it is sent.
//! - A read asks one node after the other until one answers.
//! - A subscription reconnects to another node and continues at the next record.
//!
//! If a connection is lost before the answer arrives, the message may or may not be stored. A separate error reports
//! this case, for example [`PublishError::Unknown`]. The text of an error first lists the nodes that may have executed
//! the command, then the answers of other nodes, and then the nodes that did not answer or could not be reached.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use wiber_client::{Client, Publish, Read, ReadFrom};
//!
//! let client = Client::connect("127.0.0.1:9101").await?;
//! let published = client.send(&Publish::new("lobby", "hello")).await?;
//! println!("stored as {} at offset {:?}", published.id, published.offset);
//! let mut records = client.read_all(Read::new("lobby", ReadFrom::Last).limit(10));
//! while let Some(record) = records.next().await? {
//!     println!("{}: {}", record.offset, record.text);
//! }
//! # Ok(())
//! # }
//! ```
//!
//! # The client's cluster
//!
//! A client uses only the nodes of the cluster to which most of its addresses lead. If that becomes another cluster, as
//! after a restore, the client follows, and its readers report a [`Restart`].
//!
//! # Connections
//!
//! A node answers the commands of one connection in order, so a slow command delays those behind it. A [`Client`]
//! therefore keeps up to three connections to each node: one for publishes and other changes, one for strong reads,
//! which may wait for a majority, and one for local reads. Each is opened when first needed. Each subscription, each
//! member of a consumer group and each waiting pull has a connection of its own, unless [`Outside::connect_reader`]
//! lets them share one. All waits for jobs share one further connection.

#![warn(missing_docs)]

mod amendments;
mod attempts;
mod backoff;
mod batch;
mod call_link;
#[doc(hidden)]
pub mod calls;
mod chats;
mod connect;
mod connection_error;
mod conversations;
mod detailed;
mod dialer;
mod gathered;
mod group;
mod keys;
mod link;
mod listing;
mod lost;
mod meter;
mod newer_node;
mod nodes;
mod options;
mod ordered;
mod origin;
mod outside;
mod own_connection;
mod people;
mod publish;
// For use by the gateway and the `wiber` command only. This module may change with any release.
#[doc(hidden)]
pub mod queue_removal;
mod read;
mod read_all;
mod reasons;
mod refusal;
mod relay;
mod request;
mod revoke;
mod rooms;
mod schedules;
#[cfg(feature = "tls")]
mod secure;
mod sender;
mod spare;
mod subscribe;
// For use by the gateway only. This module may change with any release.
#[doc(hidden)]
pub mod tails;
mod topic_change;
mod wire;
// For use by the gateway only. This module may change with any release.
#[doc(hidden)]
pub mod witness;

use std::sync::{
    Arc, Mutex,
    atomic::{AtomicU64, AtomicUsize, Ordering},
};

pub use bytes::Bytes;
pub use rooms::RoomError;
/// The formats and limits of the protocol. Re-exported, so that programs need not depend on `wiber_protocol`
/// themselves.
pub use wiber_protocol as protocol;
pub use wiber_protocol::{
    address::AddressError,
    chat::{
        calls::{Amendment, Declined, MessagesQuery, Report, Reported, Stored, Window},
        conversation::{Conversation, ConversationPage, LastMessage},
        data::Data,
        export::ExportPage,
        import::{ImportMistake, ImportSummary},
        labels::{Json, SettingsChange},
        list_lines::ConversationQuery,
        message::{Message as ChatMessage, MessagePage, Reaction},
        rooms::{
            BlockPage, Grant, GrantChange, History, ListedRoom, Participant, ParticipantPage, Right,
            RightSet, RoomPage,
        },
    },
    config::{ClusterConfig, ConfigError, Limits, NodeSpec, Retention},
    job::{
        Attempt, AttemptOutcome, Bucket, ChildCounts, ChildJob, ChildPage, ChildQuery, Durations, Enqueued,
        Figures, JobFilter, JobOptions, JobPage, JobProgress, JobRecord, JobSignal, JobStatus, JobStep,
        ListedWorker, NameFigures, OnDuplicate, ParentJob, QueueFigures, RunningJob, Steered, Steering,
        StepKind, StepPage, StepState, Stepped, VersionMark, WorkerInfo, WorkerList, WorkerQueue,
    },
    job_op::Piece,
    jobs::{
        Declarer, DeferScope, Difference, JobCounts, JobList, JobQuery, JobState, JobsToCancel, JobsToRun,
        ListedJob, QUEUE_GROUP, Queue, QueueChanges,
    },
    lanes::{LaneList, LaneRun, LaneWait, ListedLane},
    line::{
        Consistency, Crashed, GroupDetails, LineError, PublishOptions, RecordDetails, RecordLineError,
        SubscribeStart, TopicDetails, WorkRefusal,
    },
    progress::Harm,
    record::Delay,
    schedule::{Overlap, RunOutcome, Schedule, ScheduleDetails, SchedulePage, ScheduleRun, Times},
    settings::{GroupPolicy, LaneChanges, LaneConfig, LanePolicy, Rate, TopicChanges},
    topic_op::{Discard, Setting, TopicAction, TopicSettings},
    work::{DelayedRecord, GroupChanges, GroupConfig, Letters, OnExhausted, Order, Settled},
};
#[cfg(feature = "tls")]
pub use wiber_tls::{Connector, Credentials, CredentialsError, TlsError};

#[doc(hidden)]
pub use crate::relay::{Relay, RelayEvent};
use crate::{
    backoff::Backoff, dialer::Dialer, group::job::Waits, nodes::Nodes, outside::SystemEnvironment,
    request::Inbox,
};
pub use crate::{
    batch::BatchError,
    connect::ConnectError,
    conversations::{ConversationWatch, DirectMessage},
    detailed::Detailed,
    group::{
        AckError, DEFAULT_ACK_DEADLINE, GroupOptions, Lease, Member, MemberEvent, MemberHandle,
        job::{EnqueueError, JobHandle},
        result::{AwaitedResult, DEFAULT_RESULT_TTL, HEADER_RESULT_TTL, result_ttl_of},
        result_error::ResultError,
        work::{Group, GroupSetup, JobFailure, JobValue, QueueHandle, Step, WorkError},
        worker::{DEFAULT_MAX_RUN, JobError, JobResults, Worker, WorkerEvent},
    },
    listing::TopicPages,
    meter::{Holding, Meter, Need, Room},
    options::ClientOptions,
    ordered::{MAX_TOGETHER, Message, OrderedPublisher},
    origin::Restart,
    outside::{Connecting, ConnectingReader, Incoming, Outgoing, Outside},
    people::{ErasedUser, UserError},
    publish::{DEFAULT_PUBLISH_DEADLINE, NewJob, Publish, PublishError, Published},
    read::{Read, ReadError, ReadFrom, ReadPage},
    read_all::ReadAll,
    refusal::Refusal,
    request::{ReplyError, RequestError, ServeError},
    schedules::{QueueSchedules, ScheduleError, Schedules},
    subscribe::{Subscribe, Subscription, SubscriptionEvent},
    topic_change::{TopicChange, TopicError},
};

/// Maximum number of pulls that connect and send their request at the same time, for clients with a memory [`Meter`].
/// Further pulls wait, so that a burst of pulls does not time out all at once.
const MAX_CONNECTING_PULLS: usize = 256;
/// Maximum number of job reads that run at the same time in a client with a memory `Meter`. Further ones wait. A job
/// read keeps its reserved memory while it waits for a majority, so without this limit, job reads could leave no memory
/// for other reads.
const MAX_METERED_JOB_READS: usize = 16;

/// A client of one cluster. Clones are cheap and share the connections. These are closed when the last clone is dropped
/// and all subscriptions and group members have ended.
#[derive(Clone, Debug)]
pub struct Client {
    inner: Arc<Inner>,
    /// The inbox for replies. It is not a field of [`Inner`], because the two would keep each other alive.
    inbox: Arc<Inbox>,
    waits: Arc<Waits>,
    meter: Option<Arc<dyn Meter>>,
    /// See [`Self::as_worker`].
    worker: Option<Arc<WorkerInfo>>,
    /// See [`Self::creating_queues`].
    creates_queues: bool,
}

#[derive(Debug)]
struct Inner {
    options: ClientOptions,
    outside: Arc<dyn Outside>,
    dialer: Arc<Dialer>,
    nodes: Nodes,
    /// The index of the last node that answered successfully. Each command goes to this node first.
    preferred: AtomicUsize,
    /// The index of the node that gets [`calls`] first. It is the leader if the client reaches it.
    called: AtomicUsize,
    /// A random number that is the first part of every message id made by this client.
    producer: u64,
    /// The number of message ids made so far.
    sequence: AtomicU64,
    /// A counter that is incremented to stop a running discovery of nodes. A discovery keeps this mutex locked while it
    /// changes the list of nodes.
    discovery_epoch: Mutex<u64>,
    /// Limits how many pulls begin at the same time. Applies only to clients that have a memory `Meter`.
    pull_turns: tokio::sync::Semaphore,
    /// Limits how many reads of jobs run at the same time. Applies only to clients that have a memory `Meter`.
    job_read_turns: tokio::sync::Semaphore,
    /// The waits for job results take turns with this semaphore, so that only one wait polls its job's state at a time.
    fate_turn: tokio::sync::Semaphore,
    marks: gathered::RequestBatcher<wiber_protocol::chat::conversation::Mark>,
    removals: gathered::RequestBatcher<people::RemovalQuery>,
    /// The runtime of the client's tasks.
    runtime: tokio::runtime::Handle,
}

impl Client {
    /// Creates a client for the nodes in `config`. Connections are opened when first needed.
    ///
    /// Must be called within a tokio runtime, which then runs the client's tasks.
    ///
    /// # Panics
    /// If `config` has no nodes. [`ClusterConfig::parse`] rejects such a configuration.
    pub fn new(config: &ClusterConfig, options: ClientOptions) -> Self {
        Self::within(Arc::new(SystemEnvironment), config, options)
    }

    /// Like [`Self::new`], but takes connections and random numbers from `outside`, for example in a simulation.
    ///
    /// # Panics
    /// Like [`Self::new`].
    pub fn within(outside: Arc<dyn Outside>, config: &ClusterConfig, options: ClientOptions) -> Self {
        assert!(!config.nodes.is_empty(), "a cluster without nodes");
        let nodes = Nodes::default();
        let dialer = Dialer::new(options, Arc::clone(&outside));
        nodes.set(&config.nodes, &dialer);
        Self {
            inner: Arc::new(Inner {
                options,
                dialer,
                nodes,
                preferred: AtomicUsize::new(0),
                called: AtomicUsize::new(0),
                producer: outside.random_u64(),
                outside,
                sequence: AtomicU64::new(0),
                discovery_epoch: Mutex::new(0),
                pull_turns: tokio::sync::Semaphore::new(MAX_CONNECTING_PULLS),
                job_read_turns: tokio::sync::Semaphore::new(MAX_METERED_JOB_READS),
                fate_turn: tokio::sync::Semaphore::new(1),
                marks: gathered::RequestBatcher::new(),
                removals: gathered::RequestBatcher::new(),
                runtime: tokio::runtime::Handle::current(),
            }),
            inbox: Arc::default(),
            waits: Arc::default(),
            meter: None,
            worker: None,
            creates_queues: true,
        }
    }

    /// Uses exactly these nodes from now on, for example after the members of the cluster have changed. Does nothing if
    /// `nodes` is empty.
    ///
    /// Subscriptions and group members that are connected to a node outside the list reconnect to another node. Must be
    /// called within a tokio runtime, like [`Self::new`].
    pub fn set_nodes(&self, nodes: &[NodeSpec]) {
        if !nodes.is_empty() {
            self.inner.end_discovery();
        }
        self.inner.nodes.set(nodes, &self.inner.dialer);
    }

    /// Sets the id of the cluster that the client must connect to first. Until the client reaches that cluster, it
    /// refuses nodes of other clusters. Has no effect if the client has already reached a cluster, or after the first
    /// call.
    pub fn expect_cluster(&self, cluster_id: &str) {
        self.inner.dialer.expected.get_or_init(|| cluster_id.into());
    }

    /// Includes `nodes` in the majority vote that decides which cluster the client belongs to, even while the client
    /// does not use these nodes. Call this if you pass only the running nodes to [`Self::set_nodes`]. Otherwise a
    /// single node of another cluster could win the vote.
    pub fn set_witnesses(&self, nodes: &[NodeSpec]) {
        self.inner.dialer.set_witnesses(nodes);
    }

    /// Makes a unique message id.
    ///
    /// [`Client::send`] makes an id by itself. Make one yourself if you want to publish the message again after
    /// [`PublishError::Unknown`].
    ///
    /// Use the ids in the order in which they were made. Otherwise the cluster may reject an older id with
    /// [`PublishError::IdExpired`]; see [`Publish::id`].
    pub fn make_id(&self) -> String {
        self.inner.make_id()
    }
}

impl Inner {
    fn backoff(&self) -> Backoff {
        Backoff::new(&self.options, &self.outside)
    }

    fn preferred_node(&self) -> usize {
        self.nodes.first_used_from(self.preferred.load(Ordering::Relaxed))
    }

    fn set_preferred_node(&self, node: usize) {
        self.preferred.store(node, Ordering::Relaxed);
    }

    fn next_node_after(&self, node: usize) -> usize {
        self.nodes.first_used_from(node + 1)
    }

    /// Returns where a reader goes whose `node` is behind, given a node that is `current`. `None` if there is no other.
    fn node_instead_of(&self, node: usize, current: usize) -> Option<usize> {
        let others = [self.nodes.first_used_from(current), self.next_node_after(node)];
        others.into_iter().find(|other| *other != node)
    }

    fn make_id(&self) -> String {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed) + 1;
        format!("{:016x}-{sequence}", self.producer)
    }
}

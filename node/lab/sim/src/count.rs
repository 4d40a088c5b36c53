//! Counts operations, faults and checks, to show which of them never happened in the simulations.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

macro_rules! counts {
    ($($name:ident $text:literal,)*) => {
        /// An operation, a fault or a check that is counted.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Count { $($name,)* }

        impl Count {
            pub const ALL: &[Count] = &[$(Count::$name,)*];

            pub fn text(self) -> &'static str {
                match self { $(Count::$name => $text,)* }
            }
        }
    };
}

counts! {
    Operations "operations",
    FrameDropped "fault: frame dropped",
    FrameDelayed "fault: frame delayed",
    FrameReordered "fault: frame reordered",
    FrameDuplicated "fault: frame duplicated",
    DatagramLost "fault: datagram lost",
    ConnectionReset "fault: connection reset",
    PartitionSymmetric "fault: partition, symmetric",
    PartitionOneWay "fault: partition, one way",
    PartitionBridge "fault: partition, bridge",
    CrashAnywhere "fault: crash between two events",
    CrashAtAwait "fault: crash at an await",
    CrashAtDiskStep "fault: crash at a disk step",
    CrashAtChunkAppended "fault: leader crashes in cleaning, chunk appended",
    CrashAtChunkCommitted "fault: leader crashes in cleaning, chunk committed",
    CrashAtLastChunk "fault: leader crashes in cleaning, last chunk committed",
    CrashAtCutAppended "fault: leader crashes in cleaning, cut appended",
    CrashAtCutCommitted "fault: leader crashes in cleaning, cut committed",
    CrashAtSnapshotWritten "fault: leader crashes in cleaning, snapshot written",
    PowerLossOne "fault: power loss of one node",
    PowerLossAtDiskStep "fault: power loss at a disk step",
    PowerLossAll "fault: power loss of all nodes",
    SlowDisk "fault: slow disk",
    HungDisk "fault: disk that hangs",
    FullDisk "fault: full disk",
    FullDiskAlone "fault: full disk in a healthy cluster",
    FullCopyOnWriteDisk "fault: full copy-on-write disk in a healthy cluster",
    Firewall "fault: firewall in front of a healthy leader",
    FailedSync "fault: failed sync of a file",
    FailedDirSync "fault: failed sync of a folder",
    FailedWrite "fault: failed write",
    Pause "fault: pause",
    ClockJump "fault: clock jump",
    ClocksJump "fault: all clocks set to the same wrong time, and back",
    Restart "fault: orderly restart",
    Moved "fault: restart on another port",
    Wipe "fault: data folder deleted, node rejoins",
    Rebuild "fault: data folder set aside, --rebuild",
    Damaged "fault: bit of a synced file flipped",
    FileDamaged "fault: a file beside the segments is damaged, truncated or deleted",
    LastEntryDamaged "fault: bit flipped in a last entry that only a bare majority has",
    AnswersHeld "fault: answers to a deposed leader released one by one",
    FormedWithout "fault: cluster formed without a node, which joins later",
    Removed "fault: node removed from the cluster, and added again",
    Purged "log purged under load",
    Snapshot "snapshot sent",
    ClientGone "fault: client disconnected before its answer",
    ClientCut "fault: connection of a client library broken",
    ClientRetry "fault: client retry",
    GroupForgotten "fault: group record not acknowledged",
    GroupVanished "fault: group member disconnected",
    GroupJoined "group: member joined",
    GroupEnded "group: member informed of a leader change",
    GroupMoved "group: position moved",
    GroupDeleted "group: deleted while it had members",
    GroupNacked "group: record nacked",
    GroupSkipped "group: member informed of records deleted by retention",
    LogEntry "oracle: log entry compared",
    LogMatching "oracle: equal index and term mean equal entries",
    LeaderOfTerm "oracle: one leader per term",
    RecordKnown "oracle: every record was published, and none is stored twice",
    AckKept "oracle: acknowledged record found",
    LamportRises "oracle: Lamport time and offset follow from the log",
    RealTime "oracle: log order agrees with real time",
    ConnectionOrder "oracle: records of one connection in order",
    Duplicate "oracle: duplicate detected",
    Conflict "oracle: other content under a used id refused",
    IdExpired "oracle: expired id refused",
    OffsetMismatch "oracle: wrong expected offset refused",
    Expected "oracle: record with a correct expected offset stored there",
    Headers "oracle: headers stored unchanged",
    OddBody "oracle: arbitrary body bytes stored unchanged",
    RefusedForGood "oracle: record reported as not stored is never stored",
    Dropped "oracle: record reported as deleted is deleted",
    StrongRead "oracle: strong read is linearizable",
    ShortHistory "oracle: short history linearizable (stateright)",
    LocalRead "oracle: local read is a prefix",
    History "oracle: HISTORY returns the topic's newest records",
    OutOfRange "oracle: reader below the log's start informed",
    Delivered "oracle: subscription without gaps or repetition",
    Matched "oracle: pattern subscription in log order, without gaps or repetition",
    PatternOutOfRange "oracle: pattern reader below the log's start informed",
    Ordered "oracle: subscription by time of origin, in order and complete",
    Late "oracle: late record in a subscription by time of origin, marked",
    Lag "oracle: reported lag of a subscriber is real",
    Unsubscribed "oracle: no records after UNSUB",
    PagedRead "oracle: next page starts where announced and respects the byte limit",
    JsonRead "oracle: same records in JSON",
    Followed "oracle: SUB from the current end, without gaps or repetition",
    HandedOut "oracle: group delivery counted in the log first",
    HandedOutAgain "oracle: group redelivery counted in the log first",
    GroupAckKept "oracle: record acknowledged in a group is done",
    GroupState "oracle: group state follows from the log",
    DeadLetter "oracle: dead letter only after the maximum number of deliveries",
    GroupsDone "oracle: every group record done at the end",
    Comparable "oracle: cluster times comparable within their bounds",
    TruthInBound "oracle: measured clock offsets contain the true offset",
    LeaderSuspected "silent leader suspected before the election timeout",
    ReceivedLater "oracle: every receive has a later Lamport time than its send",
    Outvoted "oracle: wrong clock outvoted",
    ClocksAgain "oracle: cluster time right after healing",
    SetBack "oracle: cluster time set back after healing",
    StaleFile "fault: a node starts with a shorter retention in its file",
    PolicyAgreed "oracle: the retention in the log keeps what the current files keep",
    CutByAge "oracle: records deleted by age are old enough by true time",
    CutByBytes "oracle: records deleted by size exceed the limit",
    EndedByDisk "oracle: failed disk ends the node, which names the file",
    FileRepaired "oracle: a damaged file is repaired without an operator",
    DamageRepaired "oracle: a flipped bit is repaired without an operator",
    ReadIndex "oracle: a read index covers all committed entries",
    Recovered "oracle: node recovers after a restart",
    Progress "oracle: progress with a majority",
    KeepsLeading "oracle: healthy leader behind a firewall keeps leading",
    SurvivesHungDisk "oracle: a node whose disk hangs is named, replaced, and comes back",
    RecoversFromFullDisks "oracle: cluster with full disks answers, and recovers with free space",
    SwitchedAfterCut "topics: switch to log format 2 after a retention cut",
    TopicCreated "topics: created",
    TopicSet "topics: settings changed",
    TopicPurged "topics: purged",
    TopicDeleted "topics: deleted",
    TopicRestarted "topics: created again from offset 1",
    TopicFull "topics: record refused by a bound",
    KeyAsExpected "topics: key has the expected offset",
    KeyMismatch "topics: key has another offset",
    BatchStored "topics: whole batch stored",
    BatchRefused "topics: whole batch refused",
    ExpiredByAge "topics: record deleted by max_age",
    ExpiredByTtl "topics: record deleted by its time to live",
    ExpiredWhileIdle "topics: record expired without a publish",
    Cancelled "topics: delayed record cancelled",
    SparedByRetention "topics: topic with settings spared by retention",
    Chunk "cleaning: chunk written",
    ChunkCopiedAgain "cleaning: chunk copied again",
    Cleaned "cleaning: log cut",
    Erase "cleaning: erasure requested",
    CleanedSnapshot "cleaning: snapshot of a cleaned log sent",
    AnswerAsModel "oracle: answer to a publish, batch or change follows from the log",
    TopicState "oracle: a node's topics follow from the log",
    ReadWithGaps "oracle: read of a topic with gaps returns the live records",
    KeyRead "oracle: read of a key returns its live records",
    TableRead "oracle: read of a table returns the newest record of each key",
    TableSubscription "oracle: subscription begins with the table",
    DeliveredAfterDelay "oracle: record with --delay delivered once, not early",
    DeliveredAtTime "oracle: record with --at delivered once, not early",
    TimersDone "oracle: all due records expired or delivered at the end",
    SpaceReturned "oracle: dead bytes deleted on every node at the end",
    FollowerFull "fault: follower with NATS clients has a full disk",
    FollowerCutOff "fault: follower with NATS clients gets no connections",
    NatsStored "nats: message has the sequence and the content that follow from the log",
    NatsDuplicate "nats: repeated message recognised",
    NatsStrongRead "nats: get, direct get or stream info agrees with real time",
    NatsCasStored "nats: compare-and-set stored",
    NatsCasRefused "nats: compare-and-set refused",
    NatsDelivered "nats: first attempt sent once",
    NatsRedelivered "nats: later attempt sent once, and not after a confirmed acknowledgement",
    NatsHeartbeat "nats: heartbeat of a watcher hides no update",
    GrantsFetched "nats: follower learns its grants from the leader",
    AdvanceRequest "nats: follower asks for messages in advance",
    NatsSentAway "nats: follower that cannot write sends its clients away",
    NatsDone "nats: every message delivered and the work queue empty at the end",
    ShopDuplicate "nats: old message recognised in a long duplicate window",
    ShopBilled "nats: order kept by interest until its one finish, in the order of its subject",
    ShopAdvisory "nats: advisory stored once",
    ShopLeaderTask "nats: marker or scheduled message stored once",
    ShopExpired "nats: time to live ends by the world's time",
    FullQueueConsumed "nats: work queue on full disks consumed one by one",
    WorkerCrashed "fault: worker crashes",
    WorkerStalled "fault: worker stalls beyond its deadline",
    ScheduleRun "work: run of a schedule stored once and not early",
    CallApplied "revocations: call in the order of its program",
    LateCopy "revocations: record of a revoked connection refused",
    OldConnection "revocations: connection refused because an older revocation is forgotten",
    GroupsConverted "work: groups converted to log format 3",
    SwitchedWithConsumers "work: log with groups or consumers switched from format 3 or 4 to a later one",
    GroupSettings "work: a group has the settings that the log names",
    KeyOrder "work: delivery is the only pending one of its key, and the oldest",
    Finished "work: result stored once, with its acknowledgement",
    FinishRepeated "work: repeated finish gets the first answer",
    AnswerTold "work: a worker is told truly whether its answer took effect",
    ReceiptExpired "work: expired receipt refused",
    TimedOut "work: timeout counted from the holder's last answer",
    Parked "work: key parked",
    Redriven "work: dead letter redriven",
    QueueDeclared "queues: declared",
    QueueConverted "queues: topic converted to retention: done",
    JobDeferred "queues: job deferred",
    GroupDeferred "queues: group deferred",
    GroupPaused "queues: group paused",
    JobRun "queues: retrying job made due",
    JobCancelled "queues: job cancelled",
    WorkerToldCancelled "queues: worker told that its job is cancelled",
    LaneSet "queues: a lane got settings",
    LaneDeferred "queues: lane deferred",
    LanesChanged "queues: lanes changed with a backlog",
    JobHeldByLimit "queues: a limit holds back a job beside a free member",
    LaneAwaitsTurn "queues: a lane with nothing running waits for its turn",
    UrgentJobFirst "queues: a job starts before an older one of a lower priority",
    JobPurged "queues: job purged",
    JobLost "queues: job deleted by a limit, a time to live or retention",
    RunningJobDeleted "queues: job deleted while a worker has it",
    StatesAddUp "queues: counts of the states follow from the log",
    JobsListed "queues: client told counts that the group had during its request",
    DoneDeleted "queues: deleted record is ended, old, and needed by no group",
    QueuesDrained "queues: only stuck jobs left at the end",
    TaskKept "tasks: duplicate of an open job with its unique name",
    TaskReplaced "tasks: job replaced before its start",
    TaskHeld "tasks: successor waits for the job with its unique name",
    TaskSteered "tasks: job retried or cancelled by its id",
    TaskCrashClaimed "tasks: worker is told of a job that died without an answer",
    TaskRecord "tasks: record agrees with the log and the workers",
    TaskAwaited "tasks: wait ends with its job",
    NotesHidden "tasks: record of a pattern is no note",
    LibraryPublished "library: publish result matches the log",
    LibraryAcked "library: acknowledged in a group",
    LibraryOrdered "library: subscription by time of origin",
    Subscription "library: subscription without gaps or repetition",
    ReadThrough "library: topic read to its end, page by page",
    Replied "library: request replied to",
    NoReply "library: request timed out",
    StaysOut "oracle: removed node serves nobody and does not join by itself",
    SameStart "oracle: same log start on every node",
    Converged "oracle: same log and records on every node",
}

/// The values of all counters, one for each [`Count`].
#[derive(Debug)]
pub struct Counters(Vec<AtomicU64>);

impl Default for Counters {
    fn default() -> Self {
        Self(Count::ALL.iter().map(|_| AtomicU64::new(0)).collect())
    }
}

impl Counters {
    pub fn add(&self, count: Count) {
        self.add_many(count, 1);
    }

    pub fn add_many(&self, count: Count, many: u64) {
        self.0[count as usize].fetch_add(many, Relaxed);
    }

    pub fn get(&self, count: Count) -> u64 {
        self.0[count as usize].load(Relaxed)
    }

    pub fn merge(&self, other: &Self) {
        for count in Count::ALL {
            self.add_many(*count, other.get(*count));
        }
    }

    /// Returns the names of all counters that are zero.
    pub fn zeros(&self) -> Vec<&'static str> {
        let zero = Count::ALL.iter().filter(|count| self.get(**count) == 0);
        zero.map(|count| count.text()).collect()
    }
}

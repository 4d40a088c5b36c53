//! Deliberate bugs. A simulation turns on one at a time, to test whether its checks find the bug
//! (`docs/internals/simulation.md`).
//!
//! Without the feature `mutants`, no bug can be turned on, and calls of `is_broken` cost nothing.

use crate::Invariant;

/// Whether the state checks its own consistency while it works. True in the builds for `./dev run` and for the tests.
pub(crate) const SELF_CHECKS_ENABLED: bool = cfg!(any(test, feature = "mutants"));

/// Declares [`Mutant`], and lists its variants with their comments for the simulator's `--help`.
macro_rules! mutants {
    ($($(#[doc = $line:literal])+ $name:ident,)+) => {
        /// A deliberate bug that breaks one guarantee.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Mutant {
            $($(#[doc = $line])+ $name,)+
            /// Violates the given invariant: applying an entry skips one of the updates that maintain it.
            Breaks(Invariant),
        }

        /// Every mutant except [`Mutant::Breaks`], with its description.
        #[cfg(feature = "mutants")]
        pub const DESCRIBED: &[(Mutant, &str)] = &[$((Mutant::$name, concat!($($line),+)),)+];
    };
}

mutants! {
    /// The simulated disk skips syncs of log entries and reports success.
    NoFsyncBeforeAck,
    /// The simulated disk skips syncs of votes and reports success.
    VoteNotSynced,
    /// The leader counts an entry as stored on a follower as soon as the entry is sent.
    AckBeforeQuorum,
    /// Messages are not checked for duplicates, even if the publisher has chosen their ids.
    DedupOff,
    /// The records of a revoked connection take effect.
    RevokedSenderApplied,
    /// A node confirms a revocation without committing it.
    RevocationNotCommitted,
    /// A checkpoint omits the revoked connections.
    RevocationsNotInCheckpoint,
    /// Truncating the log keeps one entry too many.
    TruncateOffByOne,
    /// A snapshot replaces the whole applied log, even the records that should still be kept. A node that installs the
    /// snapshot never gets these records.
    SnapshotAtLastApplied,
    /// The leader computes the age of records from its wall clock, which can jump.
    AgeByWallClock,
    /// The leader deletes records according to the retention limits in its own `cluster.yaml`, instead of those that
    /// the cluster agreed on.
    RetentionOfOwnFile,
    /// The error bound of cluster time is reported ten times too small.
    BoundTooSmall,
    /// A node keeps asking for messages for a NATS consumer, although it lags too far behind the log to apply its own
    /// requests.
    BehindNodePulls,
    /// A node that is behind keeps its NATS clients, and sends them heartbeats.
    HeartbeatsWhileBehind,
    /// The node requests a message for one pull, but delivers it to another pull that arrived after the request.
    GrantToLaterPull,
    /// No disk space is reserved for consuming the messages of work queues.
    NoRoomToConsume,
    /// On a full disk, the leader stops advancing the replicated clock, so the rate limits, retries and deadlines of
    /// queues stall. Only a test in `full_disks.rs` detects this.
    FullDiskStopsClock,
    /// If the disk is too full to store a job's result, the job does not end until space is freed.
    /// Only `--full-queue` detects this.
    ResultWaitsForRoom,
    /// After workers have used up the reserved disk space, log cleaning does not refill it. Only `--full-queue` detects
    /// this.
    StarvedQueueIgnored,
    /// A node stays in service although its disk hangs.
    HungDiskUnnoticed,
    /// A leader whose disk hangs goes on sending heartbeats.
    HungLeaderStays,
    /// A leader that cannot save a new term on its full disk keeps claiming leadership although it has a successor.
    FullLeaderStays,
    /// A node that is short of memory does not tell the other members.
    MemoryShortageUntold,
    /// The leader keeps the deleted topics although a member is short of memory.
    DeletedTopicsKept,
    /// A checkpoint omits that deleted topics were forgotten early.
    ForgettingNotInCheckpoint,
    /// A checkpoint does not say which message ids have expired, so a node may store an old message twice.
    ForgottenNotInCheckpoint,
    /// The leader confirms its leadership for a strong read with stale replies: the followers were asked before the
    /// read arrived.
    ReadConfirmedEarly,
    /// A leader approves a follower's strong read, although the leader and that follower alone are not a majority.
    ReadWithoutMajority,
    /// A leader answers a strong read without asking any other node.
    LeaderReadsAlone,
    /// A node mistakes a damaged last entry for an interrupted write, and votes as if it never had the entry.
    LostTailForgotten,
    /// A running node does not repair damaged log entries.
    DamageNotRepaired,
    /// The scrubber verifies the checksums of the log's segments, but skips the node's other files.
    FilesNotScrubbed,
    /// The founder stores a new cluster without announcing it to the other members.
    ClusterNotAnnounced,
    /// Only the founder writes a new cluster's first entry.
    FirstEntryOnlyFromFounder,
    /// A node does not tell its peer that a large request is still arriving.
    ArrivalNotReported,
    /// While a leader searches for the end of a follower's log, it needlessly sends entries with every probe.
    ProbesCarryEntries,
    /// A leader keeps deleted entries on its disk until a slow follower has received them.
    SlowFollowerHoldsPurge,
    /// Nodes work together without comparing their committed logs.
    /// Only `--restored` detects this.
    HistoriesNotCompared,
    /// A checkpoint omits the records that were deleted from the middle of a topic, so they return after a restart.
    GapsNotInCheckpoint,
    /// A checkpoint omits the large deletions that are in progress, so a purge stops half way after a restart.
    SweepsNotInCheckpoint,
    /// Cleaning does not copy the last live record of each chunk.
    CleaningSkipsRecord,
    /// A record that is read without the rest of its log entry is not compared with its checksum.
    LocatedRecordUnchecked,
    /// A block of a locator is not compared with its checksum.
    LocatorBlockUnchecked,
    /// A merge of locators drops the rows of its second input.
    MergeLosesRows,
    /// The split of a merged span is missing from the saved changes.
    SplitNotSaved,
    /// A start does not read the ids of the index segments that the full checkpoint covers.
    IdsEndAtFullCheckpoint,
    /// No disk space is reserved for the records that cleaning must copy.
    /// Only `--filling` detects this.
    NoRoomToClean,
    /// An erasure does not start a new log file, so the deleted records stay on disk in the current file.
    EraseKeepsFile,
    /// The records of an atomic batch are stored or refused one by one.
    BatchNotAtomic,
    /// A group with order by key delivers the records of locked keys.
    KeyNotLocked,
    /// When a key is unlocked, the group delivers the key's newest record instead of its oldest.
    KeyOvertaken,
    /// A checkpoint omits the locks of keys, so a restart loses the records that wait behind them.
    LocksNotInCheckpoint,
    /// An expired receipt is accepted.
    FinishNotFenced,
    /// A worker's answer never reached the log. When the worker asks whether the answer took effect, the node wrongly
    /// says that the job was acknowledged.
    ExpiryTakenForAnswer,
    /// A checkpoint omits the history of a group.
    HistoryNotInCheckpoint,
    /// A checkpoint omits a group's setting `backoff_ms`.
    SettingNotInCheckpoint,
    /// The records of a member that leaves count as done.
    LeaveLosesRecords,
    /// When a worker acknowledges a record, the deadlines of its later records do not restart. So these records can
    /// time out while they wait in the client's buffer.
    BufferCostsAttempts,
    /// A stream with retention by interest deletes a message that a consumer has not acknowledged yet.
    InterestIgnoresPending,
    /// A checkpoint omits the schedules, markers and advisories that are still to be published.
    LeaderTasksNotInCheckpoint,
    /// A schedule, marker or advisory stays due after it was published once.
    LeaderTaskRepeated,
    /// A run of a schedule stays due after it was stored.
    RunRepeated,
    /// The leader stores the runs of schedules some milliseconds before their times.
    RunEarly,
    /// Declaring a paused schedule again resumes it.
    DeclarationResumes,
    /// A checkpoint omits the changes of schedules.
    SchedulesNotInCheckpoint,
    /// A checkpoint omits the message ids that are remembered for streams with a long duplicate window.
    LongIdsNotInCheckpoint,
    /// The messages of streams do not age while the cluster has no leader.
    DowntimeNotCounted,
    /// `retention: done` deletes a record as soon as one group has finished it, although another group still needs the
    /// record.
    DoneIgnoresOtherGroups,
    /// When a topic switches to `retention: done`, the records before a group's start offset count as done.
    SkippedCountsAsDone,
    /// A pending job whose record is deleted is not counted as lost.
    LossNotCounted,
    /// An imported record is stored without a check of the stream's position, so a repeated request stores it twice.
    ImportNotFenced,
    /// An imported consumer treats its unacknowledged messages as acknowledged.
    ImportDropsPending,
    /// A restore's record that reaches the log twice is also applied twice.
    RestoreNotFenced,
    /// A restored job lacks its result, its errors and the values of its steps.
    RestoreDropsNotes,
    /// A group's pending jobs are restored in several pieces, and all pieces but the last are dropped.
    RestoreDropsPending,
    /// A restore that is given up leaves its records behind.
    AbortedRestoreStays,
    /// A checkpoint omits the unfinished restores.
    RestoresNotInCheckpoint,
    /// A paused group goes on delivering.
    PauseIgnored,
    /// Deferring a job uses up one of its attempts.
    DeferCostsAttempt,
    /// A request to run a job immediately takes the job from the worker that is already running it.
    RunTakesRunningJob,
    /// A restart forgets which warnings an operator has dismissed.
    DismissalNotInCheckpoint,
    /// A job that is cancelled before its first delivery is delivered.
    CancelledJobDelivered,
    /// A purge does not cancel matching jobs that were redriven.
    PurgeSparesRedriven,
    /// A member that detaches loses its jobs, although its worker is still running them.
    DetachTakesJobs,
    /// A group runs more jobs than its `max_running`.
    GroupRunsTooMany,
    /// A lane runs more jobs than its `max_running`.
    LaneRunsTooMany,
    /// A rate limit counts in fixed windows, so twice as many jobs can start around the boundary of two windows.
    RateInFixedWindows,
    /// A checkpoint omits the deliveries that count for a group's rate.
    RateNotInCheckpoint,
    /// A rate-limited group does not wake up when the limit allows its next job.
    RateWakesNobody,
    /// A lane that becomes active must wait until the other lanes have had three turns.
    NewLaneWaitsRounds,
    /// After a change of its lane settings, a group forgets which jobs it has already delivered.
    NewLanesRepeatJobs,
    /// A queue starts the oldest job of a lane, whatever its priority.
    PriorityIgnored,
    /// A failed attempt is missing from the job's details.
    RecordMissesFailure,
    /// The statistics per job name omit the failed attempts.
    FiguresMissFailure,
    /// The purge of a queue does not cancel its running jobs.
    PurgeSparesRunning,
    /// A job that replaces a running job starts without waiting for that job to end.
    SuccessorNotHeld,
    /// A job that replaces a running job keeps waiting after the running job has ended.
    SuccessorNeverDue,
    /// A cancellation loses its request to kill the handler's process.
    KillForgotten,
    /// A program's first use of a queue overwrites the operator's settings with those in the program's code.
    StartUndoesOperator,
    /// A worker's exclusive right to report a crashed job expires at once, so a second worker can report the same
    /// crash.
    CrashClaimedTwice,
    /// A delivery does not tell the worker that the job has stored steps, so the worker runs those steps again.
    StepsNotAnnounced,
    /// A step is stored although its receipt has expired.
    StepNotFenced,
    /// A job with stored steps is delivered to a worker that does not support steps.
    StepsToAnyWorker,
    /// A signal that arrives before the job waits for it is confirmed but not stored.
    EarlySignalLost,
    /// A parent wakes while one child is still open.
    ParentWakesEarly,
    /// When a child job's queue is deleted, its parent keeps waiting for it.
    DeletedChildNotCounted,
    /// Unfinished child jobs keep running after their parent has ended.
    ChildrenOutliveParent,
    /// The stored results of a job's steps are not deleted when the job is removed.
    StepsOutliveJob,
    /// A client that waits for a job is woken only if the job is done, not if it ends in another way.
    WaitMissesEnd,
    /// A client that reads topics by a pattern also gets the hidden records that store the results and errors of jobs.
    NotesMatchPatterns,
    /// A user's removal is written without checking that no other write came first.
    RemovalUnconditional,
    /// A late request moves a participant's read marker back.
    MarkerMovesBack,
    /// A message moves its sender's marker over messages that the sender has not seen.
    SendIgnoresSeen,
    /// A quiet message counts as unread.
    QuietCountsAsUnread,
    /// Only the receiving node checks that a sender is a participant and not blocked, although that node can be behind.
    RightCheckedOnlyByNode,
    /// The removal of a participant is not saved with the index.
    LeavingNotSaved,
    /// A page of history has a room's messages from before the reader joined.
    HistoryIgnoresJoining,
    /// A gateway delivers a room's record before it has the news of the removals that precede the record.
    DeliveryOvertakesRemoval,
    /// A deletion appends its notice, and leaves the message.
    DeletionOnlyAnnounced,
    /// The deletion of a message in an earlier index segment is not saved.
    DeletionNotSaved,
    /// The search for a late repeat overlooks the notices of deletions.
    RepeatRevivesDeleted,
    /// The name of a deleted room is open to tokens again.
    DeletedRoomOpens,
    /// The closed name of a deleted room is not saved with the index.
    ClosedNameNotSaved,
    /// The notice of an erasure deletes only the newest of its messages.
    ErasureSparesEarlier,
    /// A device that was away during an erasure recovers as if it had missed only the stored records.
    RecoveryIgnoresErasure,
    /// A gateway delivers the notice of an erasure like any other, so the device keeps the other erased messages.
    SubscriberIgnoresErasure,
    /// Reads return the edits and reactions of a message that is gone.
    OrphansShown,
    /// The edits and reactions of messages that were purged or have expired are never deleted.
    TrimLeavesOrphans,
    /// An edit or a reaction is stored although its message is gone.
    AmendmentOutlivesTarget,
    /// A reaction is stored although its sender has written since the node checked it.
    OutdatedReactionStored,
    /// A topic's saved form omits that it has edits or reactions.
    AmendmentsNotSaved,
    /// A merge of locators keeps a person's oldest reaction with a key, instead of the newest.
    MergeKeepsOldReaction,
    /// A person gets the edits and reactions of messages from before they joined.
    HiddenAmendmentShown,
    /// A count of unread messages is an estimate where the state's ranges cannot tell.
    UnreadEstimated,
    /// A person's settings for a chat are not saved with the index.
    SettingsNotSaved,
    /// An imported record is stored wherever its chat ends.
    ChatImportNotFenced,
    /// An erasure does not learn who wrote in a topic before it became a room.
    SurveyMissesSenders,
    /// The leader fills in the kept options of a participant while an earlier change of theirs is not yet applied.
    JoinIgnoresPendingChange,
    /// A queue with events gets no job when a chat is purged or deleted.
    EmptiedUntold,
    /// Only the newest of the messages that one notice erases gets its job.
    ErasureUntold,
    /// A late repeat of an erased message is stored, because the search finds neither the message nor a notice of it.
    RepeatRevivesErased,
    /// The job for a message is stored wherever its queue's position is.
    AnnouncedTwice,
    /// The job for a message moves its queue's position to the topic's end.
    AnnouncementSkipsMessages,
    /// The participants of a conversation are not saved with the index.
    ParticipantsNotSaved,
    /// A node does not look in the log for an earlier copy of a late message.
    RepeatNotSearched,
    /// A message is stored although its node searched an outdated log for an earlier copy.
    OutdatedSearchTrusted,
    /// A strong read shares a read index that was requested before the read began.
    ReadJoinsRunningRound,
    /// A node confirms the cluster's position to a gateway without asking a majority.
    PositionWithoutMajority,
    /// A node does not compare its log with the history that a gateway knows.
    PositionIgnoresHistory,
    /// A gateway's reader skips the records between its own position and the oldest one in its feed.
    RejoinSkipsRecords,
    /// A page of news begins with the last entry of the page before it.
    NewsRepeated,
    /// A page of older messages ends with the first message of the page after it.
    OlderPageOverlaps,
    /// A job that must run alone counts towards `max_running` for ever if the node that delivered it fails.
    OrphanKeepsPlace,
    /// Turning on the order by key takes a running job from its worker.
    OrderTakesRunningJob,
    /// When one job times out, its worker also loses its other jobs, although it keeps extending their deadlines.
    TimeoutTakesNeighbours,
    /// A worker keeps extending the deadline of a cancelled job, but the job frees its unique name and its key at the
    /// old deadline.
    CancelledJobNotExtended,
    /// A worker extends a job's deadline after the job has timed out, but the job is not marked as running again.
    LateExtensionIgnored,
    /// A dead job is retried, and then a full disk removes its worker from the group. The job's receipt wrongly expires.
    ExcusedRetryExpires,
    /// `order: key` can be turned on while parent jobs are waiting for child jobs that have keys.
    OrderTrapsChildren,
    /// A sleeping job keeps its key locked after the order by key was turned off.
    SleeperKeepsKey,
    /// The retry of a parent ignores which join has caused its failure.
    FailedJoinStaysClosed,
    /// A retried parent does not rerun the children whose results are missing.
    MissingResultNotRenewed,
    /// A running job enqueues its successor from a step, under its own unique name. The successor is wrongly dropped as
    /// a duplicate.
    StepSuccessorDropped,
    /// A child job that was enqueued without asking for a result does not keep its result for its parent.
    ChildKeepsNoResult,
    /// A dead job keeps its key locked, but loses its unique name to a newer job. Then the dead job cannot be retried,
    /// and the newer job waits for the key forever.
    ParkedJobLosesName,
    /// A job with a unique name goes to sleep too early: its handler is still running, and the worker has asked to keep
    /// the job until the handler ends.
    SleepBeforeCleanup,
    /// Retrying a parent job affects only the `join` (wait for child jobs) named in its last error. The parent's other
    /// `join` calls are ignored.
    RetryCoversOneJoin,
    /// Storing a child with its parent's key makes `keep_per_key` delete the parent.
    ChildDisplacesParent,
    /// A parent's wait for its child jobs gets the wrong end time: when the parent runs again, instead of when the last
    /// child ended.
    JoinEndsLate,
    /// On a full disk, a child's result is dropped as early as any other result, although the parent waits for it.
    AwaitedResultGoesFirst,
    /// A dead job frees its key in spite of `on_exhausted: hold`.
    DeadJobFreesKey,
}

#[cfg(any(test, feature = "mutants"))]
mod switch {
    use std::cell::Cell;

    use super::Mutant;

    thread_local! {
        static BROKEN: Cell<Option<Mutant>> = const { Cell::new(None) };
        static TINY_STEPS: Cell<bool> = const { Cell::new(false) };
    }

    /// Turns on one bug in all nodes that run on this thread. `None` turns it off.
    pub fn set_active_mutant(mutant: Option<Mutant>) {
        BROKEN.set(mutant);
    }

    pub(super) fn active_mutant() -> Option<Mutant> {
        BROKEN.get()
    }

    /// Makes incremental work on this thread use tiny steps, so that even a short test needs several steps. This
    /// crate's own tests always use tiny steps.
    pub fn use_tiny_steps() {
        TINY_STEPS.set(true);
    }

    pub fn has_tiny_steps() -> bool {
        cfg!(test) || TINY_STEPS.get()
    }
}

#[cfg(not(any(test, feature = "mutants")))]
mod switch {
    pub(super) const fn active_mutant() -> Option<super::Mutant> {
        None
    }

    pub const fn has_tiny_steps() -> bool {
        false
    }
}

pub use switch::has_tiny_steps;
#[cfg(any(test, feature = "mutants"))]
pub use switch::{set_active_mutant, use_tiny_steps};

/// Panics if the batch has a record for the topic named in `WIBER_MUTANT_PANIC_TOPIC`. This deliberate bug is enabled
/// through an environment variable, because its test runs real processes.
#[cfg(feature = "mutants")]
pub(crate) fn panic_if_asked(batch: &wiber_protocol::record::Batch) {
    static TOPIC: std::sync::LazyLock<Option<String>> =
        std::sync::LazyLock::new(|| std::env::var("WIBER_MUTANT_PANIC_TOPIC").ok());
    if let Some(topic) = TOPIC.as_deref() {
        assert!(
            batch.records.iter().all(|record| *record.topic != *topic),
            "a deliberate bug"
        );
    }
}

#[inline]
pub fn is_broken(mutant: Mutant) -> bool {
    switch::active_mutant() == Some(mutant)
}

pub fn is_any_broken() -> bool {
    switch::active_mutant().is_some()
}

pub(crate) fn is_invariant_broken(invariant: Invariant) -> bool {
    is_broken(Mutant::Breaks(invariant))
}

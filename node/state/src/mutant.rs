//! Deliberate bugs. A simulation turns on one at a time, to test whether its checks find the bug
//! (`docs/simulation.md`).
//!
//! Without the feature `mutants`, no bug can be turned on, and calls of `is_broken` cost nothing.

use crate::Invariant;

/// A deliberate bug that breaks one guarantee. The simulated disk has more such bugs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutant {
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
    /// A snapshot replaces even records that retention has not deleted. A node that installs the snapshot never gets
    /// these records.
    SnapshotAtLastApplied,
    /// The leader computes the age of records from its wall clock, which can jump.
    AgeByWallClock,
    /// The leader deletes records by the retention in its own `cluster.yaml`, instead of the agreed retention.
    RetentionOfOwnFile,
    /// The error bound of cluster time is reported ten times too small.
    BoundTooSmall,
    /// A consumer gets a record that its group has already acknowledged or delivered to another consumer.
    HandOutUnchecked,
    /// A node keeps requesting messages for a NATS consumer although it is too far behind to apply these requests.
    BehindNodePulls,
    /// A node that is behind keeps its NATS clients, and sends them heartbeats.
    HeartbeatsWhileBehind,
    /// A message that was requested for one pull is delivered to a pull that began later.
    GrantToLaterPull,
    /// No disk space is reserved for consuming the messages of work queues.
    NoRoomToConsume,
    /// On a full disk, the leader stops advancing the replicated clock, so the rate limits, retries and deadlines of
    /// queues stall.
    FullDiskStopsClock,
    /// A job does not end while a full disk has no room for its result.
    ResultWaitsForRoom,
    /// Cleaning does not refill the disk reserve after workers have used it up.
    StarvedQueueIgnored,
    /// A node stays in service although its disk hangs.
    HungDiskUnnoticed,
    /// A leader whose disk hangs goes on sending heartbeats.
    HungLeaderStays,
    /// A checkpoint omits the records that a group acknowledged out of order.
    AcksNotInCheckpoint,
    /// A checkpoint does not say which message ids have expired, so a node may store an old message twice.
    ForgottenNotInCheckpoint,
    /// The leader confirms a strong read with replies to requests that it sent before the read arrived.
    ReadConfirmedEarly,
    /// A leader confirms a follower's strong read although these two nodes do not form a majority.
    ReadWithoutMajority,
    /// A node mistakes a damaged last entry for an interrupted write, and votes as if it never had the entry.
    LostTailForgotten,
    /// A running node does not repair damaged log entries.
    DamageNotRepaired,
    /// The scrubber checks only the log's segments.
    FilesNotScrubbed,
    /// Nodes work together without comparing their committed logs.
    HistoriesNotCompared,
    /// A checkpoint omits the records that were deleted from the middle of a topic, so they return after a restart.
    GapsNotInCheckpoint,
    /// A checkpoint omits the unfinished sweeps, so a purge stops half way after a restart.
    SweepsNotInCheckpoint,
    /// Cleaning does not copy the last live record of each chunk.
    CleaningSkipsRecord,
    /// No disk space is reserved for the copies of cleaning.
    NoRoomToClean,
    /// An erasure begins no new file, so deleted records stay in the old one.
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
    /// A worker asks whether its lost answer took effect. The node reports an acknowledgement, although the receipt
    /// expired unanswered.
    ExpiryTakenForAnswer,
    /// A checkpoint omits the history of a group.
    HistoryNotInCheckpoint,
    /// A checkpoint omits one of a group's tagged settings.
    SettingNotInCheckpoint,
    /// The records of a member that leaves count as done.
    LeaveLosesRecords,
    /// An acknowledgement does not restart the deadlines of its holder's later records.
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
    /// A checkpoint omits the ids of long duplicate windows.
    LongIdsNotInCheckpoint,
    /// The messages of streams do not age while the cluster has no leader.
    DowntimeNotCounted,
    /// `retention: done` deletes a record that one group has ended, although another one needs it.
    DoneIgnoresOtherGroups,
    /// When a topic switches to `retention: done`, the records before a group's start offset count as done.
    SkippedCountsAsDone,
    /// A pending job whose record is deleted is not counted as lost.
    LossNotCounted,
    /// An imported record is stored although the stream has moved on, so a repeated request stores it twice.
    ImportNotFenced,
    /// An imported consumer treats its unacknowledged messages as acknowledged.
    ImportDropsPending,
    /// A repeated record of a restore is applied again.
    RestoreNotFenced,
    /// A restored job lacks its result, its errors and the values of its steps.
    RestoreDropsNotes,
    /// A restored group has only the last piece of its pending jobs.
    RestoreDropsPending,
    /// A restore that is given up leaves its records behind.
    AbortedRestoreStays,
    /// A checkpoint omits the unfinished restores.
    RestoresNotInCheckpoint,
    /// A paused group goes on delivering.
    PauseIgnored,
    /// A deferred job loses an attempt.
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
    /// A failed attempt is missing from the job's record.
    RecordMissesFailure,
    /// The statistics per job name omit the failed attempts.
    FiguresMissFailure,
    /// A job that replaces a running job starts before the running job has ended.
    SuccessorNotHeld,
    /// A job that replaces a running job keeps waiting after the running job has ended.
    SuccessorNeverDue,
    /// A program's first use of a queue overwrites the operator's settings with those in the program's code.
    StartUndoesOperator,
    /// A worker's claim to report a crashed job expires at once, so a second worker can claim the same crash.
    CrashClaimedTwice,
    /// The delivery of a job does not say that it has steps, so they run again.
    StepsNotAnnounced,
    /// A step is stored although its receipt has expired.
    StepNotFenced,
    /// A job with steps goes to a worker that does not know steps.
    StepsToAnyWorker,
    /// A signal that arrives before the job waits for it is confirmed but not stored.
    EarlySignalLost,
    /// A parent wakes while one child is still open.
    ParentWakesEarly,
    /// A join does not count a child whose queue is deleted.
    DeletedChildNotCounted,
    /// The open children of a parent that has ended go on.
    ChildrenOutliveParent,
    /// The values of steps stay when their job is removed.
    StepsOutliveJob,
    /// A client that waits for a job is woken only if the job is done, not if it ends in another way.
    WaitMissesEnd,
    /// The readers of a pattern get the results and errors of jobs.
    NotesMatchPatterns,
    /// An isolated job whose node is lost counts towards `max_running` for ever.
    OrphanKeepsPlace,
    /// Turning on the order by key takes a running job from its worker.
    OrderTakesRunningJob,
    /// When one job times out, its worker also loses its other jobs, although it keeps extending their deadlines.
    TimeoutTakesNeighbours,
    /// Applying an entry omits one step of the bookkeeping that this invariant is about.
    Breaks(Invariant),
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
    pub fn break_promise(mutant: Option<Mutant>) {
        BROKEN.set(mutant);
    }

    pub(super) fn broken() -> Option<Mutant> {
        BROKEN.get()
    }

    /// Makes incremental work on this thread use tiny steps, so that even a short test needs several steps. This
    /// crate's own tests always use tiny steps.
    pub fn use_tiny_steps() {
        TINY_STEPS.set(true);
    }

    pub(crate) fn has_tiny_steps() -> bool {
        cfg!(test) || TINY_STEPS.get()
    }
}

#[cfg(not(any(test, feature = "mutants")))]
mod switch {
    pub(super) const fn broken() -> Option<super::Mutant> {
        None
    }

    pub(crate) const fn has_tiny_steps() -> bool {
        false
    }
}

pub(crate) use switch::has_tiny_steps;
#[cfg(any(test, feature = "mutants"))]
pub use switch::{break_promise, use_tiny_steps};

#[inline]
pub fn is_broken(mutant: Mutant) -> bool {
    switch::broken() == Some(mutant)
}

pub(crate) fn is_any_broken() -> bool {
    switch::broken().is_some()
}

pub(crate) fn breaks(invariant: Invariant) -> bool {
    is_broken(Mutant::Breaks(invariant))
}

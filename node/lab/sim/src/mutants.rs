//! Breaks a guarantee on purpose, to test that the simulator's checks detect this.

use std::time::Duration;

use wiber_protocol::config::{LimitsEntry, Retention};
use wiber_state::{
    Invariant, WindowLimits,
    mutant::{self, Mutant},
};

use crate::{
    feature::{Feature, Pair},
    settings::{Cause, Fault, Nats, Settings, Sweeps, Tasks},
};

/// A guarantee that is broken on purpose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Broken {
    /// The simulated disk skips syncs of log entries and reports success.
    NoFsyncBeforeAck,
    /// The simulated disk skips syncs of votes and reports success.
    VoteNotSynced,
    /// The leader treats an append as stored on a follower as soon as it is sent.
    AckBeforeQuorum,
    /// The nodes store a record twice if a client sends it twice with the same id.
    DedupOff,
    /// The records of a revoked connection take effect.
    RevokedSenderApplied,
    /// A node confirms a revocation without committing it.
    RevocationNotCommitted,
    /// A checkpoint omits the revoked connections.
    RevocationsNotInCheckpoint,
    /// Truncating the log keeps one entry too many.
    TruncateOffByOne,
    /// A snapshot contains the latest state instead of the state at its log index.
    SnapshotAtLastApplied,
    /// The leader measures the age of records by its wall clock.
    AgeByWallClock,
    /// The leader deletes records by the retention in its own file.
    RetentionOfOwnFile,
    /// The error bound of cluster time is reported ten times too small.
    BoundTooSmall,
    /// A consumer gets a record that its group has already acknowledged or delivered to another consumer.
    HandOutUnchecked,
    /// A node that cannot apply its requests for the messages of a NATS consumer goes on making them.
    BehindNodePulls,
    /// A node that is behind keeps its NATS clients, and sends them heartbeats.
    HeartbeatsWhileBehind,
    /// A message goes to a pull that began after the message was requested.
    GrantToLaterPull,
    /// No disk space is reserved for consuming the messages of work queues.
    NoRoomToConsume,
    /// On a full disk, the leader appends no entry for the rates, retries and deadlines of queues. Only `--full-queue` detects this.
    FullDiskStopsClock,
    /// A job does not end while a full disk has no room for its result. Only `--full-queue` detects this.
    ResultWaitsForRoom,
    /// Cleaning does not return the reserve that workers have used up. Only `--full-queue` detects this.
    StarvedQueueIgnored,
    /// A node stays in service although its disk hangs.
    HungDiskUnnoticed,
    /// A leader whose disk hangs goes on sending heartbeats.
    HungLeaderStays,
    /// A checkpoint omits the records that a group acknowledged out of order.
    AcksNotInCheckpoint,
    /// A checkpoint does not say which record ids have expired.
    ForgottenNotInCheckpoint,
    /// A strong read counts answers to requests that left before the read arrived.
    ReadConfirmedEarly,
    /// A leader answers a follower's strong read although the two are no majority.
    ReadWithoutMajority,
    /// A node takes a damaged last entry for an interrupted write, and votes as if it never had the entry.
    LostTailForgotten,
    /// A running node does not repair damaged log entries.
    DamageNotRepaired,
    /// The scrubber checks only the log's segments.
    FilesNotScrubbed,
    /// Nodes work together without comparing their committed logs. Only the scenario with restored folders
    /// (`--restored`) detects this.
    HistoriesNotCompared,
    /// A checkpoint omits the records that were deleted from the middle of a topic.
    GapsNotInCheckpoint,
    /// Cleaning does not copy the last live record of each chunk.
    CleaningSkipsRecord,
    /// No disk space is reserved for the copies of cleaning. Only the scenario with filling disks (`--filling`) detects this.
    NoRoomToClean,
    /// An erasure begins no new file, so deleted records stay in the old one.
    EraseKeepsFile,
    /// The records of an atomic batch are stored or refused one by one.
    BatchNotAtomic,
    /// A group with order by key delivers the records of locked keys.
    KeyNotLocked,
    /// A key that becomes free goes on with its newest record instead of its oldest.
    KeyOvertaken,
    /// A checkpoint omits the locks of keys.
    LocksNotInCheckpoint,
    /// An expired receipt is accepted.
    FinishNotFenced,
    /// After a lost attempt, a receipt that has expired without an answer counts as acknowledged.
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
    /// A declaration ends the pause of its schedule.
    DeclarationResumes,
    /// A checkpoint omits the changes of schedules.
    SchedulesNotInCheckpoint,
    /// A checkpoint omits the ids of long duplicate windows.
    LongIdsNotInCheckpoint,
    /// The messages of streams do not age while the cluster has no leader.
    DowntimeNotCounted,
    /// `retention: done` deletes a record that one group has ended, although another one needs it.
    DoneIgnoresOtherGroups,
    /// A topic that gets `retention: done` takes the records before a group's start for done.
    SkippedCountsAsDone,
    /// A pending job whose record is deleted is not counted as lost.
    LossNotCounted,
    /// A paused group goes on delivering.
    PauseIgnored,
    /// A deferred job loses an attempt.
    DeferCostsAttempt,
    /// Running a job now takes it from its worker.
    RunTakesRunningJob,
    /// A restart forgets which harms are dismissed.
    DismissalNotInCheckpoint,
    /// A job that is cancelled before its first delivery is delivered.
    CancelledJobDelivered,
    /// A purge leaves the redriven jobs that it selects.
    PurgeSparesRedriven,
    /// A member that leaves while its worker runs on loses its jobs.
    DetachTakesJobs,
    /// Turning on the order by key takes a running job from its worker.
    OrderTakesRunningJob,
    /// The timeout of one job takes all others from a worker that extends them.
    TimeoutTakesNeighbours,
    /// A group runs more jobs than its `max_running`.
    GroupRunsTooMany,
    /// A lane runs more jobs than its `max_running`.
    LaneRunsTooMany,
    /// A rate counts in fixed windows.
    RateInFixedWindows,
    /// A checkpoint omits the deliveries that count for a group's rate.
    RateNotInCheckpoint,
    /// A group does not dispatch when a rate allows the next job.
    RateWakesNobody,
    /// A lane that gets a job waits for three rounds.
    NewLaneWaitsRounds,
    /// After a change of its lanes, a group forgets which jobs the earlier ones have delivered.
    NewLanesRepeatJobs,
    /// A queue starts the oldest job of a lane, whatever its priority.
    PriorityIgnored,
    /// The record of a job does not learn that an attempt has failed.
    RecordMissesFailure,
    /// The figures by name leave out the failed attempts.
    FiguresMissFailure,
    /// The replacement of a running job does not wait for its end.
    SuccessorNotHeld,
    /// The replacement of a running job still waits after its end.
    SuccessorNeverDue,
    /// A cancellation forgets that it asks to kill the handler's process.
    KillForgotten,
    /// The first use of a queue applies all settings of the code.
    StartUndoesOperator,
    /// A job that has died in a crash is offered to the next worker at once.
    CrashClaimedTwice,
    /// The delivery of a job does not say that it has steps, so they run again.
    StepsNotAnnounced,
    /// A step is stored although its receipt has expired.
    StepNotFenced,
    /// A job with steps goes to a worker that does not know steps.
    StepsToAnyWorker,
    /// A signal that comes before its wait is confirmed and forgotten.
    EarlySignalLost,
    /// A parent wakes while one child is still open.
    ParentWakesEarly,
    /// A join does not count a child whose queue is deleted.
    DeletedChildNotCounted,
    /// The open children of a parent that has ended go on.
    ChildrenOutliveParent,
    /// The values of steps stay when their job is removed.
    StepsOutliveJob,
    /// A cancelled job frees its unique name and its key at its deadline, although its worker still extends it.
    CancelledJobNotExtended,
    /// A job that its worker extends after a timeout does not count as running again.
    LateExtensionIgnored,
    /// The receipt of a retried job expires when a full disk ends its worker's membership.
    ExcusedRetryExpires,
    /// The order by key can be turned on while parents wait for children that have keys.
    OrderTrapsChildren,
    /// A sleeping job keeps its key locked after the order by key was turned off.
    SleeperKeepsKey,
    /// The retry of a parent ignores which join has caused its failure.
    FailedJoinStaysClosed,
    /// A retried parent does not run the children again whose results are missing.
    MissingResultNotRenewed,
    /// A job that a step enqueues under its own job's unique name is dropped as a duplicate.
    StepSuccessorDropped,
    /// A child that has asked for no result keeps none for its parent.
    ChildKeepsNoResult,
    /// A dead job that parks its key cannot be retried while the next job of its unique name waits for that key.
    ParkedJobLosesName,
    /// A job with a unique name goes to sleep although its handler has asked to end first.
    SleepBeforeCleanup,
    /// The retry of a parent covers only the join that its last error names.
    RetryCoversOneJoin,
    /// A child may delete its own parent through `keep_per_key`.
    ChildDisplacesParent,
    /// A join ends only when its parent runs again.
    JoinEndsLate,
    /// A full disk drops the result of a child as soon as any other.
    AwaitedResultGoesFirst,
    /// A dead job frees its key in spite of `on_exhausted: hold`.
    DeadJobFreesKey,
    /// A repeated record of a restore is applied again.
    RestoreNotFenced,
    /// A restored job lacks its result and its errors.
    RestoreDropsNotes,
    /// A restored group has only the last piece of its pending jobs.
    RestoreDropsPending,
    /// A restore that is given up leaves its records behind.
    AbortedRestoreStays,
    /// A checkpoint omits the unfinished restores.
    RestoresNotInCheckpoint,
    /// Only a job that is done ends its waits.
    WaitMissesEnd,
    /// The readers of a pattern get the results and errors of jobs.
    NotesMatchPatterns,
    /// The size of the jobs' cards is summed up wrongly.
    CardsMiscounted,
    /// A key stays locked after its record is done.
    KeyStaysLocked,
    /// A record that its holder gives back enters no schedule.
    RecordNotScheduled,
}

impl Broken {
    fn needs_format_2(self) -> bool {
        matches!(
            self,
            Self::GapsNotInCheckpoint
                | Self::CleaningSkipsRecord
                | Self::EraseKeepsFile
                | Self::BatchNotAtomic
        )
    }

    /// Returns the faults that expose the mutant, and the longest pause between them. `None` if it has a scenario of its own.
    #[expect(clippy::too_many_lines, reason = "it is a table")]
    fn faults(self) -> Option<(&'static [Fault], u64)> {
        Some(match self {
            Self::NoFsyncBeforeAck | Self::VoteNotSynced => {
                (&[Fault::PowerLoss, Fault::PowerLossOfAll], 1_500)
            }
            Self::AckBeforeQuorum | Self::TruncateOffByOne => {
                (&[Fault::Split, Fault::OneWay, Fault::Pause], 1_500)
            }
            Self::SnapshotAtLastApplied => (&[Fault::Wipe], 1_500),
            Self::ReadWithoutMajority | Self::ReadConfirmedEarly => (&[Fault::HeldAnswers], 3_000),
            Self::LostTailForgotten => (&[Fault::DamagedLastEntry], 3_000),
            Self::DamageNotRepaired => (&[Fault::Rot], 1_500),
            Self::FilesNotScrubbed => (&[Fault::FileRot], 1_500),
            Self::AgeByWallClock => (&[Fault::ClockJump], 200),
            Self::ExpiryTakenForAnswer => (&[Fault::Pause, Fault::Split], 1_500),
            Self::RevokedSenderApplied | Self::RevocationNotCommitted => (&[Fault::Pause], 600),
            Self::RevocationsNotInCheckpoint => (&[Fault::Pause, Fault::Crash], 600),
            Self::HandOutUnchecked => (&[Fault::SlowDisk], 600),
            Self::BehindNodePulls
            | Self::HeartbeatsWhileBehind
            | Self::GrantToLaterPull
            | Self::HungDiskUnnoticed
            | Self::HungLeaderStays
            | Self::RecordMissesFailure
            | Self::FiguresMissFailure
            | Self::SuccessorNotHeld
            | Self::SuccessorNeverDue
            | Self::KillForgotten
            | Self::StartUndoesOperator
            | Self::CrashClaimedTwice
            | Self::WaitMissesEnd
            | Self::NotesMatchPatterns
            | Self::CardsMiscounted
            | Self::StepsNotAnnounced
            | Self::StepNotFenced
            | Self::StepsToAnyWorker
            | Self::EarlySignalLost
            | Self::ParentWakesEarly
            | Self::DeletedChildNotCounted
            | Self::ChildrenOutliveParent
            | Self::StepsOutliveJob
            | Self::NoRoomToConsume => (&[Fault::Reset], 1_500),
            Self::AcksNotInCheckpoint
            | Self::ForgottenNotInCheckpoint
            | Self::KeyNotLocked
            | Self::KeyOvertaken
            | Self::KeyStaysLocked
            | Self::DoneIgnoresOtherGroups
            | Self::SkippedCountsAsDone
            | Self::LossNotCounted
            | Self::PauseIgnored
            | Self::DeferCostsAttempt
            | Self::RunTakesRunningJob
            | Self::DismissalNotInCheckpoint
            | Self::PurgeSparesRedriven
            | Self::DetachTakesJobs
            | Self::OrderTakesRunningJob
            | Self::TimeoutTakesNeighbours
            | Self::GroupRunsTooMany
            | Self::LaneRunsTooMany
            | Self::RateInFixedWindows
            | Self::RateNotInCheckpoint
            | Self::RateWakesNobody
            | Self::NewLaneWaitsRounds
            | Self::NewLanesRepeatJobs
            | Self::PriorityIgnored
            | Self::CancelledJobDelivered
            | Self::RecordNotScheduled
            | Self::LocksNotInCheckpoint
            | Self::FinishNotFenced
            | Self::HistoryNotInCheckpoint
            | Self::SettingNotInCheckpoint
            | Self::LeaveLosesRecords
            | Self::BufferCostsAttempts
            | Self::RunRepeated
            | Self::RunEarly
            | Self::DeclarationResumes
            | Self::SchedulesNotInCheckpoint
            | Self::RetentionOfOwnFile
            | Self::GapsNotInCheckpoint => (&[Fault::Crash], 1_500),
            Self::DedupOff
            | Self::BoundTooSmall
            | Self::CleaningSkipsRecord
            | Self::EraseKeepsFile
            | Self::BatchNotAtomic => (&[Fault::Noise], 1_500),
            Self::InterestIgnoresPending
            | Self::LeaderTasksNotInCheckpoint
            | Self::LeaderTaskRepeated
            | Self::LongIdsNotInCheckpoint
            | Self::DowntimeNotCounted => (&[Fault::Crash, Fault::PowerLossOfAll], 1_500),
            Self::HistoriesNotCompared
            | Self::NoRoomToClean
            | Self::FullDiskStopsClock
            | Self::ResultWaitsForRoom
            | Self::RestoreNotFenced
            | Self::RestoreDropsNotes
            | Self::RestoreDropsPending
            | Self::AbortedRestoreStays
            | Self::RestoresNotInCheckpoint
            | Self::CancelledJobNotExtended
            | Self::LateExtensionIgnored
            | Self::ExcusedRetryExpires
            | Self::OrderTrapsChildren
            | Self::SleeperKeepsKey
            | Self::FailedJoinStaysClosed
            | Self::MissingResultNotRenewed
            | Self::StepSuccessorDropped
            | Self::ChildKeepsNoResult
            | Self::ParkedJobLosesName
            | Self::SleepBeforeCleanup
            | Self::RetryCoversOneJoin
            | Self::ChildDisplacesParent
            | Self::JoinEndsLate
            | Self::AwaitedResultGoesFirst
            | Self::DeadJobFreesKey
            | Self::StarvedQueueIgnored => return None,
        })
    }

    /// Returns the pairs that expose the mutant with `--pairs`.
    fn pairs(self) -> Option<&'static [Pair]> {
        use Feature::{
            Cancel, FullDisk, HeldKeys, Join, Limits, Order, Priority, Replace, Signal, Step, Timeout, Unique,
        };
        Some(match self {
            Self::CancelledJobNotExtended => &[[Unique, Cancel]],
            Self::LateExtensionIgnored => &[[Timeout, Limits]],
            Self::ExcusedRetryExpires => &[[HeldKeys, FullDisk], [HeldKeys, FullDisk], [Join, FullDisk]],
            Self::OrderTrapsChildren => &[[Join, Order]],
            Self::SleeperKeepsKey => &[[Order, Join]],
            Self::FailedJoinStaysClosed | Self::MissingResultNotRenewed | Self::RetryCoversOneJoin => {
                &[[Join, Cancel]]
            }
            Self::StepSuccessorDropped => &[[Step, Unique]],
            Self::ChildKeepsNoResult => &[[Join, Limits]],
            Self::ParkedJobLosesName => &[[HeldKeys, Replace]],
            Self::SleepBeforeCleanup => &[[Unique, Signal]],
            Self::ChildDisplacesParent | Self::JoinEndsLate => &[[Join, Signal]],
            Self::AwaitedResultGoesFirst => &[[Join, FullDisk]],
            Self::DeadJobFreesKey => &[[HeldKeys, Limits]],
            Self::SuccessorNotHeld => &[[Signal, Replace]],
            Self::KeyNotLocked => &[[Order, Signal]],
            Self::PriorityIgnored => &[[Limits, Priority]],
            Self::RateInFixedWindows => &[[Limits, Join]],
            _ => return None,
        })
    }

    /// Chooses settings under which the broken guarantee matters, so that one of the first seeds detects it.
    pub(crate) fn expose(self, settings: &mut Settings) {
        if let Some(pairs) = self.pairs().filter(|_| !settings.pairs.is_empty()) {
            settings.use_steps(Sweeps::Usual);
            settings.pairs = pairs.iter().copied().cycle().take(6).collect();
            (settings.faults, settings.nodes) = (vec![Fault::Reset], 3);
            return;
        }
        let Some((faults, fault_pause_ms)) = self.faults() else {
            return;
        };
        let needs_format_2 = self.needs_format_2();
        *settings = Settings {
            nats: None,
            workers_after: None,
            queues_after: None,
            has_lanes: false,
            has_priorities: false,
            tasks: None,
            steps: None,
            pairs: Vec::new(),
            max_ended_jobs: LimitsEntry::default().max_ended_jobs,
            nodes: 3,
            has_latecomer: false,
            clocks_are_ahead: false,
            retention: Retention::default(),
            stale_node: (self == Self::RetentionOfOwnFile).then_some(0),
            window: WindowLimits::DEFAULT,
            faults: faults.to_vec(),
            fault_pause_ms,
            format_2_after: needs_format_2.then_some(Duration::ZERO),
            first_log_format: if needs_format_2 { 3 } else { 1 },
            switches_after: None,
            interrupts_cleaning: false,
        };
        self.choose_workload(settings);
    }

    fn choose_workload(self, settings: &mut Settings) {
        match self {
            Self::RecordMissesFailure
            | Self::FiguresMissFailure
            | Self::SuccessorNotHeld
            | Self::SuccessorNeverDue
            | Self::KillForgotten
            | Self::StartUndoesOperator
            | Self::CrashClaimedTwice
            | Self::WaitMissesEnd
            | Self::NotesMatchPatterns
            | Self::CardsMiscounted => settings.use_tasks(Tasks::Plain),
            Self::StepsNotAnnounced
            | Self::StepNotFenced
            | Self::StepsToAnyWorker
            | Self::EarlySignalLost
            | Self::ParentWakesEarly
            | Self::DeletedChildNotCounted
            | Self::ChildrenOutliveParent
            | Self::StepsOutliveJob => {
                settings.use_steps(Sweeps::Usual);
                settings.max_ended_jobs = 20;
            }
            Self::SnapshotAtLastApplied => settings.retention.max_bytes = Some(60_000),
            Self::AgeByWallClock => settings.retention.max_age_ms = Some(6_000),
            Self::BehindNodePulls | Self::GrantToLaterPull => {
                settings.use_nats(Nats::StuckFollower(Cause::CutOff));
            }
            Self::HeartbeatsWhileBehind => settings.use_nats(Nats::StuckFollower(Cause::FullDisk)),
            Self::NoRoomToConsume => settings.use_nats(Nats::FullWorkQueue),
            Self::ReadWithoutMajority => settings.nodes = 5,
            Self::SettingNotInCheckpoint
            | Self::RevokedSenderApplied
            | Self::RevocationNotCommitted
            | Self::RevocationsNotInCheckpoint
            | Self::RunRepeated
            | Self::RunEarly
            | Self::DeclarationResumes
            | Self::SchedulesNotInCheckpoint => {
                settings.use_workers(Duration::ZERO);
                settings.first_log_format = wiber_protocol::upkeep::NEWEST_LOG_FORMAT;
            }
            Self::PriorityIgnored
            | Self::GroupRunsTooMany
            | Self::LaneRunsTooMany
            | Self::RateInFixedWindows
            | Self::RateNotInCheckpoint
            | Self::RateWakesNobody
            | Self::NewLaneWaitsRounds
            | Self::NewLanesRepeatJobs => {
                settings.has_priorities = self == Self::PriorityIgnored;
                settings.use_queues(Duration::ZERO);
                (settings.first_log_format, settings.has_lanes) =
                    (wiber_protocol::upkeep::NEWEST_LOG_FORMAT, true);
            }
            Self::DoneIgnoresOtherGroups
            | Self::SkippedCountsAsDone
            | Self::LossNotCounted
            | Self::PauseIgnored
            | Self::DeferCostsAttempt
            | Self::RunTakesRunningJob
            | Self::DismissalNotInCheckpoint
            | Self::PurgeSparesRedriven
            | Self::DetachTakesJobs
            | Self::OrderTakesRunningJob
            | Self::TimeoutTakesNeighbours
            | Self::CancelledJobDelivered => {
                settings.use_queues(Duration::ZERO);
                settings.first_log_format = wiber_protocol::upkeep::NEWEST_LOG_FORMAT;
            }
            Self::ForgottenNotInCheckpoint => settings.window.ids = 20,
            Self::KeyNotLocked
            | Self::KeyOvertaken
            | Self::KeyStaysLocked
            | Self::RecordNotScheduled
            | Self::LocksNotInCheckpoint
            | Self::FinishNotFenced
            | Self::ExpiryTakenForAnswer
            | Self::HistoryNotInCheckpoint
            | Self::LeaveLosesRecords
            | Self::BufferCostsAttempts => settings.use_workers(Duration::ZERO),
            Self::InterestIgnoresPending
            | Self::LeaderTasksNotInCheckpoint
            | Self::LeaderTaskRepeated
            | Self::LongIdsNotInCheckpoint
            | Self::DowntimeNotCounted => settings.use_nats(Nats::Shop),
            _ => {}
        }
    }
}

/// Breaks one guarantee in all nodes of this thread, or none if `broken` is `None`. Skipped syncs are not handled here:
/// the simulated disk skips them itself.
pub fn switch(broken: Option<Broken>) {
    macro_rules! with_same_names {
        ($($name:ident)*) => {
            match broken {
                Some(Broken::CardsMiscounted) => Some(Mutant::Breaks(Invariant::Cards)),
                Some(Broken::KeyStaysLocked) => Some(Mutant::Breaks(Invariant::Locks)),
                Some(Broken::RecordNotScheduled) => Some(Mutant::Breaks(Invariant::Schedules)),
                Some(Broken::NoFsyncBeforeAck | Broken::VoteNotSynced) | None => None,
                $(Some(Broken::$name) => Some(Mutant::$name),)*
            }
        };
    }
    mutant::break_promise(with_same_names! {
        AckBeforeQuorum ReadWithoutMajority ReadConfirmedEarly LostTailForgotten DamageNotRepaired
        FilesNotScrubbed DedupOff RevokedSenderApplied RevocationNotCommitted RevocationsNotInCheckpoint
        TruncateOffByOne SnapshotAtLastApplied AgeByWallClock RetentionOfOwnFile BoundTooSmall
        HandOutUnchecked BehindNodePulls HeartbeatsWhileBehind GrantToLaterPull HungDiskUnnoticed
        HungLeaderStays NoRoomToConsume FullDiskStopsClock ResultWaitsForRoom StarvedQueueIgnored
        AcksNotInCheckpoint ForgottenNotInCheckpoint HistoriesNotCompared GapsNotInCheckpoint
        CleaningSkipsRecord NoRoomToClean EraseKeepsFile BatchNotAtomic KeyNotLocked KeyOvertaken
        LocksNotInCheckpoint SettingNotInCheckpoint HistoryNotInCheckpoint FinishNotFenced
        ExpiryTakenForAnswer LeaveLosesRecords BufferCostsAttempts InterestIgnoresPending
        LeaderTasksNotInCheckpoint LeaderTaskRepeated RunRepeated DeclarationResumes RunEarly
        SchedulesNotInCheckpoint LongIdsNotInCheckpoint DowntimeNotCounted DoneIgnoresOtherGroups
        SkippedCountsAsDone LossNotCounted PauseIgnored DeferCostsAttempt DismissalNotInCheckpoint
        RunTakesRunningJob CancelledJobDelivered PurgeSparesRedriven DetachTakesJobs OrderTakesRunningJob
        TimeoutTakesNeighbours GroupRunsTooMany LaneRunsTooMany RateInFixedWindows RateNotInCheckpoint
        RateWakesNobody NewLaneWaitsRounds NewLanesRepeatJobs PriorityIgnored RecordMissesFailure
        FiguresMissFailure SuccessorNotHeld SuccessorNeverDue KillForgotten StartUndoesOperator CrashClaimedTwice
        StepsNotAnnounced StepNotFenced StepsToAnyWorker EarlySignalLost ParentWakesEarly
        DeletedChildNotCounted ChildrenOutliveParent StepsOutliveJob CancelledJobNotExtended
        LateExtensionIgnored ExcusedRetryExpires OrderTrapsChildren SleeperKeepsKey FailedJoinStaysClosed
        MissingResultNotRenewed StepSuccessorDropped ChildKeepsNoResult ParkedJobLosesName DeadJobFreesKey
        SleepBeforeCleanup RetryCoversOneJoin ChildDisplacesParent JoinEndsLate AwaitedResultGoesFirst
        RestoreNotFenced RestoreDropsNotes RestoreDropsPending AbortedRestoreStays RestoresNotInCheckpoint
        WaitMissesEnd NotesMatchPatterns
    });
}

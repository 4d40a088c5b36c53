//! Defines the command-line names of the mutants (deliberate bugs) in [`wiber_state::mutant`], and chooses the settings
//! that expose each mutant.

use std::time::Duration;

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser};
use wiber_protocol::config::{LimitsEntry, Retention};
use wiber_state::{
    Invariant, WindowLimits,
    mutant::{self, Mutant},
};

use crate::{
    feature::{Feature, Pair},
    settings::{Fault, Nats, Settings, StuckCause, Sweeps, Tasks},
};

/// The invariants whose violation the simulated clients can expose. The tests of `wiber-state` cover all invariants.
const INVARIANTS: [(&str, Invariant); 4] = [
    ("cards-miscounted", Invariant::Cards),
    ("key-stays-locked", Invariant::Locks),
    ("record-not-scheduled", Invariant::Schedules),
    ("participants-miscounted", Invariant::Rooms),
];

/// Returns the parser of `--broken`.
pub fn parser() -> impl TypedValueParser<Value = Mutant> {
    let described = mutant::DESCRIBED
        .iter()
        .map(|(mutant, text)| (*mutant, PossibleValue::new(name(*mutant)).help(text.trim())));
    let invariants = INVARIANTS.map(|(name, invariant)| {
        let help = format!("Breaks an invariant: {invariant}.");
        (Mutant::Breaks(invariant), PossibleValue::new(name).help(help))
    });
    let all: Vec<_> = described.chain(invariants).collect();
    PossibleValuesParser::new(all.iter().map(|(_, value)| value.clone())).try_map(move |name| {
        let found = all.iter().find(|(_, value)| value.get_name() == name);
        found.map(|(mutant, _)| *mutant).ok_or("no mutant has this name")
    })
}

/// Returns the name on the command line, such as `dedup-off`.
fn name(mutant: Mutant) -> String {
    let mut name = String::new();
    for letter in format!("{mutant:?}").chars() {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('-');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

fn needs_topic_clients(mutant: Mutant) -> bool {
    matches!(
        mutant,
        Mutant::GapsNotInCheckpoint
            | Mutant::CleaningSkipsRecord
            | Mutant::EraseKeepsFile
            | Mutant::BatchNotAtomic
    )
}

/// Returns the faults that reveal a deliberately injected bug (mutant), and the longest pause between faults. Returns
/// `None` if the bug has its own scenario or test instead.
fn exposing_faults(mutant: Mutant) -> Option<(&'static [Fault], u64)> {
    Some(match mutant {
        Mutant::NoFsyncBeforeAck | Mutant::VoteNotSynced => {
            (&[Fault::PowerLoss, Fault::PowerLossOfAll], 1_500)
        }
        Mutant::AckBeforeQuorum | Mutant::TruncateOffByOne => {
            (&[Fault::Split, Fault::OneWay, Fault::Pause], 1_500)
        }
        Mutant::SnapshotAtLastApplied => (&[Fault::Wipe], 1_500),
        Mutant::ReadWithoutMajority | Mutant::ReadConfirmedEarly | Mutant::LeaderReadsAlone => {
            (&[Fault::HeldAnswers], 3_000)
        }
        Mutant::LostTailForgotten => (&[Fault::DamagedLastEntry], 3_000),
        Mutant::DamageNotRepaired => (&[Fault::Rot], 1_500),
        Mutant::FilesNotScrubbed => (&[Fault::FileRot], 1_500),
        Mutant::AgeByWallClock => (&[Fault::ClockJump], 200),
        Mutant::ExpiryTakenForAnswer => (&[Fault::Pause, Fault::Split], 1_500),
        Mutant::RevokedSenderApplied | Mutant::RevocationNotCommitted => (&[Fault::Pause], 600),
        Mutant::RevocationsNotInCheckpoint => (&[Fault::Pause, Fault::Crash], 600),
        Mutant::BehindNodePulls
        | Mutant::HeartbeatsWhileBehind
        | Mutant::GrantToLaterPull
        | Mutant::HungDiskUnnoticed
        | Mutant::HungLeaderStays
        | Mutant::RecordMissesFailure
        | Mutant::FiguresMissFailure
        | Mutant::PurgeSparesRunning
        | Mutant::SuccessorNotHeld
        | Mutant::SuccessorNeverDue
        | Mutant::KillForgotten
        | Mutant::StartUndoesOperator
        | Mutant::CrashClaimedTwice
        | Mutant::WaitMissesEnd
        | Mutant::NotesMatchPatterns
        | Mutant::Breaks(Invariant::Cards)
        | Mutant::StepsNotAnnounced
        | Mutant::StepNotFenced
        | Mutant::StepsToAnyWorker
        | Mutant::EarlySignalLost
        | Mutant::ParentWakesEarly
        | Mutant::DeletedChildNotCounted
        | Mutant::ChildrenOutliveParent
        | Mutant::StepsOutliveJob
        | Mutant::NoRoomToConsume => (&[Fault::Reset], 1_500),
        Mutant::ForgottenNotInCheckpoint
        | Mutant::KeyNotLocked
        | Mutant::KeyOvertaken
        | Mutant::Breaks(Invariant::Locks | Invariant::Schedules)
        | Mutant::DoneIgnoresOtherGroups
        | Mutant::SkippedCountsAsDone
        | Mutant::LossNotCounted
        | Mutant::PauseIgnored
        | Mutant::DeferCostsAttempt
        | Mutant::RunTakesRunningJob
        | Mutant::DismissalNotInCheckpoint
        | Mutant::PurgeSparesRedriven
        | Mutant::DetachTakesJobs
        | Mutant::OrderTakesRunningJob
        | Mutant::TimeoutTakesNeighbours
        | Mutant::GroupRunsTooMany
        | Mutant::LaneRunsTooMany
        | Mutant::RateInFixedWindows
        | Mutant::RateNotInCheckpoint
        | Mutant::RateWakesNobody
        | Mutant::NewLaneWaitsRounds
        | Mutant::NewLanesRepeatJobs
        | Mutant::PriorityIgnored
        | Mutant::CancelledJobDelivered
        | Mutant::LocksNotInCheckpoint
        | Mutant::FinishNotFenced
        | Mutant::HistoryNotInCheckpoint
        | Mutant::SettingNotInCheckpoint
        | Mutant::LeaveLosesRecords
        | Mutant::BufferCostsAttempts
        | Mutant::RunRepeated
        | Mutant::RunEarly
        | Mutant::DeclarationResumes
        | Mutant::SchedulesNotInCheckpoint
        | Mutant::RetentionOfOwnFile
        | Mutant::GapsNotInCheckpoint => (&[Fault::Crash], 1_500),
        Mutant::DedupOff
        | Mutant::BoundTooSmall
        | Mutant::CleaningSkipsRecord
        | Mutant::EraseKeepsFile
        | Mutant::BatchNotAtomic => (&[Fault::Noise], 1_500),
        Mutant::InterestIgnoresPending
        | Mutant::LeaderTasksNotInCheckpoint
        | Mutant::LeaderTaskRepeated
        | Mutant::LongIdsNotInCheckpoint
        | Mutant::DowntimeNotCounted => (&[Fault::Crash, Fault::PowerLossOfAll], 1_500),
        _ => return None,
    })
}

/// Returns the pairs of features that reveal this deliberate bug (mutant) in a simulation with `--pairs`.
fn exposing_pairs(mutant: Mutant) -> Option<&'static [Pair]> {
    use Feature::{
        Cancel, FullDisk, HeldKeys, Join, Limits, Order, Priority, Replace, Signal, Step, Timeout, Unique,
    };
    Some(match mutant {
        Mutant::CancelledJobNotExtended => &[[Unique, Cancel]],
        Mutant::LateExtensionIgnored => &[[Timeout, Limits]],
        Mutant::ExcusedRetryExpires => &[[HeldKeys, FullDisk], [HeldKeys, FullDisk], [Join, FullDisk]],
        Mutant::OrderTrapsChildren => &[[Join, Order]],
        Mutant::SleeperKeepsKey => &[[Order, Join]],
        Mutant::FailedJoinStaysClosed | Mutant::MissingResultNotRenewed | Mutant::RetryCoversOneJoin => {
            &[[Join, Cancel]]
        }
        Mutant::StepSuccessorDropped => &[[Step, Unique]],
        Mutant::ChildKeepsNoResult => &[[Join, Limits]],
        Mutant::ParkedJobLosesName => &[[HeldKeys, Replace]],
        Mutant::SleepBeforeCleanup => &[[Unique, Signal]],
        Mutant::ChildDisplacesParent | Mutant::JoinEndsLate => &[[Join, Signal]],
        Mutant::AwaitedResultGoesFirst => &[[Join, FullDisk]],
        Mutant::DeadJobFreesKey => &[[HeldKeys, Limits]],
        Mutant::SuccessorNotHeld => &[[Signal, Replace]],
        Mutant::KeyNotLocked => &[[Order, Signal]],
        Mutant::PriorityIgnored => &[[Limits, Priority]],
        Mutant::RateInFixedWindows => &[[Limits, Join]],
        _ => return None,
    })
}

/// Returns the faults that reveal a mutant while people talk.
fn exposing_chat_faults(mutant: Mutant) -> Option<&'static [Fault]> {
    Some(match mutant {
        Mutant::MarkerMovesBack
        | Mutant::SendIgnoresSeen
        | Mutant::QuietCountsAsUnread
        | Mutant::RepeatNotSearched => &[Fault::Reset],
        Mutant::ParticipantsNotSaved => &[Fault::Crash],
        Mutant::OutdatedSearchTrusted => &[Fault::Pause, Fault::SlowDisk],
        Mutant::ReadJoinsRunningRound => &[Fault::Noise],
        _ => return None,
    })
}

/// Returns the faults that reveal a mutant of rooms.
fn exposing_room_faults(mutant: Mutant) -> Option<&'static [Fault]> {
    Some(match mutant {
        Mutant::RightCheckedOnlyByNode
        | Mutant::HistoryIgnoresJoining
        | Mutant::DeliveryOvertakesRemoval
        | Mutant::DeletionOnlyAnnounced
        | Mutant::RepeatRevivesDeleted
        | Mutant::DeletedRoomOpens
        | Mutant::ErasureSparesEarlier
        | Mutant::RecoveryIgnoresErasure
        | Mutant::SubscriberIgnoresErasure
        | Mutant::OrphansShown
        | Mutant::TrimLeavesOrphans
        | Mutant::AmendmentOutlivesTarget
        | Mutant::OutdatedReactionStored
        | Mutant::AmendmentsNotSaved
        | Mutant::MergeKeepsOldReaction
        | Mutant::HiddenAmendmentShown
        | Mutant::RepeatRevivesErased
        | Mutant::AnnouncedTwice
        | Mutant::ChatImportNotFenced
        | Mutant::SurveyMissesSenders
        | Mutant::JoinIgnoresPendingChange
        | Mutant::EmptiedUntold
        | Mutant::ErasureUntold
        | Mutant::Breaks(Invariant::Rooms) => &[Fault::Reset],
        Mutant::LeavingNotSaved
        | Mutant::DeletionNotSaved
        | Mutant::ClosedNameNotSaved
        | Mutant::SettingsNotSaved
        | Mutant::AnnouncementSkipsMessages => &[Fault::Crash],
        _ => return None,
    })
}

/// Chooses settings that exercise the guarantee that `mutant` breaks, so that one of the first seeds detects the bug.
pub(crate) fn choose_exposing_settings(mutant: Mutant, settings: &mut Settings) {
    if let Some(pairs) = exposing_pairs(mutant).filter(|_| !settings.pairs.is_empty()) {
        settings.use_steps(Sweeps::Usual);
        settings.pairs = pairs.iter().copied().cycle().take(6).collect();
        (settings.faults, settings.nodes) = (vec![Fault::Reset], 3);
        return;
    }
    let of_rooms = exposing_room_faults(mutant);
    let of_chat = exposing_chat_faults(mutant)
        .or(of_rooms)
        .map(|faults| (faults, 1_500));
    let Some((faults, fault_pause_ms)) = exposing_faults(mutant).or(of_chat) else {
        return;
    };
    *settings = Settings {
        nats: None,
        workers_after: None,
        queues_after: None,
        has_lanes: false,
        has_priorities: false,
        tasks: None,
        steps: None,
        chat: None,
        has_gateway: false,
        has_rooms: of_rooms.is_some(),
        pairs: Vec::new(),
        max_ended_jobs: LimitsEntry::default().max_ended_jobs,
        nodes: 3,
        has_latecomer: false,
        clocks_are_ahead: false,
        retention: Retention::default(),
        stale_node: (mutant == Mutant::RetentionOfOwnFile).then_some(0),
        window: WindowLimits::DEFAULT,
        faults: faults.to_vec(),
        fault_pause_ms,
        has_topic_clients: needs_topic_clients(mutant),
        interrupts_cleaning: false,
    };
    if of_chat.is_some() {
        settings.use_chat(Sweeps::Usual);
        settings.window.ids = 20;
    }
    choose_workload(mutant, settings);
}

fn choose_workload(mutant: Mutant, settings: &mut Settings) {
    match mutant {
        Mutant::RecordMissesFailure
        | Mutant::FiguresMissFailure
        | Mutant::PurgeSparesRunning
        | Mutant::SuccessorNotHeld
        | Mutant::SuccessorNeverDue
        | Mutant::KillForgotten
        | Mutant::StartUndoesOperator
        | Mutant::CrashClaimedTwice
        | Mutant::WaitMissesEnd
        | Mutant::NotesMatchPatterns
        | Mutant::Breaks(Invariant::Cards) => settings.use_tasks(Tasks::Plain),
        Mutant::StepsNotAnnounced
        | Mutant::StepNotFenced
        | Mutant::StepsToAnyWorker
        | Mutant::EarlySignalLost
        | Mutant::ParentWakesEarly
        | Mutant::DeletedChildNotCounted
        | Mutant::ChildrenOutliveParent
        | Mutant::StepsOutliveJob => {
            settings.use_steps(Sweeps::Usual);
            settings.max_ended_jobs = 20;
        }
        Mutant::SnapshotAtLastApplied => settings.retention.max_bytes = Some(60_000),
        Mutant::AgeByWallClock => settings.retention.max_age_ms = Some(6_000),
        Mutant::BehindNodePulls | Mutant::GrantToLaterPull => {
            settings.use_nats(Nats::StuckFollower(StuckCause::CutOff));
        }
        Mutant::HeartbeatsWhileBehind => settings.use_nats(Nats::StuckFollower(StuckCause::FullDisk)),
        Mutant::NoRoomToConsume => settings.use_nats(Nats::FullWorkQueue),
        Mutant::ReadWithoutMajority => settings.nodes = 5,
        Mutant::PriorityIgnored
        | Mutant::GroupRunsTooMany
        | Mutant::LaneRunsTooMany
        | Mutant::RateInFixedWindows
        | Mutant::RateNotInCheckpoint
        | Mutant::RateWakesNobody
        | Mutant::NewLaneWaitsRounds
        | Mutant::NewLanesRepeatJobs => {
            settings.has_priorities = mutant == Mutant::PriorityIgnored;
            settings.use_queues(Duration::ZERO);
            settings.has_lanes = true;
        }
        Mutant::DoneIgnoresOtherGroups
        | Mutant::SkippedCountsAsDone
        | Mutant::LossNotCounted
        | Mutant::PauseIgnored
        | Mutant::DeferCostsAttempt
        | Mutant::RunTakesRunningJob
        | Mutant::DismissalNotInCheckpoint
        | Mutant::PurgeSparesRedriven
        | Mutant::DetachTakesJobs
        | Mutant::OrderTakesRunningJob
        | Mutant::TimeoutTakesNeighbours
        | Mutant::CancelledJobDelivered => settings.use_queues(Duration::ZERO),
        Mutant::ForgottenNotInCheckpoint => settings.window.ids = 20,
        Mutant::SettingNotInCheckpoint
        | Mutant::RevokedSenderApplied
        | Mutant::RevocationNotCommitted
        | Mutant::RevocationsNotInCheckpoint
        | Mutant::RunRepeated
        | Mutant::RunEarly
        | Mutant::DeclarationResumes
        | Mutant::SchedulesNotInCheckpoint
        | Mutant::KeyNotLocked
        | Mutant::KeyOvertaken
        | Mutant::Breaks(Invariant::Locks | Invariant::Schedules)
        | Mutant::LocksNotInCheckpoint
        | Mutant::FinishNotFenced
        | Mutant::ExpiryTakenForAnswer
        | Mutant::HistoryNotInCheckpoint
        | Mutant::LeaveLosesRecords
        | Mutant::BufferCostsAttempts => settings.use_workers(Duration::ZERO),
        Mutant::InterestIgnoresPending
        | Mutant::LeaderTasksNotInCheckpoint
        | Mutant::LeaderTaskRepeated
        | Mutant::LongIdsNotInCheckpoint
        | Mutant::DowntimeNotCounted => settings.use_nats(Nats::Shop),
        _ => {}
    }
}

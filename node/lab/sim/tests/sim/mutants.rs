//! Breaks one guarantee at a time on purpose, and tests that the simulator's checks detect this. Each mutant runs
//! with settings that expose it, so one of the first seeds fails.

use wiber_sim::run::{Outcome, Plan, catch_panics, filling, full_queue, restored, run};
use wiber_state::{Invariant, mutant::Mutant};

const SEEDS: u64 = 100;
/// Identifies a failed assertion in the Raft engine: the path of its source file contains this text.
const RAFT_ASSERTION: &str = "/openraft-";

pub(crate) fn assert_detected_as(broken: Mutant, words: &str) {
    assert_detected_by(run, broken, words);
}

/// Like [`assert_detected_as`], but starts at `first_seed`. Use it for a deliberate bug that only a few seeds expose.
fn assert_detected_from(first_seed: u64, broken: Mutant, words: &str) {
    let later = |plan: Plan| {
        run(Plan {
            seed: first_seed + plan.seed,
            ..plan
        })
    };
    assert_detected_by(later, broken, words);
}

/// Checks that the simulation detects the deliberate bug `broken`: at least one seed must fail with a message that
/// contains `words`. Other seeds can fail with another message, if a different check catches the bug first.
pub(crate) fn assert_detected_by(run: impl Fn(Plan) -> Outcome, broken: Mutant, words: &str) {
    catch_panics();
    let is_detected = (0..SEEDS).any(|seed| {
        let outcome = run(Plan {
            seed,
            broken: Some(broken),
            is_kept: false,
        });
        outcome.failure.is_some_and(|failure| {
            println!("{broken:?} fails seed {seed}: {failure:.400}");
            failure.contains(words)
        })
    });
    assert!(
        is_detected,
        "with {broken:?}, none of {SEEDS} seeds fails with `{words}`"
    );
}

#[test]
fn entries_acknowledged_before_they_are_synced_are_detected() {
    assert_detected_as(Mutant::NoFsyncBeforeAck, "has committed another entry");
}

#[test]
fn a_record_of_a_revoked_connection_that_takes_effect_is_detected() {
    assert_detected_as(Mutant::RevokedSenderApplied, "a record of a revoked connection");
}

#[test]
fn a_copy_that_takes_effect_after_its_call_has_succeeded_is_detected() {
    assert_detected_as(Mutant::RevocationNotCommitted, "after the call had succeeded");
}

#[test]
fn revocations_that_a_checkpoint_omits_are_detected() {
    assert_detected_as(Mutant::RevocationsNotInCheckpoint, "other revoked connections");
}

#[test]
fn votes_that_are_not_synced_are_detected() {
    assert_detected_as(Mutant::VoteNotSynced, RAFT_ASSERTION);
}

#[test]
fn an_acknowledgement_before_a_majority_is_detected() {
    assert_detected_as(Mutant::AckBeforeQuorum, RAFT_ASSERTION);
}

#[test]
fn a_strong_read_that_an_old_answer_confirms_is_detected() {
    assert_detected_as(Mutant::ReadConfirmedEarly, "confirmed the read index");
}

#[test]
fn a_strong_read_that_the_leader_answers_alone_is_detected() {
    assert_detected_as(Mutant::LeaderReadsAlone, "confirmed the read index");
}

#[test]
fn a_strong_read_that_a_minority_confirms_is_detected() {
    assert_detected_as(Mutant::ReadWithoutMajority, "without a majority");
}

#[test]
fn an_entry_that_is_lost_with_a_damaged_tail_is_detected() {
    assert_detected_as(Mutant::LostTailForgotten, "has committed another entry");
}

#[test]
fn damage_that_stays_on_a_running_node_is_detected() {
    assert_detected_as(Mutant::DamageNotRepaired, "a flipped bit is not repaired");
}

#[test]
fn a_damaged_file_that_the_scrubber_skips_is_detected() {
    assert_detected_as(Mutant::FilesNotScrubbed, "is not repaired");
}

#[test]
fn stored_duplicates_are_detected() {
    assert_detected_as(Mutant::DedupOff, "answered the repeated publish");
}

#[test]
fn a_snapshot_from_after_the_retention_cut_is_detected() {
    assert_detected_as(
        Mutant::SnapshotAtLastApplied,
        "how far the log is cleaned and cut",
    );
}

#[test]
fn a_truncation_that_keeps_one_entry_too_many_is_detected() {
    assert_detected_as(Mutant::TruncateOffByOne, "cannot append at index");
}

#[test]
fn records_deleted_by_the_wall_clock_are_detected() {
    assert_detected_as(Mutant::AgeByWallClock, "the youngest of which");
}

#[test]
fn records_deleted_by_a_stale_file_are_detected() {
    assert_detected_as(Mutant::RetentionOfOwnFile, "retention settings");
}

#[test]
fn cluster_time_with_too_small_a_bound_is_detected() {
    assert_detected_as(Mutant::BoundTooSmall, "but their bounds are");
}

#[test]
fn a_node_that_pulls_while_it_is_behind_is_detected() {
    assert_detected_as(Mutant::BehindNodePulls, "to no client");
}

#[test]
fn a_heartbeat_that_hides_an_update_is_detected() {
    assert_detected_as(Mutant::HeartbeatsWhileBehind, "a heartbeat instead of");
}

#[test]
fn a_delivery_after_a_confirmed_acknowledgement_is_detected() {
    assert_detected_as(
        Mutant::GrantToLaterPull,
        "after its acknowledgement was confirmed",
    );
}

#[test]
fn a_repeated_run_of_a_schedule_is_detected() {
    assert_detected_as(Mutant::RunRepeated, "is stored twice");
}

#[test]
fn a_declaration_that_ends_a_pause_is_detected() {
    assert_detected_as(Mutant::DeclarationResumes, "the schedules and their pauses");
}

#[test]
fn an_early_run_of_a_schedule_is_detected() {
    assert_detected_as(Mutant::RunEarly, "is early");
}

#[test]
fn a_checkpoint_without_schedules_is_detected() {
    assert_detected_as(Mutant::SchedulesNotInCheckpoint, "other schedules");
}

#[test]
fn a_hung_disk_that_looks_healthy_is_detected() {
    assert_detected_as(Mutant::HungDiskUnnoticed, "its status does not say so");
}

#[test]
fn a_leader_that_stays_with_a_hung_disk_is_detected() {
    assert_detected_as(Mutant::HungLeaderStays, "no other node leads");
}

#[test]
fn a_full_work_queue_that_cannot_be_consumed_is_detected() {
    assert_detected_as(Mutant::NoRoomToConsume, "cannot be consumed");
}

#[test]
fn expired_ids_missing_in_a_checkpoint_are_detected() {
    assert_detected_as(Mutant::ForgottenNotInCheckpoint, "would store the expired id");
}

#[test]
fn deleted_records_that_return_after_a_restart_are_detected() {
    assert_detected_as(Mutant::GapsNotInCheckpoint, "has the offsets, records");
}

#[test]
fn a_record_that_cleaning_loses_is_detected() {
    assert_detected_as(Mutant::CleaningSkipsRecord, "although it was not deleted");
}

#[test]
fn a_batch_that_is_stored_in_part_is_detected() {
    assert_detected_as(Mutant::BatchNotAtomic, "has the offsets, records");
}

#[test]
fn restored_nodes_that_are_not_compared_are_detected() {
    assert_detected_by(
        |plan| restored(plan).0,
        Mutant::HistoriesNotCompared,
        " returned HISTORY",
    );
}

#[test]
fn two_pending_records_of_a_key_are_detected() {
    assert_detected_as(Mutant::KeyNotLocked, "are pending");
}

#[test]
fn a_record_that_overtakes_its_key_is_detected() {
    assert_detected_as(Mutant::KeyOvertaken, "overtakes");
}

#[test]
fn locks_missing_in_a_checkpoint_are_detected() {
    assert_detected_as(Mutant::LocksNotInCheckpoint, "other consumers");
}

#[test]
fn a_finish_that_is_stored_twice_is_detected() {
    assert_detected_as(Mutant::FinishNotFenced, "expired receipt");
}

#[test]
fn an_expired_receipt_that_is_reported_as_acknowledged_is_detected() {
    assert_detected_as(Mutant::ExpiryTakenForAnswer, "took effect");
}

#[test]
fn a_record_that_is_lost_with_its_worker_is_detected() {
    assert_detected_as(Mutant::LeaveLosesRecords, "neither done nor pending");
}

#[test]
fn a_timeout_in_the_buffer_of_a_busy_worker_is_detected() {
    assert_detected_as(Mutant::BufferCostsAttempts, "has timed out");
}

#[test]
fn a_deleted_job_that_another_group_needs_is_detected() {
    assert_detected_as(Mutant::DoneIgnoresOtherGroups, "a group needs it");
}

#[test]
fn a_deleted_job_that_no_group_has_done_is_detected() {
    assert_detected_as(Mutant::SkippedCountsAsDone, "no group has ended it");
}

#[test]
fn a_lost_job_that_is_not_counted_is_detected() {
    assert_detected_as(Mutant::LossNotCounted, "by the log it has");
}

#[test]
fn a_delivery_of_a_paused_group_is_detected() {
    assert_detected_as(Mutant::PauseIgnored, "is paused");
}

#[test]
fn a_redriven_job_that_outlives_a_purge_is_detected() {
    assert_detected_as(Mutant::PurgeSparesRedriven, "by the log it has");
}

#[test]
fn a_job_that_is_taken_from_a_detached_worker_is_detected() {
    assert_detected_as(Mutant::DetachTakesJobs, "is taken from its worker");
}

#[test]
fn a_group_that_runs_too_many_jobs_is_detected() {
    assert_detected_as(Mutant::GroupRunsTooMany, "the group runs as many");
}

#[test]
fn a_lane_that_runs_too_many_jobs_is_detected() {
    assert_detected_as(Mutant::LaneRunsTooMany, "its lane runs as many");
}

#[test]
fn a_rate_in_fixed_windows_is_detected() {
    assert_detected_as(Mutant::RateInFixedWindows, "rate is used up");
}

#[test]
fn a_rate_that_a_checkpoint_forgets_is_detected() {
    assert_detected_as(Mutant::RateNotInCheckpoint, "lanes differ");
}

#[test]
fn a_worker_that_idles_beside_a_job_is_detected() {
    assert_detected_as(Mutant::RateWakesNobody, "a member is free");
}

#[test]
fn a_lane_that_waits_for_more_than_a_round_is_detected() {
    assert_detected_as(Mutant::NewLaneWaitsRounds, "more than a round");
}

#[test]
fn a_job_that_new_lanes_repeat_is_detected() {
    assert_detected_as(Mutant::NewLanesRepeatJobs, "by the log it has");
}

#[test]
fn a_failure_that_a_record_misses_is_detected() {
    assert_detected_as(Mutant::RecordMissesFailure, "saw other attempts");
}

#[test]
fn a_failure_that_the_figures_miss_is_detected() {
    assert_detected_as(Mutant::FiguresMissFailure, "the figures by name differ");
}

#[test]
fn a_running_job_that_a_purge_spares_is_detected() {
    assert_detected_as(Mutant::PurgeSparesRunning, "outlives a purge");
}

#[test]
fn a_successor_beside_its_running_job_is_detected() {
    assert_detected_as(Mutant::SuccessorNotHeld, "two jobs of a unique name may run");
}

#[test]
fn a_forgotten_request_to_kill_is_detected() {
    assert_detected_as(Mutant::KillForgotten, "is wrong about the request to kill");
}

#[test]
fn a_replacement_that_never_runs_is_detected() {
    assert_detected_as(Mutant::SuccessorNeverDue, "this job does not end");
}

#[test]
fn a_start_that_undoes_the_setting_of_an_operator_is_detected() {
    assert_detected_as(Mutant::StartUndoesOperator, "the declarations give");
}

#[test]
fn a_crash_that_two_workers_report_at_once_is_detected() {
    assert_detected_as(Mutant::CrashClaimedTwice, "is no crash to report");
}

#[test]
fn a_wait_that_misses_its_end_is_detected() {
    assert_detected_as(Mutant::WaitMissesEnd, "outlasts its job");
}

#[test]
fn a_note_that_a_pattern_shows_is_detected() {
    assert_detected_as(Mutant::NotesMatchPatterns, "the hidden topic");
}

#[test]
fn a_wrong_sum_of_cards_is_detected() {
    assert_detected_as(Mutant::Breaks(Invariant::Cards), "differ from their cards");
}

#[test]
fn an_ignored_priority_is_detected() {
    assert_detected_as(Mutant::PriorityIgnored, "higher priority");
}

#[test]
fn a_deferral_that_costs_an_attempt_is_detected() {
    assert_detected_as(Mutant::DeferCostsAttempt, "another attempt is next");
}

#[test]
fn a_job_that_is_run_beside_its_worker_is_detected() {
    assert_detected_as(Mutant::RunTakesRunningJob, "a worker has it");
}

#[test]
fn a_cancelled_job_that_still_waits_is_detected() {
    assert_detected_as(Mutant::CancelledJobDelivered, "by the log it has");
}

#[test]
fn a_message_deleted_in_spite_of_interest_is_detected() {
    assert_detected_as(Mutant::InterestIgnoresPending, "before its bill");
}

#[test]
fn a_checkpoint_without_leader_tasks_is_detected() {
    assert_detected_as(Mutant::LeaderTasksNotInCheckpoint, "other streams");
}

#[test]
fn a_repeated_leader_task_is_detected() {
    assert_detected_as(Mutant::LeaderTaskRepeated, "stored twice");
}

#[test]
fn a_checkpoint_without_long_ids_is_detected() {
    assert_detected_as(Mutant::LongIdsNotInCheckpoint, "other streams");
}

#[test]
fn a_session_that_outlives_downtime_is_detected() {
    assert_detected_as(Mutant::DowntimeNotCounted, "outlives");
}

#[test]
fn a_disk_that_fills_without_room_to_clean_is_detected() {
    assert_detected_by(filling, Mutant::NoRoomToClean, "after a deletion");
}

#[test]
fn an_order_that_takes_a_running_job_is_detected() {
    assert_detected_as(Mutant::OrderTakesRunningJob, "is taken from its worker");
}

#[test]
fn a_timeout_that_takes_the_neighbours_of_a_job_is_detected() {
    assert_detected_from(42, Mutant::TimeoutTakesNeighbours, "is taken from its worker");
}

#[test]
fn a_result_that_keeps_its_job_from_ending_is_detected() {
    assert_detected_by(full_queue, Mutant::ResultWaitsForRoom, "is not worked off");
}

#[test]
fn a_reserve_that_workers_use_up_for_good_is_detected() {
    assert_detected_by(full_queue, Mutant::StarvedQueueIgnored, "is not worked off");
}

#[test]
fn an_erasure_that_leaves_records_on_a_disk_is_detected() {
    assert_detected_as(Mutant::EraseKeepsFile, "from before the erasure");
}

#[test]
fn a_dismissal_that_a_restart_loses_is_detected() {
    assert_detected_as(Mutant::DismissalNotInCheckpoint, "other consumers");
}

#[test]
fn a_history_that_a_restart_loses_is_detected() {
    assert_detected_as(Mutant::HistoryNotInCheckpoint, "other consumers");
}

#[test]
fn a_tagged_setting_that_a_restart_loses_is_detected() {
    assert_detected_as(Mutant::SettingNotInCheckpoint, "other consumers");
}

#[test]
fn a_key_that_stays_locked_is_detected() {
    assert_detected_as(Mutant::Breaks(Invariant::Locks), "locks differ");
}

#[test]
fn a_record_in_no_schedule_is_detected() {
    assert_detected_as(Mutant::Breaks(Invariant::Schedules), "schedules differ");
}

#[test]
fn a_repeat_through_a_node_that_is_behind_is_detected() {
    assert_detected_as(Mutant::OutdatedSearchTrusted, "is stored twice");
}

#[test]
fn messages_outside_a_persons_time_in_a_room_are_detected() {
    assert_detected_as(Mutant::RightCheckedOnlyByNode, "may not write");
    assert_detected_as(Mutant::HistoryIgnoresJoining, "is outside the time or rights");
    assert_detected_as(Mutant::DeliveryOvertakesRemoval, "is delivered outside the time");
}

#[test]
fn wrong_participants_of_a_room_are_detected() {
    assert_detected_as(Mutant::LeavingNotSaved, "the participant");
    assert_detected_as(Mutant::Breaks(Invariant::Rooms), &Invariant::Rooms.to_string());
}

#[test]
fn deleted_messages_that_stay_or_return_are_detected() {
    assert_detected_as(Mutant::DeletionOnlyAnnounced, "is still stored");
    assert_detected_as(Mutant::DeletionNotSaved, "is still stored");
    assert_detected_as(Mutant::RepeatRevivesDeleted, "has come back");
}

#[test]
fn settings_that_a_checkpoint_forgets_are_detected() {
    assert_detected_as(Mutant::SettingsNotSaved, "the settings of");
}

#[test]
fn a_message_that_leaves_without_a_job_is_detected() {
    assert_detected_as(Mutant::EmptiedUntold, "no job tells");
    assert_detected_as(Mutant::ErasureUntold, "no job tells");
}

#[test]
fn an_import_that_stores_a_message_twice_is_detected() {
    assert_detected_as(Mutant::ChatImportNotFenced, "the import of");
}

#[test]
fn an_erasure_that_misses_the_messages_before_a_room_is_detected() {
    assert_detected_as(Mutant::SurveyMissesSenders, "the erasure of");
}

#[test]
fn a_deleted_room_that_opens_to_tokens_is_detected() {
    assert_detected_as(Mutant::DeletedRoomOpens, "being a room");
    assert_detected_as(Mutant::ClosedNameNotSaved, "being a room");
}

#[test]
fn erased_messages_that_stay_or_return_are_detected() {
    assert_detected_as(Mutant::ErasureSparesEarlier, "is still stored");
    assert_detected_as(Mutant::RepeatRevivesErased, "has come back");
}

#[test]
fn erased_messages_that_stay_on_a_device_are_detected() {
    assert_detected_as(Mutant::RecoveryIgnoresErasure, "a device has");
    assert_detected_as(Mutant::SubscriberIgnoresErasure, "a device has");
}

#[test]
fn edits_and_reactions_that_outlive_their_message_are_detected() {
    assert_detected_as(Mutant::OrphansShown, "is shown, but was deleted");
    assert_detected_as(Mutant::TrimLeavesOrphans, "orphan");
    assert_detected_as(Mutant::AmendmentOutlivesTarget, "is stored without its message");
}

#[test]
fn wrong_reactions_are_detected() {
    assert_detected_as(Mutant::OutdatedReactionStored, "changes nothing");
    assert_detected_as(Mutant::MergeKeepsOldReaction, "a page of");
}

#[test]
fn edits_and_reactions_that_a_checkpoint_forgets_are_detected() {
    assert_detected_as(Mutant::AmendmentsNotSaved, "than a node that never restarted");
}

#[test]
fn edits_and_reactions_of_hidden_messages_are_detected() {
    assert_detected_as(Mutant::HiddenAmendmentShown, "outside the time");
}

#[test]
fn messages_without_exactly_one_job_are_detected() {
    assert_detected_as(Mutant::AnnouncedTwice, "gets a second job");
    assert_detected_as(Mutant::AnnouncementSkipsMessages, "has no job");
}

//! Simulates jobs with steps, signals and child jobs. Tests that each deliberate bug (mutant) in these features is
//! caught by the right check (oracle).

use wiber_sim::run::{Plan, catch_panics, steps};
use wiber_state::mutant::Mutant;

use crate::mutants::assert_detected_as;

const SEEDS: u64 = 6;

#[test]
fn steps_signals_and_joins_hold_through_faults() {
    catch_panics();
    for seed in 0..SEEDS {
        let outcome = steps(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --steps --seed {seed}");
    }
}

#[test]
fn a_stored_step_that_runs_again_is_detected() {
    assert_detected_as(Mutant::StepsNotAnnounced, "a stored step runs again");
}

#[test]
fn a_step_of_a_stale_worker_is_detected() {
    assert_detected_as(Mutant::StepNotFenced, "a stale worker has written a step");
}

#[test]
fn a_job_with_steps_at_an_older_worker_is_detected() {
    assert_detected_as(Mutant::StepsToAnyWorker, "a worker that does not know them");
}

#[test]
fn a_lost_signal_is_detected() {
    assert_detected_as(Mutant::EarlySignalLost, "a signal is lost");
}

#[test]
fn a_parent_that_wakes_early_is_detected() {
    assert_detected_as(Mutant::ParentWakesEarly, "before its children have ended");
}

#[test]
fn a_parent_that_waits_for_a_deleted_child_is_detected() {
    assert_detected_as(Mutant::DeletedChildNotCounted, "a parent sleeps on");
}

#[test]
fn a_child_that_outlives_its_parent_is_detected() {
    assert_detected_as(Mutant::ChildrenOutliveParent, "after the end of its parent");
}

#[test]
fn a_value_that_outlives_its_job_is_detected() {
    assert_detected_as(Mutant::StepsOutliveJob, "outlives its job");
}

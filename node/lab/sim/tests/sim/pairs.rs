//! Tests every pair of job features together, and checks that the right oracle detects each of their mutants
//! (deliberate bugs).

use wiber_sim::{
    count::Count,
    feature::SEEDS_FOR_ALL_PAIRS,
    run::{Plan, catch_panics, pairs},
};
use wiber_state::mutant::Mutant;

use crate::mutants::assert_detected_by;

#[test]
fn all_pairs_meet_and_hold_through_faults() {
    catch_panics();
    let mut met = 0;
    for seed in 0..SEEDS_FOR_ALL_PAIRS {
        let outcome = pairs(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --pairs --seed {seed}");
        met += outcome.counters.get(Count::PairMet);
    }
    assert_eq!(met, 66);
}

mod mutants {
    use super::{Mutant, assert_detected_by, pairs};

    #[test]
    fn cancelled_job_not_extended_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::CancelledJobNotExtended,
            "beside another of its unique name",
        );
    }

    #[test]
    fn late_extension_ignored_is_detected() {
        assert_detected_by(pairs, Mutant::LateExtensionIgnored, "beyond max_running");
    }

    #[test]
    fn excused_retry_expires_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::ExcusedRetryExpires,
            "the receipt of a running job is refused",
        );
    }

    #[test]
    fn order_traps_children_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::OrderTrapsChildren,
            "a parent and its child wait for each other",
        );
    }

    #[test]
    fn sleeper_keeps_key_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::SleeperKeepsKey,
            "a parent and its child wait for each other",
        );
    }

    #[test]
    fn failed_join_stays_closed_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::FailedJoinStaysClosed,
            "leaves the join of the error complete",
        );
    }

    #[test]
    fn missing_result_not_renewed_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::MissingResultNotRenewed,
            "a child without a result does not run again",
        );
    }

    #[test]
    fn step_successor_dropped_is_detected() {
        assert_detected_by(pairs, Mutant::StepSuccessorDropped, "own unique name is dropped");
    }

    #[test]
    fn child_keeps_no_result_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::ChildKeepsNoResult,
            "a join shows other ends or results",
        );
    }

    #[test]
    fn parked_job_loses_name_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::ParkedJobLosesName,
            "a held key and a unique name wait for each other",
        );
    }

    #[test]
    fn sleep_before_cleanup_is_detected() {
        assert_detected_by(pairs, Mutant::SleepBeforeCleanup, "sleeps while its handler runs");
    }

    #[test]
    fn retry_covers_one_join_is_detected() {
        assert_detected_by(pairs, Mutant::RetryCoversOneJoin, "needs a second retry");
    }

    #[test]
    fn child_displaces_parent_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::ChildDisplacesParent,
            "children displace their parent",
        );
    }

    #[test]
    fn join_ends_late_is_detected() {
        assert_detected_by(pairs, Mutant::JoinEndsLate, "a join ends after its last child");
    }

    #[test]
    fn awaited_result_goes_first_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::AwaitedResultGoesFirst,
            "before other results have made way",
        );
    }

    #[test]
    fn dead_job_frees_key_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::DeadJobFreesKey,
            "although a dead job holds its key",
        );
    }

    #[test]
    fn successor_not_held_is_detected() {
        assert_detected_by(
            pairs,
            Mutant::SuccessorNotHeld,
            "beside another of its unique name",
        );
    }

    #[test]
    fn key_not_locked_is_detected() {
        assert_detected_by(pairs, Mutant::KeyNotLocked, "out of its key's order");
    }

    #[test]
    fn priority_ignored_is_detected() {
        assert_detected_by(pairs, Mutant::PriorityIgnored, "before a more urgent one");
    }

    #[test]
    fn rate_in_fixed_windows_is_detected() {
        assert_detected_by(pairs, Mutant::RateInFixedWindows, "beyond its rate");
    }
}

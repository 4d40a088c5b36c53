//! Tears and damages the locators and full checkpoints of growing topics, and leaves them no room.

use wiber_sim::run::{Plan, catch_panics, history};
use wiber_state::mutant::Mutant;

use crate::mutants::assert_detected_by;

const SEEDS: u64 = 8;

#[test]
fn old_records_hold_through_faults() {
    catch_panics();
    for seed in 0..SEEDS {
        let outcome = history(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --history --seed {seed}");
    }
}

mod mutants {
    use super::*;

    #[test]
    fn an_unchecked_block_of_a_locator_is_detected() {
        assert_detected_by(history, Mutant::LocatorBlockUnchecked, "");
    }

    #[test]
    fn a_merge_that_loses_rows_is_detected() {
        assert_detected_by(history, Mutant::MergeLosesRows, "READ");
    }

    #[test]
    fn a_split_that_is_not_saved_is_detected() {
        assert_detected_by(history, Mutant::SplitNotSaved, "different states");
    }

    #[test]
    fn a_full_checkpoint_without_ids_is_detected() {
        assert_detected_by(history, Mutant::IdsEndAtFullCheckpoint, "no duplicate");
    }
}

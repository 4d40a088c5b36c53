//! Restores a queue from a backup while faults are injected. Also tests that each mutant (deliberate bug) of the
//! restore is detected by the intended check.

use wiber_sim::run::{Plan, catch_panics, restore_queue};
use wiber_state::mutant::Mutant;

const SEEDS: u64 = 3;

fn failure(seed: u64, broken: Option<Mutant>) -> Option<String> {
    catch_panics();
    restore_queue(Plan {
        seed,
        broken,
        is_kept: false,
    })
    .failure
}

#[test]
fn a_queue_comes_back_whole_or_not_at_all() {
    for seed in 0..SEEDS {
        assert_eq!(
            failure(seed, None),
            None,
            "replay: ./dev sim --restore-queue --seed {seed}"
        );
    }
}

#[test]
fn the_mutants_of_a_restore_are_detected() {
    for (broken, words) in [
        (Mutant::RestoreNotFenced, "a restore is refused"),
        (Mutant::RestoreDropsNotes, "differs from its backup"),
        (Mutant::RestoreDropsPending, "differs from its backup"),
        (Mutant::AbortedRestoreStays, "an abandoned restore has left"),
        (Mutant::RestoresNotInCheckpoint, "breaks an invariant"),
    ] {
        let mut failures = (0..50).filter_map(|seed| failure(seed, Some(broken)));
        assert!(failures.any(|failure| failure.contains(words)), "{broken:?}");
    }
}

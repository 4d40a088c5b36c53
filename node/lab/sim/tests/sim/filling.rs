//! Fills disks with a mix of live and dead records, or with the jobs of a queue.

use wiber_sim::run::{Plan, catch_panics, filling, full_queue};

const SEEDS: u64 = 12;
const QUEUE_SEEDS: u64 = 6;

#[test]
fn publishing_resumes_and_every_member_recovers_after_a_deletion() {
    catch_panics();
    for seed in 0..SEEDS {
        let outcome = filling(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --filling --seed {seed}");
    }
}

#[test]
fn a_queue_that_has_filled_the_disks_is_worked_off() {
    catch_panics();
    for seed in 0..QUEUE_SEEDS {
        let outcome = full_queue(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(
            outcome.failure, None,
            "replay: ./dev sim --full-queue --seed {seed}"
        );
    }
}

//! Fills disks with a mix of live and dead records.

use wiber_sim::run::{Plan, catch_panics, filling};

const SEEDS: u64 = 12;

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

//! Rooms, blocks, deleted messages and the job for each message, under faults.

use wiber_sim::run::{Plan, catch_panics, rooms};

fn assert_seeds_pass(seeds: std::ops::Range<u64>) {
    catch_panics();
    for seed in seeds {
        let outcome = rooms(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        assert_eq!(outcome.failure, None, "replay: ./dev sim --rooms --seed {seed}");
    }
}

#[test]
fn people_get_and_store_messages_only_in_their_time() {
    assert_seeds_pass(0..2);
}

#[test]
fn rooms_hold_through_faults() {
    assert_seeds_pass(2..10);
}

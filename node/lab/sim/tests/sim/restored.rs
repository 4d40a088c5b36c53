//! Restores the data folders of some nodes from earlier copies, and starts the nodes in any order.

use wiber_sim::run::{Plan, catch_panics, restored};

/// The number of seeds. `./dev trials` runs 200.
const SEEDS: u64 = 20;

#[test]
fn restored_nodes_overwrite_nothing_and_never_serve_a_second_history() {
    catch_panics();
    let mut conflicts = 0;
    for seed in 0..SEEDS {
        let (outcome, has_conflict) = restored(Plan {
            seed,
            broken: None,
            is_kept: false,
        });
        let replay = format!("replay: ./dev sim --restored --seed {seed}");
        assert_eq!(outcome.failure, None, "{replay}");
        conflicts += u64::from(has_conflict);
    }
    // The seeds must cover both outcomes: in some, the restored nodes catch up, and in others they have committed a
    // conflicting history.
    assert!((1..SEEDS).contains(&conflicts), "{conflicts} of {SEEDS}");
}

//! Tests that a seed always gives the same trace, byte for byte.

use wiber_sim::run::{Outcome, Plan, run};

fn run_with_trace(seed: u64) -> Outcome {
    run(Plan {
        seed,
        broken: None,
        is_kept: true,
    })
}

#[test]
fn a_seed_gives_the_same_trace_twice() {
    for seed in [1, 2] {
        // Simulates the same seed twice: first while another thread simulates a different seed, then in a new thread.
        let busy = std::thread::spawn(move || run_with_trace(seed + 100));
        let first = run_with_trace(seed);
        let second = std::thread::spawn(move || run_with_trace(seed))
            .join()
            .expect("a run does not panic");
        busy.join().expect("a run does not panic");
        let lines = |outcome: &Outcome| -> Vec<String> { outcome.trace.lines().map(str::to_owned).collect() };
        let (one, other) = (lines(&first), lines(&second));
        let differs = one.iter().zip(&other).position(|(one, other)| one != other);
        if let Some(at) = differs {
            panic!("seed {seed}, line {at}:\n{}\n{}", one[at], other[at]);
        }
        assert_eq!(first.trace, second.trace);
        assert_eq!(first.trace_hash, second.trace_hash);
    }
}

#[test]
fn storing_the_trace_does_not_change_the_run() {
    let kept = run_with_trace(3);
    let bare = run(Plan {
        seed: 3,
        broken: None,
        is_kept: false,
    });
    assert_eq!((kept.failure, kept.simulated), (bare.failure, bare.simulated));
}

/// A simulation must free all its memory, because a run of many seeds would otherwise exhaust the memory.
#[test]
fn a_simulation_leaves_nothing_in_memory() {
    for seed in 0..6 {
        let plan = Plan {
            seed,
            broken: None,
            is_kept: false,
        };
        assert!(run(plan).is_freed, "seed {seed}");
    }
}

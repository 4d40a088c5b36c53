//! Tests that [`State::check`] passes for random logs. Also tests that, when a mutant breaks an invariant, the check
//! reports that invariant by name.

use super::{random_log::RandomLog, *};
use crate::mutant::Mutant;

const ENTRIES: u64 = 1_200;

/// Checks the state after each entry of a random log. At the end of some index segments, replaces the state with one
/// restored from its saved form.
fn check_random_log(seed: u64) -> Result<(), Violation> {
    let mut log = if seed.is_multiple_of(2) {
        RandomLog::new(seed)
    } else if seed % 4 == 3 {
        RandomLog::about_queue(seed)
    } else {
        RandomLog::about_jobs(seed)
    };
    for _ in 0..ENTRIES {
        log.step();
        let state = &mut log.state;
        state.check()?;
        if state.index.growing.is_empty() && state.lamport.is_multiple_of(3) {
            let snapshot = Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
            *state = State::restore(state.limits, snapshot, state.index.segments().cloned()).unwrap();
            state.check()?;
        }
    }
    Ok(())
}

/// Set `WIBER_CHECK_SEEDS=10000` to try more seeds.
#[test]
fn random_logs_keep_every_invariant() {
    let seeds = std::env::var("WIBER_CHECK_SEEDS").map_or(10, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        assert_eq!(check_random_log(seed), Ok(()));
    }
}

#[test]
fn each_broken_invariant_is_named() {
    use Invariant::*;
    for invariant in [
        Spans,
        Table,
        Totals,
        Delayed,
        Window,
        LongIds,
        Schedules,
        Locks,
        Holders,
        Lanes,
        Consumers,
        Cards,
        Figures,
        Streams,
        LeaderTasks,
        Sweeps,
        Chunks,
        Index,
    ] {
        mutant::set_active_mutant(Some(Mutant::Breaks(invariant)));
        let violation = (0..50).find_map(|seed| check_random_log(seed).err());
        assert_eq!(violation.map(|violation| violation.invariant), Some(invariant));
    }
}

#[test]
fn a_violation_names_its_consumer() {
    assert_eq!(
        Invariant::Locks
            .require(false, &["jobs", "mail"])
            .unwrap_err()
            .to_string(),
        "a consumer's locks differ from the keys of its pending records: jobs: mail"
    );
}

#[test]
#[should_panic = "is inconsistent: the order or the counts of the delayed records"]
fn a_build_for_tests_checks_while_it_applies() {
    let mut state = State::default();
    state.delayed.weight = 1;
    apply(&mut state, 1, Vec::new());
}

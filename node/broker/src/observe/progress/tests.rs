use std::time::Duration;

use super::*;

/// Simulates a group with a worker for `seconds`, and returns the problems reported at the end. Calls `second` once per
/// simulated second, to update the group's sample.
fn harms_after(seconds: u64, second: impl Fn(u64, &mut GroupSample)) -> Vec<Harm> {
    let start = Instant::now();
    let (mut pace, mut harms) = (RatesAndTimers::new(start, AttemptTotals::default()), Vec::new());
    let mut facts = GroupSample {
        has_worker: Some(true),
        ..GroupSample::default()
    };
    for at in 1..=seconds {
        second(at, &mut facts);
        harms = pace
            .add_sample(&facts, facts.counts.lost, start + Duration::from_secs(at))
            .harms;
    }
    harms
}

/// Adds finished attempts to the sample, each with a run time of 100 ms.
fn add_attempts(facts: &mut GroupSample, done: u64, first_failed: u64, failed_again: u64) {
    let (of, all) = (&mut facts.signs.attempts, done + first_failed + failed_again);
    (of.started, of.timed, of.timed_ms) = (of.started + all, of.timed + all, of.timed_ms + 100 * all);
    (of.done, of.failed, of.first_failed) = (
        of.done + done,
        of.failed + all - done,
        of.first_failed + first_failed,
    );
}

#[test]
fn a_short_queue_in_which_every_job_fails_is_harmed_after_half_a_minute_and_not_while_paused() {
    let fail = |at, facts: &mut GroupSample| {
        facts.counts.retrying = 3;
        add_attempts(facts, 0, if at == 1 { 3 } else { 0 }, 0);
    };
    assert_eq!(
        (harms_after(25, fail), harms_after(35, fail)),
        (vec![], vec![Harm::Failing])
    );
    let paused = harms_after(35, |at, facts| {
        fail(at, facts);
        facts.is_paused = true;
    });
    assert_eq!(paused, []);
    let recovered = harms_after(36, |at, facts| {
        fail(at, facts);
        add_attempts(facts, (at == 36).into(), 0, 0);
    });
    assert_eq!(recovered, []);
}

#[test]
fn one_bad_job_is_told_from_many_with_and_without_other_work() {
    for done in [0, 1, 100] {
        let harms = harms_after(90, |at, facts| {
            (facts.counts.retrying, facts.signs.most_failed) = (1, Some((7, at)));
            add_attempts(facts, done, (at == 1).into(), (at > 1).into());
        });
        assert_eq!(harms, [Harm::Poison], "{done}");
    }
    assert_eq!(
        harms_after(20, |_, facts| add_attempts(facts, 6, 4, 0)),
        [Harm::Unreliable]
    );
    assert_eq!(harms_after(20, |_, facts| add_attempts(facts, 96, 4, 0)), []);
}

#[test]
fn a_job_hangs_if_it_runs_far_longer_than_usual_or_attempts_time_out() {
    let hold = |usual_ms| {
        move |_, facts: &mut GroupSample| {
            (facts.counts.running, facts.signs.oldest_delivery) = (1, Some((9, 9)));
            (facts.signs.attempts.timed, facts.signs.attempts.timed_ms) = (1, usual_ms);
        }
    };
    assert_eq!(harms_after(70, hold(100)), [Harm::Hung]);
    assert_eq!(harms_after(1_000, hold(600_000)), []);
    let advancing = harms_after(70, |at, facts| {
        hold(100)(at, facts);
        facts.fraction = Some(at / 10);
    });
    assert_eq!(advancing, []);
    let harms = harms_after(35, |at, facts| {
        let of = &mut facts.signs.attempts;
        (facts.counts.running, of.failed, of.first_failed, of.timed_out) = (5, at, at, at);
    });
    assert_eq!(harms, [Harm::Hung]);
}

#[test]
fn a_backlog_is_harmless_while_it_is_young_or_soon_gone() {
    let backlog = |waiting, rate| {
        move |at, facts: &mut GroupSample| {
            (facts.counts.waiting, facts.oldest, facts.oldest_ms) = (waiting, at, Some(1_000 * at));
            facts.held_by = Some(LaneWait::MaxRunning);
            add_attempts(facts, rate, 0, 0);
        }
    };
    assert_eq!(harms_after(50, backlog(500, 1)), []);
    assert_eq!(harms_after(70, backlog(500, 100)), []);
    assert_eq!(harms_after(70, backlog(500, 1)), [Harm::Behind]);
    assert_eq!(harms_after(70, backlog(2, 0)), [Harm::Behind]);
}

#[test]
fn a_rate_limit_is_harmless_unless_the_backlog_grows() {
    let limited = |new_per_s: u64| {
        move |at: u64, facts: &mut GroupSample| {
            facts.counts.waiting = 500 + new_per_s * at - at;
            facts.held_by = (at % 2 == 1).then_some(LaneWait::Rate);
            add_attempts(facts, 1, 0, 0);
        }
    };
    assert_eq!(harms_after(200, limited(0)), []);
    assert_eq!(harms_after(200, limited(1)), []);
    assert_eq!(harms_after(200, limited(2)), [Harm::Behind]);
}

#[test]
fn a_nats_consumer_lacks_a_worker_if_nobody_takes_what_it_could_deliver() {
    let wait = |is_full| {
        move |_, facts: &mut GroupSample| {
            (facts.counts.waiting, facts.has_worker, facts.is_full) = (5, None, is_full);
        }
    };
    assert_eq!(harms_after(25, wait(false)), []);
    assert_eq!(harms_after(35, wait(false)), [Harm::NoWorker]);
    assert_eq!(harms_after(35, wait(true)), [Harm::Stalled]);
}

#[test]
fn neither_an_outage_nor_deliveries_without_acknowledgements_are_a_harm() {
    let outage = harms_after(100, |at, facts| {
        (facts.counts.waiting, facts.is_out) = (5, at < 90);
    });
    let unacknowledged = harms_after(50, |at, facts| {
        (facts.counts.waiting, facts.has_worker, facts.signs.attempts.done) = (5, None, at);
    });
    assert_eq!((outage, unacknowledged), (vec![], vec![]));
}

#[test]
fn a_run_that_ends_in_a_sleep_is_a_success() {
    let harms = harms_after(200, |at, facts| {
        (
            facts.counts.waiting,
            facts.counts.retrying,
            facts.signs.attempts.slept,
        ) = (50, 20, 100 * at);
        add_attempts(facts, 0, 1, 0);
    });
    assert_eq!(harms, []);
}

#[test]
fn a_dismissal_hides_only_its_harms() {
    let harms = harms_after(2, |_, facts| {
        (facts.counts.lost, facts.counts.dead, facts.dismissed) = (4, 1, vec![Harm::Lost]);
    });
    assert_eq!(harms, [Harm::Dead]);
}

#[test]
fn failures_are_over_when_their_jobs_have_succeeded_or_many_others_do() {
    let after_outage = |retrying, done| {
        harms_after(10, move |at, facts| match at {
            1 => {
                facts.counts.retrying = 15;
                add_attempts(facts, 0, 15, 13);
            }
            5 => {
                facts.counts.retrying = retrying;
                add_attempts(facts, done, 0, 0);
            }
            _ => {}
        })
    };
    assert_eq!(after_outage(0, 15), []);
    assert_eq!(after_outage(15, 30), []);
    assert_eq!(after_outage(10, 5), [Harm::Unreliable]);
}

#[test]
fn failures_and_timeouts_of_cancelled_jobs_are_not_blamed_on_the_next_job() {
    for timed_out in [0, 5] {
        let harms = harms_after(50, |at, facts| {
            (facts.counts.retrying, facts.counts.running) = if at < 40 { (5, 0) } else { (0, 1) };
            facts.signs.attempts.timed_out = timed_out;
            add_attempts(facts, 0, if at == 1 { 5 } else { 0 }, 0);
        });
        assert_eq!(harms, [], "{timed_out}");
    }
}

#[test]
fn steady_failures_show_between_two_of_them_and_soon_after_a_lucky_run() {
    let seldom = harms_after(119, |at, facts| {
        add_attempts(facts, (at % 5 == 1).into(), (at % 10 == 0).into(), 0);
    });
    let lucky = harms_after(230, |at, facts| {
        add_attempts(facts, 3, (!(190..198).contains(&at)).into(), 0);
    });
    assert_eq!([seldom, lucky], [[Harm::Unreliable]; 2]);
}

#[test]
fn a_deferred_queue_needs_no_worker_until_the_deferral_ends() {
    let deferred = |at: u64, facts: &mut GroupSample| {
        (facts.counts.waiting, facts.has_worker) = (2, Some(false));
        facts.held_by = (at <= 100).then_some(LaneWait::Deferred);
    };
    assert_eq!(harms_after(100, deferred), []);
    assert_eq!(harms_after(101, deferred), [Harm::NoWorker]);
}

#[test]
fn a_queue_needs_a_worker_only_for_the_jobs_outside_its_deferred_lanes() {
    let harms_with = |waiting: u64| {
        harms_after(100, |_, facts: &mut GroupSample| {
            (facts.counts.waiting, facts.has_worker) = (waiting, Some(false));
            (facts.in_deferred_lanes, facts.held_by) = (2, Some(LaneWait::LaneDeferred));
        })
    };
    assert_eq!(harms_with(2), []);
    assert_eq!(harms_with(3), [Harm::NoWorker]);
}

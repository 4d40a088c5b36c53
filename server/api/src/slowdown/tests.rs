//! Tests the detection of slowdowns on synthetic days of jobs. Times are seconds before now.

use wiber_protocol::job::{Bucket, Durations, FIGURE_SERIES, QueueFigures};

use super::*;

const HOUR_S: i64 = 3_600;
const DAY_S: i64 = 23 * HOUR_S;

/// `(start time, running time in milliseconds)`. From the start time on, jobs take this running time. A running time of
/// 1 ms means that the jobs fail.
type Phase = (i64, u32);
/// Turns a uniform random number into a factor for one job's time.
type Noise = fn(f64) -> f64;

const STEADY_NOISE: Noise = |chance| 0.8 + 0.4 * chance;
const EXPONENTIAL_NOISE: Noise = |chance| -chance.ln();

/// Returns the current time for a seed. Each seed puts it at a different position within the time buckets.
fn now_ms(seed: u32) -> i64 {
    1_800_000_000_000 + i64::from(seed) * 97_300
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "positive durations"
)]
fn synthetic_day(seed: u32, every_s: usize, phases: &[Phase], noise: Noise) -> NameFigures {
    let (mut name, mut random) = (NameFigures::default(), u64::from(seed));
    for ago in (0..phases[0].0).rev().step_by(every_s) {
        random = random
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let ms = phases.iter().rfind(|phase| phase.0 > ago).unwrap().1;
        let mut job = Bucket::default();
        job.ran = Durations::single(
            (f64::from(ms) * noise(as_float((random >> 40) + 1) / as_float(1 << 24))) as u64,
        );
        job.failed = (ms == 1).into();
        for (series, (step_ms, count)) in name.series.iter_mut().zip(FIGURE_SERIES) {
            let step = step_ms.cast_signed();
            job.at_ms = (now_ms(seed) - ago * 1_000) / step * step;
            match series.last_mut() {
                Some(last) if last.at_ms == job.at_ms => last.merge(&job),
                _ if (now_ms(seed) - job.at_ms) / step < count.cast_signed() => series.push(job),
                _ => {}
            }
        }
    }
    name
}

/// Analyses the running time of `name`, with deploys at the given times. Each deploy's version is its time as text.
fn analyse_running_time(seed: u32, name: &NameFigures, deploys: &[i64]) -> RunningTime {
    let marks = deploys.iter().map(|ago| {
        let mut mark = VersionMark::default();
        (mark.at_ms, mark.version, mark.previous) =
            (now_ms(seed) - ago * 1_000, ago.to_string(), Some("old".into()));
        mark
    });
    RunningTime::from_figures("q", name, &marks.collect::<Vec<_>>(), now_ms(seed)).unwrap()
}

/// Checks the detected slowdown for 20 seeds. `expected` is `(when the jobs became slower, their running time before
/// that)`. With `None`, the analysis must not report a slowdown.
#[track_caller]
fn check_slowdown(every_s: usize, phases: &[Phase], deploys: &[i64], expected: Option<Phase>) {
    for seed in 0..20 {
        let time = analyse_running_time(seed, &synthetic_day(seed, every_s, phases, STEADY_NOISE), deploys);
        let case = format!("{phases:?}, seed {seed}: {time:?}");
        assert_eq!(time.slowdown.is_some(), expected.is_some(), "{case}");
        if let Some((found, (since, before_ms))) = time.slowdown.zip(expected) {
            let is_near = |ms: u64, to: u32| (0.75..1.25).contains(&(as_float(ms) / as_float(to)));
            assert_eq!(
                found.version,
                deploys.contains(&since).then(|| since.to_string()),
                "{case}"
            );
            assert!(
                ((now_ms(seed) - found.since_ms) / 1_000 - since).abs() <= 20 + since / 50,
                "{case}"
            );
            assert!(is_near(found.before_ms, before_ms), "{case}");
            assert!(is_near(time.mean_ms, phases.last().unwrap().1), "{case}");
        }
    }
}

#[test]
fn each_attempt_is_in_one_period() {
    for seed in 0..20 {
        let periods = levels::periods(
            &synthetic_day(seed, 5, &[(2 * HOUR_S, 9)], STEADY_NOISE),
            now_ms(seed),
        );
        assert_eq!(periods.iter().map(|of| of.sample.ran.count).sum::<u64>(), 1_440);
    }
}

#[test]
fn a_slowdown_names_the_deploy_at_its_start() {
    for since in [90, 590, 2_000, HOUR_S, 20 * HOUR_S] {
        check_slowdown(
            10,
            &[(DAY_S, 300), (since, 2_100)],
            &[22 * HOUR_S, since, 20],
            Some((since, 300)),
        );
    }
}

#[test]
fn minutes_of_figures_or_a_job_an_hour_are_enough() {
    for since in [60, 550, 1_500] {
        check_slowdown(
            3,
            &[(since + 150, 300), (since, 2_100)],
            &[since],
            Some((since, 300)),
        );
    }
    check_slowdown(
        3_600,
        &[(DAY_S, 60_000), (7 * HOUR_S, 300_000)],
        &[7 * HOUR_S],
        Some((7 * HOUR_S, 60_000)),
    );
}

#[test]
fn a_deploy_at_another_time_is_not_blamed() {
    for (since, apart) in [(300, 200), (5 * HOUR_S, 1_200)] {
        check_slowdown(
            10,
            &[(DAY_S, 300), (since, 900)],
            &[since + apart, since - apart],
            Some((since, 300)),
        );
    }
}

#[test]
fn a_deploy_late_in_the_first_slow_period_is_named() {
    // Every attempt between 100 s and 90 s ago is slow. This can happen when no worker ran just before.
    let name = synthetic_day(0, 1, &[(400, 100), (101, 1_000)], STEADY_NOISE);
    let slowdown = analyse_running_time(0, &name, &[93]).slowdown.unwrap();
    assert_eq!(slowdown.version.as_deref(), Some("93"));
}

#[test]
fn a_rolling_deploy_is_one_rise() {
    check_slowdown(
        2,
        &[(HOUR_S, 300), (500, 900), (350, 1_500), (200, 2_100)],
        &[500],
        Some((500, 300)),
    );
}

#[test]
fn the_newest_rise_counts() {
    let (first, second) = (9 * HOUR_S, 2 * HOUR_S);
    check_slowdown(
        20,
        &[(DAY_S, 100), (first, 400), (second, 2_000)],
        &[first, second],
        Some((second, 400)),
    );
    check_slowdown(
        20,
        &[(DAY_S, 300), (first, 9_000), (5 * HOUR_S, 300), (second, 900)],
        &[first],
        Some((second, 300)),
    );
}

#[test]
fn a_spike_or_half_a_recovery_does_not_end_a_slowdown() {
    for last in [(60, 30_000), (400, 1_000)] {
        check_slowdown(
            5,
            &[(5 * HOUR_S, 300), (HOUR_S, 5_000), last],
            &[HOUR_S],
            Some((HOUR_S, 300)),
        );
    }
}

#[test]
fn recoveries_hiccups_dips_and_small_changes_are_no_slowdowns() {
    for phases in [
        &[(DAY_S, 300), (5 * HOUR_S, 2_100), (60, 300)][..],
        &[(DAY_S, 300), (60, 9_000)],
        &[(DAY_S, 2_000), (1_500, 100), (600, 2_000)],
        &[(DAY_S, 2_000), (9 * HOUR_S, 1), (5 * HOUR_S, 2_000)],
        &[(DAY_S, 2_000), (5 * HOUR_S, 300)],
        &[(DAY_S, 300), (5 * HOUR_S, 500)],
        &[(DAY_S, 5), (5 * HOUR_S, 50)],
        &[(DAY_S, 20), (HOUR_S, 200)],
        &[(400, 20), (320, 900)],
    ] {
        check_slowdown(10, phases, &[5 * HOUR_S], None);
    }
}

#[test]
fn noise_is_no_slowdown() {
    let kinds: [Noise; 4] = [
        EXPONENTIAL_NOISE,
        f64::recip,
        |chance| if chance < 0.05 { 100.0 } else { 1.0 },
        |chance| if chance < 0.5 { 10.0 } else { 1.0 },
    ];
    for (kind, noise) in kinds.into_iter().enumerate() {
        for (every_s, span) in [(1, 600), (10, HOUR_S), (120, DAY_S), (1_800, DAY_S)] {
            let is_slow = |seed: &u32| {
                analyse_running_time(
                    *seed,
                    &synthetic_day(*seed, every_s, &[(span, 500)], noise),
                    &[100],
                )
                .slowdown
                .is_some()
            };
            assert_eq!(
                (0..200).filter(is_slow).count(),
                0,
                "kind {kind}, every {every_s} s"
            );
        }
    }
}

#[test]
fn noise_does_not_hide_a_slowdown() {
    let outliers: Noise = |chance| if chance < 0.01 { 20.0 } else { 1.0 };
    for (noise, since) in [
        (EXPONENTIAL_NOISE, 1_500),
        (EXPONENTIAL_NOISE, 3 * HOUR_S),
        (outliers, 3 * HOUR_S),
    ] {
        for seed in 0..40 {
            let time = analyse_running_time(
                seed,
                &synthetic_day(seed, 5, &[(8 * HOUR_S, 300), (since, 2_100)], noise),
                &[since],
            );
            let version = time.slowdown.clone().and_then(|of| of.version);
            assert_eq!(version, Some(since.to_string()), "seed {seed}: {time:?}");
        }
    }
}

#[test]
fn the_answer_is_bounded_and_has_the_worst_first() {
    let (mut figures, mut queue) = (Figures::default(), QueueFigures::default());
    let names = (1..=30).map(|step| synthetic_day(0, 5, &[(900, 280), (300, step * 100)], |_| 1.0));
    queue.names = names.chain([NameFigures::default()]).collect();
    (figures.at_ms, figures.queues) = (now_ms(0), vec![queue]);
    let all = Slowdowns::from_figures(&figures);
    assert_eq!(
        (all.slower_count, all.slower.len(), all.longest.len()),
        (25, 20, 3)
    );
    assert!(
        all.slower[0].mean_ms > 2_900 && all.longest[0].mean_ms > 480,
        "{all:?}"
    );
}

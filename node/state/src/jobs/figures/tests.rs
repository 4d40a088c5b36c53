use bytes::BytesMut;
use wiber_protocol::{
    job::{Durations, MAX_VERSION_MARKS},
    put,
};

use super::*;
use crate::now::Format;

const BEGIN_MS: u64 = 1_800_000_000_000;

fn now_at(seconds: u64) -> Now {
    Now {
        log_index: 0,
        term: 1,
        clock_ms: 1_000 * seconds,
        date_ms: BEGIN_MS + 1_000 * seconds,
        format: Format::default(),
    }
}

fn done_event(ms: u64) -> Bucket {
    let mut event = Bucket::default();
    (event.done, event.waited, event.ran) = (1, Durations::single(ms), Durations::single(ms));
    event
}

#[test]
fn the_figures_stay_small_with_any_number_of_names_and_queues_and_idle_rows_go() {
    let mut figures = JobNameStatistics::default();
    for round in 0..70 {
        for (queue, name) in (0..400)
            .map(|job| (job / 100, job))
            .chain((4..100).map(|queue| (queue, 0)))
        {
            figures.add(
                queue,
                format!("shop.tasks.task_{name}").into(),
                &done_event(5_000),
                now_at(1_800 * round),
            );
        }
    }
    let rows: Vec<_> = figures
        .rows_of(0)
        .map(|(name, row)| (name, row.totals.all.done))
        .collect();
    assert_eq!((rows.len(), rows[0], rows[1].1), (65, (None, 36 * 70), 70));
    assert!(figures.is_full() && figures.rows_of(99).next().is_none());
    let mut encoded = BytesMut::new();
    put!(&mut encoded, figures.rows.all_as_changes());
    println!("{} bytes", encoded.len());
    assert!(encoded.len() < figures.bytes().min(750_000));
    assert_eq!(figures.check(|_| true), Ok(()));

    figures.add(0, "shop.tasks.task_1".into(), &done_event(1), now_at(200_000));
    figures.remove_idle(now_at(1_800 * 69).clock_ms + ROW_EXPIRY_MS);
    assert_eq!((figures.rows.len(), figures.check(|_| true)), (1, Ok(())));
}

#[test]
fn each_series_covers_its_period_also_after_a_clock_has_jumped() {
    let mut row = Row::default();
    for seconds in (0..172_800).step_by(10) {
        row.add(&done_event(7), now_at(seconds));
        if seconds == 170_000 {
            row.add(&done_event(7), now_at(9_000_000));
            row.add(&done_event(7), now_at(0));
        }
    }
    let sums = |seconds| {
        row.series(now_at(seconds).date_ms)
            .map(|series| series.iter().map(|of| of.done).sum::<u64>())
    };
    assert_eq!(
        [sums(172_799), sums(172_799 + 1_800)],
        [[60, 360, 8_640], [0, 180, 8_460]]
    );
}

/// Simulates one minute for each element of `phases`. Each element lists the worker versions that take turns receiving
/// jobs in that minute. Returns the detected version changes, each with its time in seconds.
fn simulate_version_marks(are_members: bool, phases: &[&str]) -> String {
    let mut versions = Versions::default();
    for (minute, phase) in (0..).zip(phases) {
        for (second, version) in (0..60).zip(phase.split(' ').cycle()) {
            let member_ms = are_members.then_some(1_000 * second);
            versions.record_sighting(
                VersionSighting { version, member_ms },
                now_at(60 * minute + second),
                |of| are_members && phase.contains(of),
            );
        }
    }
    let marks = versions.marks_since(0).into_iter().map(|mark| {
        let seconds = (mark.at_ms.cast_unsigned() - BEGIN_MS) / 1_000;
        format!("{}>{}@{seconds}", mark.previous.unwrap_or_default(), mark.version)
    });
    marks.collect::<Vec<_>>().join(" ")
}

#[test]
fn a_rolling_deploy_is_one_mark_and_a_rollback_another() {
    assert_eq!(
        simulate_version_marks(true, &["a", "a b", "b a", "b"]),
        ">a@0 a>b@60"
    );
    assert_eq!(
        simulate_version_marks(true, &["a", "a b", "b", "b a", "a"]),
        ">a@0 a>b@60 b>a@180"
    );
    assert_eq!(
        simulate_version_marks(true, &["a", "a b", "a"]),
        ">a@0 a>b@60 b>a@120"
    );
    assert_eq!(
        simulate_version_marks(false, &["a", "b", "a", "b"]),
        ">a@0 a>b@60"
    );
    assert_eq!(
        simulate_version_marks(true, &["a b c d e f g h i j k"; 3])
            .split(' ')
            .count(),
        8
    );
    let many = simulate_version_marks(true, &["a", "b"].repeat(20));
    assert!(
        many.starts_with("b>a") && many.split(' ').count() == MAX_VERSION_MARKS,
        "{many}"
    );
}

#[test]
fn erased_names_leave_their_figures_in_the_shared_row() {
    let (mut figures, mut expected) = (JobNameStatistics::default(), Row::default());
    for round in 0..200 {
        let name = if round % 3 == 0 { "ada" } else { "bob" };
        for name in [name, "kept"] {
            figures.add(0, name.into(), &done_event(round), now_at(7 * round));
        }
        expected.add(&done_event(round), now_at(7 * round));
    }
    figures.erase_names(|name| name == "kept");
    let rows: Vec<_> = figures.rows_of(0).collect();
    assert_eq!(rows, [(None, &expected), (Some("kept"), &expected)]);
    assert!(figures.check(|_| true).is_ok());
}

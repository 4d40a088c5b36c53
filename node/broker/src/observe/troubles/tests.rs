use std::time::Duration;

use super::*;
use crate::observe::problems::HIGH_LAG;

fn sample(group: &str, change: impl FnOnce(&mut GroupDetails)) -> Sample {
    let mut line = GroupDetails {
        group: group.to_owned(),
        next_offset: 1,
        members: Some(1),
        ..GroupDetails::default()
    };
    change(&mut line);
    Sample {
        line,
        pending: 0,
        facts: GroupSample::default(),
    }
}

fn troubled<'a>(found: &'a Findings, label: &str) -> &'a TroubledGroups {
    found.troubles.iter().find(|of| of.label == label).unwrap()
}

fn names<'a>(found: &'a Findings, label: &str) -> Vec<&'a str> {
    let named = troubled(found, label).named.iter();
    named.map(|(_, line)| line.group.as_str()).collect()
}

#[test]
fn only_a_new_dead_letter_is_trouble_and_only_for_a_while() {
    let (mut watch, start) = (TroubleDetector::default(), Instant::now());
    let [old, new] = ["old", "new"].map(|name| sample(name, |line| line.dead_letters = 1));
    let found = watch.evaluate_round(std::slice::from_ref(&old), start);
    assert_eq!(names(&found, "dead_letters"), [""; 0]);
    for (minutes, expected) in [(1, &["new"][..]), (10, &["new"]), (11, &[])] {
        let found = watch.evaluate_round(&[old.clone(), new.clone()], start + Duration::from_mins(minutes));
        assert_eq!(names(&found, "dead_letters"), expected);
    }
}

#[test]
fn a_dead_letter_between_the_start_and_the_first_round_is_new() {
    let samples = [("old", 999), ("new", 1_000)].map(|(name, date_ms)| {
        let mut sample = sample(name, |line| line.dead_letters = 1);
        sample.facts.last_dead_ms = Some(date_ms);
        sample
    });
    let found = TroubleDetector::new(Losses::new(), 1_000).evaluate_round(&samples, Instant::now());
    assert_eq!(names(&found, "dead_letters"), ["new"]);
}

#[test]
fn a_loss_is_trouble_from_the_first_round_until_a_day_has_passed_without_one() {
    let earlier = Losses::from([((String::new(), "g".to_owned()), 5)]);
    let (mut watch, start) = (TroubleDetector::new(earlier, 0), Instant::now());
    for (hours, lost, newly_lost) in [
        (0, 7, 2),
        (20, 8, 3),
        (43, 8, 3),
        (44, 8, 0),
        (45, 9, 1),
        (46, 0, 0),
    ] {
        let mut samples = [sample("g", |_| {})];
        samples[0].facts.counts.lost = lost;
        let found = watch.evaluate_round(&samples, start + Duration::from_hours(hours));
        assert_eq!(
            found.progress(&samples[0].line).unwrap().counts.lost,
            newly_lost,
            "{hours}"
        );
        assert_eq!(names(&found, "lost_jobs").is_empty(), newly_lost == 0);
    }
}

#[test]
fn the_longest_trouble_stays_named_among_many_worse_ones() {
    let (mut watch, start) = (TroubleDetector::default(), Instant::now());
    let first = sample("first", |line| line.lag = HIGH_LAG + 1);
    watch.evaluate_round(std::slice::from_ref(&first), start);
    let others = (0..500).map(|number| sample(&number.to_string(), |line| line.lag = 9 * HIGH_LAG));
    let found = watch.evaluate_round(
        &others.chain([first]).collect::<Vec<_>>(),
        start + Duration::from_secs(1),
    );
    let lagging = troubled(&found, "lag");
    assert_eq!((lagging.count, lagging.named.len()), (501, MAX_NAMED));
    assert_eq!((lagging.named[0].0, names(&found, "lag")[0]), (start, "first"));
}

#[test]
fn sleepers_are_no_trouble_and_hide_none() {
    let queue = |name, members, waiting: u64, slept| {
        let mut of = sample(name, |line| {
            (line.lag, line.members) = (4 * HIGH_LAG + waiting, Some(members));
        });
        (of.facts.sleeping, of.facts.behind_sleepers) = (2 * HIGH_LAG, 2 * HIGH_LAG);
        of.facts.signs.attempts.slept = slept;
        of
    };
    let round = |slept| {
        [
            queue("asleep", 0, 0, 0),
            queue("busy", 1, 5, slept),
            queue("stuck", 1, 5, 0),
            queue("alone", 0, 5, 0),
        ]
    };
    let mut watch = TroubleDetector::default();
    watch.evaluate_round(&round(0), Instant::now());
    let found = watch.evaluate_round(&round(1), Instant::now());
    assert_eq!(
        ["stuck", "no_member", "lag"].map(|trouble| names(&found, trouble).concat()),
        ["stuck", "alone", ""]
    );
    assert!(!found.is_moving);
}

#[test]
fn a_group_is_stuck_only_if_records_wait_and_nothing_moves() {
    let round = |step: u64| {
        [
            sample("stuck", |line| line.lag = 5 + step),
            sample("moving", |line| (line.lag, line.next_offset) = (5, 1 + step)),
            sample("draining", |line| line.lag = 5 - step),
            sample("alone", |line| (line.lag, line.members) = (5, Some(0))),
            Sample {
                pending: 1,
                ..sample("long job", |line| line.lag = 1)
            },
            Sample {
                facts: GroupSample {
                    is_paused: true,
                    ..GroupSample::default()
                },
                ..sample("paused", |line| line.lag = 5)
            },
            Sample {
                facts: GroupSample {
                    parked_keys: 1,
                    ..GroupSample::default()
                },
                ..sample("parked", |line| line.lag = 5)
            },
        ]
    };
    let mut watch = TroubleDetector::default();
    watch.evaluate_round(&round(0), Instant::now());
    let found = watch.evaluate_round(&round(1), Instant::now());
    assert_eq!(
        ["stuck", "no_member", "parked_keys", "paused"].map(|trouble| names(&found, trouble)),
        [["stuck"], ["alone"], ["parked"], ["paused"]]
    );
}

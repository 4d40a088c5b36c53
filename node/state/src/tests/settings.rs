//! Tests of bounds and deletions that are too large or take too long for a real cluster or the simulation.

use wiber_protocol::{
    record::{Extras, Origin},
    topic_op::{Setting, TopicAction},
    upkeep::{Chunk, Copied},
};

use super::*;

fn state_in_format_2(limits: ClusterLimits) -> State {
    let mut state = State::default();
    state.apply(
        LogId { term: 1, index: 0 },
        50,
        &Change::Upkeep(Upkeep::Limits(limits)),
    );
    state
}

pub(super) fn apply_at(
    state: &mut State,
    clock_ms: u64,
    records: impl IntoIterator<Item = Record>,
) -> Vec<PublishOutcome> {
    let batch = Batch {
        clock_ms,
        records: records.into_iter().collect(),
    };
    state
        .apply(
            LogId {
                term: 1,
                index: state.next_index(),
            },
            100,
            &Change::Records(batch),
        )
        .outcomes
}

pub(super) fn message(topic: &str, extras: Extras) -> Record {
    Record {
        client_id: false,
        extras: extras.boxed(),
        ..record(topic, "", "0123456789", 1)
    }
}

fn keyed_record(key: u64) -> Record {
    message(
        "t",
        Extras {
            key: Some(key.to_string()),
            ..Extras::default()
        },
    )
}

pub(super) fn change(topic: &str, op: TopicAction) -> Record {
    message(
        topic,
        Extras {
            topic_op: Some(op),
            ..Extras::default()
        },
    )
}

fn topic(state: &State) -> &Topic {
    state.topics.get("t").unwrap()
}

#[test]
fn a_new_bound_on_a_large_table_takes_effect_over_several_entries_and_across_a_restart() {
    for (setting, kept) in [
        (Setting::KeepPerKey(Some(1)), 7),
        (Setting::MaxRecords(Some(5)), 5),
    ] {
        let mut state = state_in_format_2(ClusterLimits::default());
        apply_at(&mut state, 1, (0..40_000).map(|n| keyed_record(n % 7)));
        apply_at(&mut state, 2, [change("t", TopicAction::set(vec![setting]))]);
        assert!((10_000..40_000).contains(&topic(&state).records()));
        let mut state = State::restore(state.limits, state.snapshot(), []).unwrap();
        while state.next_work_ms().is_some() {
            apply_at(&mut state, 3, []);
        }
        assert_eq!(
            (topic(&state).records(), topic(&state).next_stored(1)),
            (kept, Some(40_001 - kept))
        );
    }
}

#[test]
fn a_bounded_topic_without_keys_needs_no_memory_for_each_record() {
    let mut state = state_in_format_2(ClusterLimits::default());
    let settings = [Setting::MaxBytes(Some(500_000))].into_iter().collect();
    apply_at(
        &mut state,
        1,
        [change(
            "t",
            TopicAction::Create {
                settings,
                from_one: false,
            },
        )],
    );
    apply_at(&mut state, 2, vec![message("t", Extras::default()); 60_000]);
    assert_eq!(
        (topic(&state).bytes(), topic(&state).log_start_offset),
        (500_000, 10_001)
    );
    assert!(state.delta_bytes() < 30_000, "{}", state.delta_bytes());
}

#[test]
fn a_deleted_name_continues_its_offsets_for_a_week_and_then_begins_at_one() {
    for (after_ms, offset) in [(DELETED_TOPIC_TTL_MS - 1, 2), (DELETED_TOPIC_TTL_MS, 1)] {
        let mut state = state_in_format_2(ClusterLimits::default());
        apply_at(&mut state, 0, [keyed_record(1), change("t", TopicAction::Delete)]);
        apply_at(&mut state, after_ms, [keyed_record(1)]);
        assert_eq!(
            (topic(&state).high_watermark, topic(&state).records()),
            (offset, 1)
        );
    }
}

#[test]
fn for_lack_of_memory_the_topics_deleted_so_far_are_forgotten_from_format_8_on() {
    for (format, first_offset) in [(7, 1), (8, 0)] {
        let mut state = State::default();
        let upkeep = |state: &mut State, step: Upkeep| {
            let index = state.next_index();
            let step = Upkeep::decode(step.encode()).unwrap();
            state.apply(LogId { term: 1, index }, 50, &Change::Upkeep(step));
        };
        let deleted = |name| {
            [
                message(name, Extras::default()),
                change(name, TopicAction::Delete),
            ]
        };
        upkeep(&mut state, Upkeep::Format(format, ClusterLimits::default()));
        apply_at(&mut state, 100, deleted("first"));
        assert_eq!(state.can_forget_deleted(), format == 8);
        upkeep(&mut state, Upkeep::ForgetDeleted);
        assert!(!state.can_forget_deleted());
        assert_eq!(state.next_work_ms() == Some(100), format == 8);
        let saved = crate::Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
        let mut state = State::restore(state.limits, saved, []).unwrap();
        apply_at(&mut state, 130, deleted("second"));
        apply_at(&mut state, 150, []);
        assert_eq!(state.topics.high_watermark("first"), first_offset);
        assert_eq!(state.topics.high_watermark("second"), 1);
        // A client must not conclude that no topic of this name was deleted.
        assert_eq!(
            state.deletions_of("first").complete_ms,
            (format == 8).then_some(50)
        );
    }
}

#[test]
fn deleted_topics_are_bounded_like_existing_ones() {
    let mut state = state_in_format_2(ClusterLimits {
        topics: 2,
        ..ClusterLimits::default()
    });
    for name in ["a", "b", "c", "d"] {
        let outcomes = apply_at(
            &mut state,
            1,
            [
                message(name, Extras::default()),
                change(name, TopicAction::Delete),
            ],
        );
        assert_eq!(outcomes[1], PublishOutcome::TopicChanged { removed: 1 });
    }
    apply_at(&mut state, 2, []);
    assert_eq!(
        ["a", "b", "c", "d"].map(|name| state.topics.high_watermark(name)),
        [0, 0, 1, 1]
    );
}

#[test]
fn a_segment_saves_only_the_topics_that_changed() {
    let mut state = state_in_format_2(ClusterLimits::default());
    state.limits.segment_entries = 1;
    apply_at(
        &mut state,
        1,
        (0..5_000).map(|n| message(&n.to_string(), Extras::default())),
    );
    apply_at(&mut state, 2, [keyed_record(1)]);
    let sizes: Vec<_> = state
        .index
        .unsaved_segments()
        .map(|of| of.delta.size_bytes() + of.after.encode().len())
        .collect();
    assert!(sizes[0] > 50_000 && sizes[1] < 200, "{sizes:?}");
}

#[test]
fn the_ids_of_a_forgotten_topic_do_not_answer_for_its_successor() {
    let mut state = state_in_format_2(ClusterLimits {
        topics: 1,
        ..ClusterLimits::default()
    });
    for (clock_ms, name) in [(1, "t"), (2, "u")] {
        apply_at(
            &mut state,
            clock_ms,
            [record(name, "a", "x", 1), change(name, TopicAction::Delete)],
        );
    }
    let outcomes = apply_at(
        &mut state,
        3,
        [record("t", "b", "x", 1), record("t", "a", "x", 1)],
    );
    assert!(
        matches!(outcomes[1], PublishOutcome::Published { offset: 2, .. }),
        "{outcomes:?}"
    );
}

/// Log cleaning copies a large record that lay among many small, purged records. The log entry with the copy must count
/// entirely as data in use. Otherwise cleaning would copy the record again and again.
#[test]
fn a_new_chunk_is_wholly_live() {
    let mut state = state_in_format_2(ClusterLimits::default());
    state.limits.segment_entries = 1;
    let large = Record {
        body: vec![0; 100_000].into(),
        ..message("t", Extras::default())
    };
    let purge = change(
        "t",
        TopicAction::Purge {
            before: Some(1_001),
            key: None,
        },
    );
    apply_at(
        &mut state,
        1,
        [
            vec![message("t", Extras::default()); 1_000],
            vec![large.clone(), purge],
        ]
        .concat(),
    );
    let copied = Copied {
        origin: Origin {
            log_index: 1,
            ordinal: 1_000,
        },
        term: 1,
        offset: 1_001,
        record: large,
    };
    let chunk = Chunk {
        first_index: 0,
        last_index: 1,
        records: vec![copied],
    };
    state.apply(
        LogId { term: 1, index: 2 },
        100_000,
        &Change::Upkeep(Upkeep::Chunk(chunk)),
    );
    let mut survey = UsageSurvey::new(&state);
    while survey.step(&state) {}
    let placed = |entry| PlacedRecords {
        offsets: 1_001..1_002,
        count: 1,
        bytes: 1,
        address: 1,
        entry,
    };
    let measured = |meta: &SegmentMeta| {
        Some(LiveWeight {
            originals: 0,
            copies: state.live_weight(topic(&state), &placed(meta.last.index)),
        })
    };
    let live: Vec<_> = survey
        .usage(measured)
        .iter()
        .map(|(_, usage)| usage.live_bytes)
        .collect();
    assert_eq!(live, [0, 100_000]);
}

#[test]
fn a_value_does_not_return_when_its_tombstone_expires() {
    let mut state = state_in_format_2(ClusterLimits::default());
    let tombstone = Extras {
        ends_key: true,
        ttl_ms: Some(5),
        ..keyed_record(1).extras().clone()
    };
    apply_at(&mut state, 0, [keyed_record(1), message("t", tombstone)]);
    apply_at(&mut state, 5, []);
    assert_eq!(topic(&state).table().unwrap().current_value("1"), None);
}

#[test]
fn the_limit_of_ended_jobs_survives_a_snapshot() {
    let mut state = super::schedules::state_in_format(5);
    let step = Upkeep::decode(Upkeep::MaxEndedJobs(7).encode()).unwrap();
    state.apply(LogId { term: 1, index: 1 }, 100, &Change::Upkeep(step));
    let snapshot = Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
    assert_eq!(
        State::restore(state.limits, snapshot, [])
            .unwrap()
            .max_ended_jobs(),
        7
    );
}

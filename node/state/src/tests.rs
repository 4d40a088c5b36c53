//! Tests of the decisions that `apply` makes.

mod check;
mod jobs;
mod liveness;
mod priorities;
mod random_log;
mod released;
mod restores;
mod rooms;
mod saved;
mod schedules;
mod settings;
mod sweeps;

use proptest::prelude::*;
use wiber_protocol::{record::Record, upkeep::ClusterLimits};

use super::*;

const MAX_TOPICS: usize = 10_000;

fn record(topic: &str, id: &str, body: &str, lamport: u64) -> Record {
    Record {
        topic: topic.into(),
        id: id.into(),
        client_id: true,
        node: "n1".into(),
        ts_us: 0,
        corrected_us: 0,
        error_bound_us: 0,
        synchronised: false,
        lamport,
        headers: Vec::new(),
        body: body.to_owned().into(),
        ..Record::default()
    }
}

fn apply(state: &mut State, index: u64, records: Vec<Record>) -> Vec<PublishOutcome> {
    state
        .apply(
            LogId { term: 1, index },
            100,
            &Change::Records(Batch {
                clock_ms: index,
                records,
            }),
        )
        .outcomes
}

#[test]
fn from_format_4_on_a_retry_may_belong_to_another_trace() {
    let mut state = schedules::state_in_format(3);
    let publish = |state: &mut State, id, trace: &str| {
        let mut record = record("t", id, "x", 0);
        record.headers.push(("traceparent".into(), trace.into()));
        apply(state, state.next_index(), vec![record]).remove(0)
    };
    publish(&mut state, "old", "1");
    assert_eq!(publish(&mut state, "old", "2"), PublishOutcome::Conflict);
    let (term, index) = (1, state.next_index());
    let switch = wiber_protocol::upkeep::Upkeep::Format(4, ClusterLimits::default());
    state.apply(LogId { term, index }, 100, &Change::Upkeep(switch));
    publish(&mut state, "new", "1");
    assert_eq!(
        [publish(&mut state, "old", "1"), publish(&mut state, "new", "2")],
        [1, 2].map(|offset| PublishOutcome::Duplicate { offset })
    );
}

#[test]
fn a_retry_is_answered_with_the_offset_of_the_stored_record() {
    let mut state = State::default();
    let first = apply(&mut state, 1, vec![record("t", "a", "x", 5)]);
    assert_eq!(
        first,
        [PublishOutcome::Published {
            offset: 1,
            lamport: 5
        }]
    );
    let retry = apply(
        &mut state,
        2,
        vec![record("t", "a", "x", 9), record("t", "b", "y", 9)],
    );
    assert_eq!(
        retry,
        [
            PublishOutcome::Duplicate { offset: 1 },
            PublishOutcome::Published {
                offset: 2,
                lamport: 9
            }
        ]
    );
    assert_eq!(state.record_count, 2);
}

#[test]
fn a_record_is_stored_only_at_its_expected_offset_and_a_retry_is_a_duplicate() {
    let mut state = State::default();
    let expecting = |id: &str, expect| Record {
        expect: Some(expect),
        ..record("t", id, "x", 1)
    };
    let mut publish = |index, record| apply(&mut state, index, vec![record]).remove(0);
    assert_eq!(
        publish(1, expecting("a", 1)),
        PublishOutcome::OffsetMismatch { end: 0 }
    );
    let first = publish(2, expecting("a", 0));
    assert!(
        matches!(first, PublishOutcome::Published { offset: 1, .. }),
        "a refused id is not remembered: {first:?}"
    );
    assert_eq!(
        publish(3, expecting("b", 0)),
        PublishOutcome::OffsetMismatch { end: 1 }
    );
    assert_eq!(
        publish(4, expecting("a", 0)),
        PublishOutcome::Duplicate { offset: 1 },
        "a retry of a stored record is a duplicate, although the topic has a new end"
    );
    let second = publish(5, expecting("b", 1));
    assert!(matches!(second, PublishOutcome::Published { offset: 2, .. }));
}

#[test]
fn forgotten_sequence_numbers_survive_a_snapshot() {
    let mut state = State::default();
    let numbered = |number: u64| record("t", &format!("e4db4a4bdd913d3d-{number}"), "x", 1);
    let batch = |clock_ms, number| {
        Change::Records(Batch {
            clock_ms,
            records: vec![numbered(number)],
        })
    };
    let at = |index| LogId { term: 1, index };
    state.apply(at(1), 100, &batch(0, 1));
    state.apply(at(2), 100, &batch(WindowLimits::DEFAULT.age_ms + 1, 2));
    assert_eq!(state.ids.window.len(), 1, "the first id is older than the window");
    let bytes = state.snapshot().encode().unwrap();
    let snapshot = Snapshot::decode(&bytes).expect("a valid snapshot");
    let mut restored = State::restore(StateLimits::default(), snapshot, []).unwrap();
    for state in [&mut state, &mut restored] {
        let outcomes = state
            .apply(at(3), 100, &batch(WindowLimits::DEFAULT.age_ms + 2, 1))
            .outcomes;
        assert_eq!(outcomes, [PublishOutcome::Expired]);
        let outcomes = state
            .apply(at(4), 100, &batch(WindowLimits::DEFAULT.age_ms + 2, 2))
            .outcomes;
        assert_eq!(outcomes, [PublishOutcome::Duplicate { offset: 2 }]);
    }
}

#[test]
fn a_record_for_a_topic_beyond_the_maximum_is_refused() {
    let mut state = State::default();
    let all = (0..MAX_TOPICS).map(|n| record(&format!("t{n}"), "a", "x", 1));
    let stored = apply(&mut state, 1, all.collect());
    assert!(
        stored
            .iter()
            .all(|outcome| matches!(outcome, PublishOutcome::Published { .. }))
    );
    let more = vec![record("new", "a", "x", 1), record("t7", "b", "x", 1)];
    let outcomes = apply(&mut state, 2, more);
    assert_eq!(outcomes[0], PublishOutcome::TooManyTopics);
    assert!(matches!(outcomes[1], PublishOutcome::Published { offset: 2, .. }));
    assert_eq!(state.topics.len(), MAX_TOPICS);
}

#[test]
fn an_id_reused_with_different_content_conflicts_only_within_its_topic() {
    let mut state = State::default();
    let outcomes = apply(
        &mut state,
        1,
        vec![
            record("t", "a", "x", 1),
            record("u", "a", "x", 1),
            record("t", "a", "other", 1),
        ],
    );
    assert_eq!(
        outcomes,
        [
            PublishOutcome::Published {
                offset: 1,
                lamport: 1
            },
            PublishOutcome::Published {
                offset: 1,
                lamport: 2
            },
            PublishOutcome::Conflict,
        ]
    );
}

proptest! {
    #[test]
    fn offsets_have_no_gaps_and_lamport_times_rise_strictly(
        batches in proptest::collection::vec(
            proptest::collection::vec(("[ab]", "[a-d]", "[xy]", 0_u64..50), 1..6), 1..20)
    ) {
        let mut state = State::default();
        let mut last_lamport = 0;
        let mut offsets = std::collections::BTreeMap::new();
        for (index, batch) in (1_u64..).zip(batches) {
            let records: Vec<_> =
                batch.iter().map(|(topic, id, body, stamp)| record(topic, id, body, *stamp)).collect();
            for (outcome, record) in apply(&mut state, index, records.clone()).iter().zip(&records) {
                if let PublishOutcome::Published { offset, lamport } = outcome {
                    prop_assert!(*lamport > last_lamport && *lamport >= record.lamport);
                    last_lamport = *lamport;
                    let last = offsets.entry(record.topic.clone()).or_insert(0);
                    prop_assert_eq!(*offset, *last + 1);
                    *last = *offset;
                }
            }
        }
    }
}

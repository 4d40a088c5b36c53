//! Tests deletions that take several log entries. In these tests, one entry can process only eight records.

use wiber_protocol::{
    pattern::Pattern,
    record::{Delay, Extras},
    stream_op::{StreamDefinition, StreamOp},
    topic_op::{Setting, TopicAction, TopicSettings},
};

use super::{
    settings::{apply_at, change, message},
    *,
};
use crate::sweeps::purgeable_per_entry;

/// Returns a state with the stream `t`, which holds one record for each number in `keys`. A 0 gives a record without a
/// key.
fn state_with_keys(step: fn(ClusterLimits) -> Upkeep, keys: &[u8]) -> State {
    let mut state = State::default();
    let switch = Change::Upkeep(step(ClusterLimits::default()));
    state.apply(LogId { term: 1, index: 0 }, 50, &switch);
    let define = StreamOp::Define {
        definition: StreamDefinition::default(),
        settings: TopicSettings::default(),
        first_offset: 1,
        replaces: 0,
    };
    apply_at(&mut state, 0, [stream_record(define)]);
    apply_at(&mut state, 0, keys.iter().copied().map(keyed_record));
    state
}

fn key_text(key: u8) -> Option<String> {
    (key > 0).then(|| format!("{}.{}", key % 2, key / 2))
}

fn keyed_record(key: u8) -> Record {
    let extras = Extras {
        key: key_text(key),
        ..Extras::default()
    };
    message("t", extras)
}

fn stream_record(op: StreamOp) -> Record {
    let extras = Extras {
        stream_op: Some(Box::new(op)),
        ..Extras::default()
    };
    message("t", extras)
}

fn stored_offsets(state: &State) -> Vec<u64> {
    let topic = state.topics.get("t").unwrap();
    topic.records_from(0).map(|(offset, _)| offset).collect()
}

fn restarted(state: &State) -> State {
    let snapshot = Snapshot::decode(&state.snapshot().encode().unwrap()).unwrap();
    State::restore(state.limits, snapshot, []).unwrap()
}

fn purges() -> impl Strategy<Value = Record> {
    let before = || prop_oneof![Just(u64::MAX), 0..130_u64];
    let filter = proptest::sample::select(vec![None, Some("0.*"), Some("*.1"), Some("1.0"), Some("x.>")]);
    prop_oneof![
        (before(), 0..4_u8).prop_map(|(before, key)| {
            let (before, key) = (Some(before), key_text(key));
            change("t", TopicAction::Purge { before, key })
        }),
        (filter, before(), prop_oneof![Just(0), 0..60_u64]).prop_map(|(filter, before, keep)| {
            let filter = filter.map(|filter| Pattern::new(filter).unwrap());
            stream_record(StreamOp::Purge { filter, before, keep })
        }),
    ]
}

/// Computes the offsets that should remain after `purge`. This is a reference implementation, independent of the code
/// under test.
fn offsets_after_purge(keys: &[u8], purge: &Record) -> Vec<u64> {
    let (filter, before, keep) = match (&purge.extras().topic_op, purge.extras().stream_op.as_deref()) {
        (Some(TopicAction::Purge { before, key }), _) => (
            key.as_deref().map(|key| Pattern::new(key).unwrap()),
            before.unwrap(),
            0,
        ),
        (_, Some(StreamOp::Purge { filter, before, keep })) => (filter.clone(), *before, *keep),
        _ => unreachable!("a purge"),
    };
    let matches = |key| match (&filter, key_text(key)) {
        (None, _) => true,
        (Some(filter), key) => key.is_some_and(|key| filter.matches(&key)),
    };
    let selected = (1..before).zip(keys).filter(|(_, key)| matches(**key));
    let mut deleted: Vec<u64> = selected.map(|(offset, _)| offset).collect();
    deleted.truncate(deleted.len().saturating_sub(usize::try_from(keep).unwrap()));
    (1..=keys.len() as u64)
        .filter(|offset| !deleted.contains(offset))
        .collect()
}

proptest! {
    #[test]
    fn a_sweep_deletes_what_one_entry_of_format_2_deletes_in_small_steps_and_across_restarts(
        keys in proptest::collection::vec(0..12_u8, 0..120),
        purge in purges(),
    ) {
        let mut kept = offsets_after_purge(&keys, &purge);
        let deleted = (keys.len() - kept.len()) as u64;
        let mut at_once = state_with_keys(Upkeep::Limits, &keys);
        let outcomes = apply_at(&mut at_once, 0, [purge.clone()]);
        prop_assert_eq!(outcomes, [PublishOutcome::TopicChanged { removed: deleted }]);
        prop_assert_eq!(&stored_offsets(&at_once), &kept);

        let mut state = state_with_keys(|limits| Upkeep::Format(3, limits), &keys);
        let counted = match apply_at(&mut state, 0, [purge])[0] {
            PublishOutcome::TopicChanged { removed } => removed,
            PublishOutcome::Sweeping { removed, log_index } => loop {
                if let Some(uncounted) = state.finished_sweep_count("t", log_index) {
                    break removed + uncounted;
                }
                prop_assert_eq!(state.next_work_ms(), Some(0));
                let rows = |state: &State| state.topics.totals().tracked_records;
                let before = rows(&state);
                state = restarted(&state);
                // Publish a record while the purge runs. The purge must not delete it.
                apply_at(&mut state, 0, [keyed_record(1)]);
                kept.push(state.topics.high_watermark("t"));
                let was_replaced = !state.topics.take_garbage().is_empty();
                prop_assert!(was_replaced || before + 1 - rows(&state) <= purgeable_per_entry());
            },
            other => panic!("{other:?}"),
        };
        prop_assert_eq!((counted, stored_offsets(&state), state.next_work_ms()), (deleted, kept, None));
    }
}

#[test]
fn a_topic_with_many_delayed_records_is_deleted_after_them_and_a_retry_waits_too() {
    let mut state = state_with_keys(|limits| Upkeep::Format(3, limits), &[1, 2]);
    let delayed = |number: u32| Record {
        id: number.to_string(),
        ..message(
            "t",
            Extras {
                delay: Some(Delay::ForMs(1_000)),
                ..Extras::default()
            },
        )
    };
    apply_at(&mut state, 0, (0..20).map(delayed));
    let delete = Record {
        client_id: true,
        id: "delete".to_owned(),
        ..change("t", TopicAction::Delete)
    };
    for log_index in [4, 5] {
        let outcomes = apply_at(&mut state, 0, [delete.clone()]);
        assert_eq!(
            outcomes,
            [PublishOutcome::Sweeping {
                removed: 22,
                log_index
            }]
        );
    }
    // While the topic is being deleted, it must refuse publishes and changes of settings. Otherwise they would be
    // acknowledged, and then vanish with the topic.
    let set = change("t", TopicAction::set(Vec::new()));
    assert_eq!(
        apply_at(&mut state, 0, [keyed_record(1), set]),
        [PublishOutcome::TopicBusy; 2]
    );
    while state.finished_sweep_count("t", 5).is_none() {
        assert!(state.topics.existing("t").is_some() && state.next_index() < 20);
        state = restarted(&state);
        apply_at(&mut state, 0, []);
    }
    assert!(state.topics.existing("t").is_none() && state.streams.get("t").is_none());
    assert_eq!(state.delayed.count(), 0);
}

#[test]
fn retention_visits_many_topics_in_several_steps_and_nobody_reads_in_between() {
    let mut state = state_with_keys(|limits| Upkeep::Format(3, limits), &[]);
    state.limits.segment_entries = 1;
    let names = || (0..100).map(|number| format!("plain.{number}"));
    apply_at(
        &mut state,
        0,
        names().map(|name| message(&name, Extras::default())),
    );
    let expire = Change::Upkeep(Upkeep::Expire { last_index: 3 });
    state.begin_entry(LogId { term: 1, index: 4 }, 50, &expire);
    let mut steps = 0;
    while state.has_entry_steps_left() {
        assert!(!state.is_readable());
        state.continue_entry();
        steps += 1;
    }
    assert!(steps > 10 && state.is_readable());
    assert!(names().all(|name| state.topics.log_start_offset(&name) == 2));
}

#[test]
fn a_tombstone_leaves_the_many_versions_of_its_key_to_a_sweep() {
    let mut state = state_with_keys(|limits| Upkeep::Format(3, limits), &[1; 600]);
    let keep = TopicAction::set(vec![Setting::KeepPerKey(Some(1_000))]);
    apply_at(&mut state, 0, [change("t", keep)]);
    let extras = Extras {
        key: key_text(1),
        ends_key: true,
        ..Extras::default()
    };
    apply_at(&mut state, 0, [message("t", extras)]);
    assert!(stored_offsets(&state).len() > 500);
    while state.next_work_ms() == Some(0) {
        apply_at(&mut state, 0, []);
    }
    assert_eq!(stored_offsets(&state), [601]);
}

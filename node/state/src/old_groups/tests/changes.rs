//! Tests of each change to a consumer group, and of the reasons to refuse it.

use wiber_protocol::{
    entry::{Entry, EntryKind},
    ids::GroupId,
};

use super::*;
use wiber_protocol::upkeep::ClusterLimits;

#[test]
fn a_change_of_a_group_gets_no_offset_and_no_lamport_time() {
    let mut log = Log::with_messages(3);
    let (lamport, count) = (log.state.lamport, log.state.record_count);
    log.change(create(1, 5));
    log.change(deliver(1..=2));
    log.change(ack(1..=1));
    assert_eq!((log.state.lamport, log.state.record_count), (lamport, count));
    assert_eq!(log.state.topics.high_watermark(TOPIC), 3);
    assert_eq!(log.group().next_offset(), 2);
    assert_eq!(log.group().deliveries(2), 1);
}

#[test]
fn changes_of_an_unknown_group_are_refused() {
    let mut log = Log::with_messages(3);
    for record in [
        deliver(1..=1),
        ack(1..=1),
        op_record(GroupAction::Delete),
        op_record(GroupAction::Seek { next_offset: 1 }),
        op_record(GroupAction::Skip { next_offset: 1 }),
        dead_letter(1),
    ] {
        assert_eq!(log.apply_one(record), PublishOutcome::NoSuchGroup);
    }
    assert_eq!(log.state.topics.len(), 1);
}

#[test]
fn only_delivered_records_can_be_acknowledged_and_more_than_once() {
    let mut log = Log::with_messages(9);
    log.change(create(3, 5));
    assert_eq!(log.apply_one(ack(3..=3)), PublishOutcome::OutOfGroupRange);
    log.change(ack(1..=2));
    log.change(deliver(3..=5));
    assert_eq!(log.apply_one(ack(1..=6)), PublishOutcome::OutOfGroupRange);
    assert_eq!(
        log.group().next_offset(),
        3,
        "a refused acknowledgement has no effect at all"
    );
    log.change(ack(4..=4));
    log.change(ack(4..=4));
    assert_eq!((log.group().next_offset(), log.group().is_done(4)), (3, true));
    log.change(ack(3..=3));
    assert_eq!(log.group().next_offset(), 5);
    log.change(ack(1..=4));
}

#[test]
fn acknowledged_records_are_not_delivered_again() {
    let mut log = Log::with_messages(9);
    log.change(create(1, 5));
    log.change(deliver(1..=3));
    log.change(ack(2..=2));
    log.change(deliver(1..=3));
    let counts: Vec<u32> = (1..=4).map(|offset| log.group().deliveries(offset)).collect();
    assert_eq!(counts, [2, 0, 2, 0]);
    assert_eq!(log.group().redelivered(), 2);
}

#[test]
fn records_beyond_the_group_window_cannot_be_delivered() {
    let mut log = Log::with_messages(2_000);
    log.change(create(1, 5));
    assert_eq!(log.apply_one(deliver(1..=1_025)), PublishOutcome::OutOfGroupRange);
    log.change(deliver(1..=1_024));
    log.change(ack(2..=1_024));
    assert_eq!(
        log.apply_one(deliver(1_025..=1_025)),
        PublishOutcome::OutOfGroupRange
    );
    log.change(ack(1..=1));
    log.change(deliver(1_025..=2_000));
    assert_eq!(
        log.apply_one(deliver(2_001..=2_001)),
        PublishOutcome::OutOfGroupRange,
        "the topic has no such record"
    );
}

#[test]
fn a_dead_letter_is_stored_and_acknowledges_the_original_record() {
    let mut log = Log::with_messages(9);
    log.change(create(1, 2));
    log.change(deliver(1..=2));
    assert_eq!(log.apply_one(dead_letter(1)), PublishOutcome::OutOfGroupRange);
    log.change(deliver(1..=2));
    let outcome = log.apply_one(dead_letter(1));
    assert!(
        matches!(outcome, PublishOutcome::Published { offset: 1, .. }),
        "{outcome:?}"
    );
    assert_eq!((log.group().next_offset(), log.group().dead_letters()), (2, 1));
    assert_eq!(log.apply_one(dead_letter(1)), PublishOutcome::GroupChanged);
    log.change(ack(2..=2));
    assert_eq!(log.apply_one(dead_letter(2)), PublishOutcome::GroupChanged);
    assert_eq!(log.state.topics.high_watermark("dead.t.g"), 1);
    assert_eq!(log.group().dead_letters(), 1);
}

#[test]
fn a_dead_letter_beyond_the_maximum_number_of_topics_acknowledges_nothing() {
    let mut log = Log::with_messages(1);
    log.change(create(1, 1));
    log.change(deliver(1..=1));
    log.apply(
        (1..ClusterLimits::FORMAT_1.topics)
            .map(|n| message(&n.to_string()))
            .collect(),
    );
    assert_eq!(log.apply_one(dead_letter(1)), PublishOutcome::TooManyTopics);
    assert_eq!((log.group().deliveries(1), log.group().dead_letters()), (1, 0));
}

#[test]
fn beyond_the_maximum_a_group_is_created_only_after_another_is_deleted() {
    let mut log = Log::default();
    let named = |name: usize| {
        let mut record = create(1, 5);
        record.topic = (name % 7).to_string().into();
        record.group_op.as_mut().expect("an op").group = name.to_string();
        record
    };
    for outcome in log.apply((0..MAX_GROUPS).map(named).collect()) {
        assert_eq!(outcome, PublishOutcome::GroupChanged);
    }
    assert_eq!(log.apply_one(named(MAX_GROUPS)), PublishOutcome::TooManyGroups);
    assert_eq!(
        log.apply_one(named(5)),
        PublishOutcome::GroupChanged,
        "this group exists already"
    );
    let mut delete = named(5);
    delete.group_op.as_mut().expect("an op").action = GroupAction::Delete;
    log.change(delete);
    log.change(named(MAX_GROUPS));
    assert_eq!(log.state.groups.len(), MAX_GROUPS);
}

#[test]
fn creating_an_existing_group_does_not_change_it() {
    let mut log = Log::with_messages(3);
    log.change(create(1, 2));
    log.change(create(3, 9));
    assert_eq!(
        (log.group().next_offset(), log.group().settings.max_deliveries),
        (1, 2)
    );
    log.change(op_record(GroupAction::Delete));
    log.change(create(7, 9));
    assert_eq!(
        log.group().next_offset(),
        4,
        "the offset is limited to the topic's end"
    );
}

/// A batch can contain records without an offset. Readers must still compute the right offsets for the records after
/// them.
#[test]
fn readers_skip_records_without_an_offset() {
    let mut log = Log::with_messages(2);
    let records = vec![
        create(1, 1),
        message(TOPIC),
        deliver(1..=3),
        dead_letter(2),
        dead_letter(2),
        message(TOPIC),
    ];
    let outcomes = log.apply(records.clone());
    let stored = |outcome: &PublishOutcome| matches!(outcome, PublishOutcome::Published { .. });
    let places: Vec<usize> = (0..6).filter(|at| stored(&outcomes[*at])).collect();
    assert_eq!(places, [1, 3, 5], "{outcomes:?}");
    let log_id = LogId {
        term: 1,
        index: log.index,
    };
    let batch = Batch { clock_ms: 0, records }.encode();
    let entry = Entry::encode(GroupId(0), log_id, EntryKind::Records, (0, false), &batch);
    for (topic, from, offsets) in [(TOPIC, 3, vec![3, 4]), ("dead.t.g", 1, vec![1])] {
        let crate::FoundEntries::Positions(positions) = log.state.find_entries(topic, from, 9) else {
            unreachable!("no segment is saved")
        };
        let read = crate::decode_topic_records(&entry, &positions[0], topic).expect("the entry is whole");
        let read: Vec<_> = read
            .iter()
            .map(|committed| (committed.offset, committed.lamport))
            .collect();
        let decided: Vec<_> = outcomes
            .iter()
            .filter_map(|outcome| match outcome {
                PublishOutcome::Published { offset, lamport } => Some((*offset, *lamport)),
                _ => None,
            })
            .filter(|(_, lamport)| read.iter().any(|(_, of)| of == lamport))
            .collect();
        assert_eq!(read, decided);
        assert_eq!(
            read.iter().map(|(offset, _)| *offset).collect::<Vec<_>>(),
            offsets
        );
    }
}

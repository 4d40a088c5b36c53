//! Tests records that no member acknowledges.

use wiber_protocol::record::MAX_TOPIC_BYTES;
use wiber_state::Committed;

use super::*;
use crate::delivery::letter::with_origin;
use wiber_state::{DueDeadLetter, Key, dead_letter_topic};

#[test]
fn a_record_becomes_a_dead_letter_after_its_last_failed_attempt() {
    let mut case = GroupFixture::with_records(1);
    let a = case.core.join(9);
    for delivery in 1..=MAX_DELIVERIES {
        assert_eq!(case.run_delivery_round()[&a], [(1, delivery)]);
        case.core.nack(a, 1);
    }
    let plan = case.plan();
    let last = DeliveredRecord {
        offset: 1,
        delivery: MAX_DELIVERIES,
    };
    assert_eq!(plan.dead_letters, [(last, Some(DeliveryFailure::Nacked))]);
    // Storing the dead letter fails. The record stays in the group, and the coordinator tries again later.
    case.core.delay_dead_letters(case.now);
    assert!(case.plan().is_empty());
    case.now = case.core.next_deadline(case.now).expect("another attempt");
    let plan = case.plan();
    case.commit(&plan);
    assert_eq!((case.group().next_offset(), case.group().dead_letters()), (2, 1));
    assert!(case.plan().is_empty());
}

#[test]
fn a_dead_letter_topic_name_is_never_too_long_and_stays_distinct() {
    assert_eq!(
        dead_letter_topic("orders.eu", "billing"),
        "dead.orders.eu.billing"
    );
    let group = "g".repeat(64);
    let long = |last: char| dead_letter_topic(&format!("{}{last}", "ä".repeat(123)), &group);
    for last in ['a', 'b'] {
        assert!(long(last).len() <= MAX_TOPIC_BYTES, "{}", long(last).len());
        assert!(long(last).ends_with(&group));
    }
    assert_ne!(long('a'), long('b'));
}

#[test]
fn a_dead_letter_has_headers_that_describe_its_origin() {
    let header = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let original = Committed {
        record: Record {
            topic: "dead.t.g".into(),
            id: "m1".to_owned(),
            headers: vec![header("kind", "x"), header("dead-offset", "7")],
            binary_safe: true,
            ..Record::default()
        },
        offset: 3,
        lamport: 9,
        log_id: LogId { term: 1, index: 4 },
    };
    let due_letter = DueDeadLetter {
        offset: 3,
        attempts: 5,
        failure: None,
        error: Some("why".into()),
    };
    let made = with_origin(
        Record::default(),
        &Key::group("dead.t.g", "again"),
        &original.record,
        &due_letter,
    );
    assert_eq!(
        made.headers,
        [
            header("kind", "x"),
            header("dead-topic", "dead.t.g"),
            header("dead-group", "again"),
            header("dead-offset", "3"),
            header("dead-deliveries", "5"),
            header("dead-reason", "not_acknowledged"),
            header("dead-id", "m1"),
            header("dead-error", "why"),
        ]
    );
    assert!(made.is_message() && made.binary_safe);
}

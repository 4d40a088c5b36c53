//! Creates dead letters: copies of records that no member acknowledged.

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    record::{Extras, MAX_TOPIC_BYTES, Record},
};
use wiber_state::Committed;

use super::coordinator::{DeliveredRecord, DeliveryFailure};

/// The `dead-reason` if the coordinator does not know why the last delivery failed, for example because an earlier
/// leader delivered the record.
const UNKNOWN_REASON: &str = "not_acknowledged";
/// The length of the hash in a shortened topic name, in hexadecimal digits.
const HASH_DIGITS: usize = 16;

/// Returns the name of a group's dead-letter topic: `dead.<topic>.<group>`. If the name is too long, a hash replaces
/// the end of `<topic>`.
pub(crate) fn dead_letter_topic(topic: &str, group: &str) -> String {
    let name = format!("dead.{topic}.{group}");
    if name.len() <= MAX_TOPIC_BYTES {
        return name;
    }
    let hash = blake3::hash(topic.as_bytes()).to_hex();
    let kept = MAX_TOPIC_BYTES - "dead.".len() - "~".len() - HASH_DIGITS - ".".len() - group.len();
    let topic = &topic[..topic.floor_char_boundary(kept)];
    format!("dead.{topic}~{}.{group}", &hash[..HASH_DIGITS])
}

/// Creates the dead letter for the record `original`. Once the dead letter is stored, the group is done with the
/// original record. `stamped` provides the dead letter's id, stamps and body.
pub(super) fn dead_letter(
    stamped: Record,
    original: &Committed,
    group: &str,
    delivered: DeliveredRecord,
    failure: Option<DeliveryFailure>,
) -> Record {
    let topic = original.record.topic.to_string();
    let own = [
        ("dead-topic", topic.clone()),
        ("dead-group", group.to_owned()),
        ("dead-offset", delivered.offset.to_string()),
        ("dead-deliveries", delivered.delivery.to_string()),
        (
            "dead-reason",
            failure.map_or(UNKNOWN_REASON, DeliveryFailure::as_str).to_owned(),
        ),
    ];
    // If the original is a dead letter itself, its dead-letter headers are replaced.
    let is_own = |key: &str| own.iter().any(|(own, _)| *own == key);
    let mut headers = original.record.headers.clone();
    headers.retain(|(key, _)| !is_own(key));
    headers.extend(own.map(|(key, value)| (key.to_owned(), value)));
    let extras = Extras {
        key: original.record.extras().key.clone(),
        ends_key: original.record.extras().ends_key,
        ..Extras::default()
    };
    Record {
        headers,
        extras: extras.boxed(),
        binary_safe: original.record.binary_safe,
        group_op: Some(GroupOp {
            group: group.to_owned(),
            action: GroupAction::DeadLetter {
                topic,
                offset: delivered.offset,
            },
        }),
        ..stamped
    }
}

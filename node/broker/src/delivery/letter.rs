//! The form of a dead letter: a copy of a record, with headers that say where it comes from.

use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    record::{Extras, Record},
    stream_op::StreamMessage,
};
use wiber_state::{Committed, DueLetter, Failure, Key};

use crate::write::Stamper;

const TOPIC: &str = "dead-topic";
const GROUP: &str = "dead-group";
const OFFSET: &str = "dead-offset";
const ID: &str = "dead-id";
/// All headers of a dead letter. Those of an original that is a dead letter itself are replaced.
const HEADERS: [&str; 7] = [
    TOPIC,
    GROUP,
    OFFSET,
    "dead-deliveries",
    "dead-reason",
    ID,
    "dead-error",
];

/// Creates the dead letter of `original`. Once it is stored, the consumer is done with the original.
pub(super) fn dead_letter(stamper: &Stamper, key: &Key, original: &Record, due_letter: &DueLetter) -> Record {
    let copy = stamper.record(
        &stamper.moment(),
        key.dead_topic().into(),
        None,
        original.body.clone(),
    );
    with_origin(copy, key, original, due_letter)
}

pub(super) fn with_origin(stamped: Record, key: &Key, original: &Record, due_letter: &DueLetter) -> Record {
    let values = [
        Some(key.topic.to_string()),
        Some(key.listed_name()),
        Some(due_letter.offset.to_string()),
        Some(due_letter.attempts.to_string()),
        Some(Failure::reason(due_letter.failure).to_owned()),
        Some(original.id.clone()),
        due_letter.error.as_deref().map(str::to_owned),
    ];
    let mut headers = own_headers(original);
    headers.extend(
        HEADERS
            .iter()
            .zip(values)
            .filter_map(|(name, value)| Some(((*name).to_owned(), value?))),
    );
    let extras = Extras {
        key: original.extras().key.clone(),
        ends_key: original.extras().ends_key,
        ..Extras::default()
    };
    let action = GroupAction::DeadLetter {
        topic: key.topic.to_string(),
        offset: due_letter.offset,
    };
    Record {
        headers,
        extras: extras.boxed(),
        binary_safe: original.binary_safe,
        group_op: Some(GroupOp {
            group: key.listed_name(),
            action,
        }),
        ..stamped
    }
}

/// Gives a dead letter the block of NATS headers that its original has beside its own headers. That needs log format 4.
pub(super) fn keep_header_block(letter: &mut Record, original: &Record) {
    let message = original.extras().stream_message.as_ref();
    if let Some(block) = message.and_then(|message| message.header_block.clone()) {
        letter.extras.get_or_insert_default().stream_message = Some(StreamMessage {
            header_block: Some(block),
            ..StreamMessage::default()
        });
    }
}

/// Returns the offset of the original, if `letter` is a dead letter of this consumer.
pub(super) fn original_offset(letter: &Record, key: &Key) -> Option<u64> {
    let is_own = header(letter, TOPIC)? == &*key.topic && header(letter, GROUP)? == key.listed_name();
    header(letter, OFFSET).filter(|_| is_own)?.parse().ok()
}

/// Turns a dead letter back into its original, which keeps the times of the dead letter.
pub(super) fn restored(letter: Committed, key: &Key) -> Option<Committed> {
    let offset = original_offset(&letter.record, key)?;
    let record = Record {
        topic: key.topic.clone(),
        // The dead letters of the releases do not name the id.
        id: header(&letter.record, ID).unwrap_or(&letter.record.id).to_owned(),
        headers: own_headers(&letter.record),
        group_op: None,
        ..letter.record
    };
    Some(Committed {
        record,
        offset,
        ..letter
    })
}

pub(super) fn header<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
    let (_, value) = record.headers.iter().find(|(key, _)| key == name)?;
    Some(value)
}

fn own_headers(record: &Record) -> Vec<(String, String)> {
    let own = record
        .headers
        .iter()
        .filter(|(name, _)| !HEADERS.contains(&name.as_str()));
    own.cloned().collect()
}

//! The form of a dead letter: a copy of a record, with headers that say where it comes from.

use bytes::{BufMut as _, Bytes, BytesMut};
use wiber_protocol::{
    codec::{DecodeError, Reader, put_bytes, put_varint},
    group_op::{GroupAction, GroupOp, HEADER_DEAD_TOPIC as TOPIC},
    ids::LogId,
    job_op::{JobOp, Terms},
    record::{Batch, Extras, Record},
    stream_op::StreamMessage,
};
use wiber_state::{Committed, DeliveryTerms, DueDeadLetter, Failure, Key};

use crate::write::Stamper;

const GROUP_HEADER: &str = "dead-group";
const OFFSET_HEADER: &str = "dead-offset";
const ID_HEADER: &str = "dead-id";
/// The headers that a dead letter adds. If the original is itself a dead letter, its values for these headers are
/// replaced.
const HEADERS: [&str; 7] = [
    TOPIC,
    GROUP_HEADER,
    OFFSET_HEADER,
    "dead-deliveries",
    "dead-reason",
    ID_HEADER,
    "dead-error",
];

/// Creates the dead letter of `original`. Once the dead letter is stored, the consumer no longer delivers the original.
pub(super) fn dead_letter(
    stamper: &Stamper,
    key: &Key,
    original: &Record,
    due_letter: &DueDeadLetter,
) -> Record {
    let copy = stamper.record(
        &stamper.moment(),
        key.dead_topic().into(),
        None,
        original.body.clone(),
    );
    with_origin(copy, key, original, due_letter)
}

pub(super) fn with_origin(
    stamped: Record,
    key: &Key,
    original: &Record,
    due_letter: &DueDeadLetter,
) -> Record {
    let values = [
        Some(key.topic.to_string()),
        Some(key.listed_name()),
        Some(due_letter.offset.to_string()),
        // Report at least 1 attempt. On a full disk, a delivery is not always counted, so `attempts` can be 0 although
        // a worker has rejected the record.
        Some(due_letter.attempts.max(1).to_string()),
        Some(Failure::dead_reason_header(due_letter.failure).to_owned()),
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
        job_op: job_settings_to_keep(key, original).map(|terms| JobOp::Enqueue(terms).into()),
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

/// Returns the job's priority and attempt limit, so that they can be stored in its dead letter. A queue needs them to
/// redrive the job after the original is deleted.
fn job_settings_to_keep(key: &Key, original: &Record) -> Option<Terms> {
    let terms = original.extras().terms()?;
    (key.is_queue() && DeliveryTerms::from_record(original) != DeliveryTerms::NONE).then(|| Terms {
        priority: terms.priority,
        max_deliveries: terms.max_deliveries,
        ..Terms::default()
    })
}

/// Stores extra data in `letter`, so that [`restore_original`] can rebuild `original` exactly. Needs log format 4.
///
/// ```text
/// original = lamport: varint · term: varint · log_index: varint · has_headers: flag · batch: bytes
/// ```
/// The fields are listed in order, as `name: encoding`. `batch` is the original record, minus the parts that the letter
/// already contains: the body, the block of NATS headers, and usually the headers.
pub(super) fn embed_original(letter: &mut Record, original: &Committed) {
    let mut rest = Record {
        body: Bytes::new(),
        ..original.record.clone()
    };
    let has_headers = rest.headers != own_headers(letter);
    if !has_headers {
        rest.headers.clear();
    }
    let extras = letter.extras.get_or_insert_default();
    extras.stream_message = header_block(&mut rest)
        .and_then(Option::take)
        .map(|block| StreamMessage {
            header_block: Some(block),
            ..StreamMessage::default()
        });
    let mut out = BytesMut::new();
    for number in [original.lamport, original.log_id.term, original.log_id.index] {
        put_varint(&mut out, number);
    }
    out.put_u8(has_headers.into());
    let batch = Batch {
        clock_ms: 0,
        records: vec![rest],
    };
    put_bytes(&mut out, &batch.encode());
    extras.original = Some(out.freeze());
}

fn header_block(record: &mut Record) -> Option<&mut Option<Bytes>> {
    Some(&mut record.extras.as_mut()?.stream_message.as_mut()?.header_block)
}

/// The inverse of [`embed_original`].
fn read_original(bytes: Bytes, mut letter: Record, offset: u64) -> Result<Committed, DecodeError> {
    let mut reader = Reader::new(bytes);
    let lamport = reader.varint("original's Lamport time")?;
    let log_id = LogId {
        term: reader.varint("original's term")?,
        index: reader.varint("original's entry")?,
    };
    let has_headers = reader.flag("original's headers")?;
    let mut batch = Batch::decode(reader.bytes("original")?)?;
    let mut record = batch
        .records
        .pop()
        .ok_or(DecodeError::unknown("number of originals", 0_u8))?;
    if !has_headers {
        record.headers = own_headers(&letter);
    }
    if let Some(block) = header_block(&mut record) {
        *block = header_block(&mut letter).and_then(Option::take);
    }
    record.body = letter.body;
    Ok(Committed {
        record,
        offset,
        lamport,
        log_id,
    })
}

/// Returns the offset of the original, if `letter` is a dead letter of this consumer.
pub(super) fn original_offset(letter: &Record, key: &Key) -> Option<u64> {
    let is_own = header(letter, TOPIC)? == &*key.topic && header(letter, GROUP_HEADER)? == key.listed_name();
    header(letter, OFFSET_HEADER).filter(|_| is_own)?.parse().ok()
}

/// Rebuilds the original record from a dead letter of this consumer. Before log format 4, a dead letter did not store
/// the original's times and node, so the result has those of the dead letter.
pub(crate) fn restore_original(letter: Committed, key: &Key) -> Result<Option<Committed>, DecodeError> {
    let Some(offset) = original_offset(&letter.record, key) else {
        return Ok(None);
    };
    if let Some(original) = letter.record.extras().original.clone() {
        let mut original = read_original(original, letter.record, offset)?;
        // Use the topic's current name, because it may have been restored from a backup under another name.
        original.record.topic = key.topic.clone();
        return Ok(Some(original));
    }
    let record = Record {
        topic: key.topic.clone(),
        // Fall back to the letter's own id, because dead letters from earlier releases lack the header with the
        // original's id.
        id: header(&letter.record, ID_HEADER)
            .unwrap_or(&letter.record.id)
            .to_owned(),
        headers: own_headers(&letter.record),
        group_op: None,
        ..letter.record
    };
    Ok(Some(Committed {
        record,
        offset,
        ..letter
    }))
}

pub(crate) fn header<'a>(record: &'a Record, name: &str) -> Option<&'a str> {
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

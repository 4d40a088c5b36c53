//! Turns a client's bytes into data, and a record into a publication, in both encodings of the protocol.

use std::collections::BTreeMap;

use wiber_client::RecordDetails;
use wiber_protocol::chat::{
    calls::StoredMessage,
    data::{BASE64_ENCODING, Data, InvalidData},
    message::Envelope,
};

use super::wire::{
    Codec,
    reply::{ClientInfo, Publication},
};

/// Reads the `data` of a client's command.
pub(super) fn data_from_client(codec: Codec, bytes: &[u8]) -> Result<Data, InvalidData> {
    match codec {
        Codec::Json => Data::from_json(str::from_utf8(bytes).map_err(|_| InvalidData::NotPortable)?, None),
        Codec::Protobuf => Data::from_bytes(bytes),
    }
}

pub(super) fn data_for_client(codec: Codec, data: &Data) -> Vec<u8> {
    match codec {
        Codec::Json => data.to_json().into_owned().into(),
        Codec::Protobuf => data.as_bytes().to_vec(),
    }
}

/// Converts a record to the form that users receive. It omits the record's key and all headers but the sender, which
/// are for the backend only.
pub(super) fn publication(codec: Codec, record: &RecordDetails) -> Publication {
    let body = record.body().unwrap_or_else(|error| {
        tracing::error!(%error, record.topic, record.offset, "delivering a record as the text that its node has sent");
        record.text.clone().into()
    });
    let message = StoredMessage {
        offset: record.offset,
        id: record.id.clone(),
        corrected_us: record.corrected_us,
        logical_time: record.logical_time,
        headers: record.headers.clone().into_iter().collect(),
        body: body.into(),
    };
    stored_publication(codec, &record.topic, &message)
}

/// Like [`publication`], for a message from a page of history.
pub(super) fn stored_publication(codec: Codec, topic: &str, record: &StoredMessage) -> Publication {
    let headers = record.headers.iter().map(|(name, value)| (name, value));
    let envelope = Envelope::new(topic, &record.id, &record.body, headers);
    let data = envelope.data();
    let encoding = match (&data, codec) {
        (Data::Json(_), _) => None,
        (Data::Text(_), _) => Some("text"),
        (Data::Bytes(_), Codec::Json) => Some(BASE64_ENCODING),
        (Data::Bytes(_), Codec::Protobuf) => Some("binary"),
    };
    let tags = [
        ("id", Some(envelope.given_id().to_owned())),
        ("time", Some((record.corrected_us / 1_000).to_string())),
        ("lamport", Some(record.logical_time.to_string())),
        ("encoding", encoding.map(str::to_owned)),
        ("quiet", envelope.is_quiet.then(|| "true".to_owned())),
        ("event", envelope.event.map(|event| event.kind.name().to_owned())),
        ("target", envelope.event.map(|event| event.target.to_string())),
    ];
    let tags: BTreeMap<_, _> = tags
        .into_iter()
        .filter_map(|(name, value)| value.map(|value| (name.to_owned(), value)))
        .collect();
    Publication {
        data: data_for_client(codec, &data),
        info: envelope.user().map(|user| ClientInfo {
            user: user.to_owned(),
            ..ClientInfo::default()
        }),
        offset: record.offset,
        tags,
    }
}

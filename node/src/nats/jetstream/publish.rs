//! Turns a NATS message into the record of a stream, and the record's outcome into the publisher's answer.

use std::{borrow::Cow, io::Write as _, sync::Arc};

use bytes::Bytes;
use serde_json::json;
use wiber_broker::{
    clock::Moment,
    rights::{Rights, SubjectUse, TopicRight},
    write::Stamper,
};
use wiber_protocol::{
    line::check_id,
    pattern::Pattern,
    record::{Extras, MAX_KEY_BYTES, Record},
    stream_op::{Rollup, StreamMessage},
};

use super::{
    config::StreamConfig,
    error::{ApiError, require},
    headers,
};

/// What the publishers of a stream need to know about it.
pub(super) struct Target {
    pub name: Arc<str>,
    pub config: StreamConfig,
    subjects: Vec<Pattern>,
    /// The start of the answer to a stored message.
    answer_start: String,
}

impl Target {
    pub(super) fn new(name: Arc<str>, config: StreamConfig, subjects: Vec<Pattern>) -> Self {
        let answer_start = format!(r#"{{"stream":{},"seq":"#, json!(*name));
        Self {
            name,
            config,
            subjects,
            answer_start,
        }
    }

    /// Returns the record of a message. The conditions in its `block` of headers are checked when the record is applied.
    pub(super) fn record(
        &self,
        subject: &str,
        block: &[u8],
        body: Bytes,
        rights: &Rights,
        stamper: &Stamper,
        moment: &Moment,
    ) -> Result<Record, ApiError> {
        let value = |name: &str| headers::value(block, name).map(String::from_utf8_lossy);
        let id = |name: &str| headers::value(block, name).map(record_id);
        self.allow(rights, TopicRight::Publish)?;
        let is_expected = value("Nats-Expected-Stream").is_none_or(|name| name == *self.name);
        require(is_expected, (400, 10060), "expected stream does not match")?;
        let fits = usize::try_from(self.config.max_msg_size)
            .ok()
            .is_none_or(|max| block.len() + body.len() <= max);
        require(fits, (400, 10054), "message size exceeds maximum allowed")?;
        let is_short = subject.len() <= MAX_KEY_BYTES;
        require(
            is_short,
            (400, 10003),
            "the subject of a stored message has at most 256 bytes",
        )?;
        require(
            value("Nats-TTL").is_none(),
            (400, 10166),
            "per-message TTL is disabled",
        )?;
        for name in ["Nats-Batch-Id", "Nats-Incr", "Nats-Schedule"] {
            if value(name).is_some() {
                return Err(ApiError::new(
                    400,
                    10003,
                    format!("Wiber does not support the header {name}"),
                ));
            }
        }
        let rollup = value("Nats-Rollup")
            .map(|kind| self.rollup(&kind, subject, rights))
            .transpose()?;
        // A sequence that is no number matches no stream.
        let sequence = |name| value(name).map(|text| text.parse().unwrap_or(u64::MAX));
        let expect_subject = sequence("Nats-Expected-Last-Subject-Sequence").map(|offset| {
            let named = value("Nats-Expected-Last-Subject-Sequence-Subject");
            // A refusal reveals the newest sequence of these subjects.
            if let Some(named) = &named {
                self.allow_subjects(rights, SubjectUse::publish(&self.name, Some(named)))?;
            }
            let subject = named.unwrap_or(subject.into());
            let subject = Pattern::new(&subject)
                .ok()
                .filter(|_| subject.len() <= MAX_KEY_BYTES);
            subject
                .map(|subject| (subject, offset))
                .ok_or(ApiError::BAD_REQUEST)
        });
        let (headers, header_block) = headers::for_record(block);
        let extras = Extras {
            key: Some(subject.to_owned()),
            stream_message: Some(StreamMessage {
                header_block,
                expect_id: id("Nats-Expected-Last-Msg-Id").map(Cow::into_owned),
                expect_subject: expect_subject.transpose()?,
                rollup,
            }),
            ..Extras::default()
        };
        Ok(Record {
            headers,
            binary_safe: true,
            expect: sequence("Nats-Expected-Last-Sequence"),
            extras: Some(Box::new(extras)),
            ..stamper.record(moment, self.name.clone(), id("Nats-Msg-Id").as_deref(), body)
        })
    }

    /// Returns what the header `Nats-Rollup` of a message to `subject` deletes.
    fn rollup(&self, kind: &str, subject: &str, rights: &Rights) -> Result<Rollup, ApiError> {
        let rollup = match kind.to_ascii_lowercase().as_str() {
            "sub" => Rollup::Subject,
            "all" => Rollup::All,
            _ => {
                return Err(ApiError::new(
                    500,
                    10111,
                    format!("rollup value invalid: {kind:?}"),
                ));
            }
        };
        require(
            self.config.allow_rollup_hdrs,
            (500, 10111),
            "rollup not permitted",
        )?;
        // Deleting the messages of other subjects is a purge.
        if rollup == Rollup::All || !Pattern::new(subject).is_ok_and(|subject| subject.is_literal()) {
            self.allow(rights, TopicRight::Manage)?;
            let subjects = (rollup == Rollup::Subject).then_some(subject);
            self.allow_subjects(rights, SubjectUse::manage(&self.name, subjects))?;
        }
        Ok(rollup)
    }

    fn allow(&self, rights: &Rights, right: TopicRight) -> Result<(), ApiError> {
        rights.check_topic(right, &self.name).map_err(ApiError::forbidden)
    }

    fn allow_subjects(&self, rights: &Rights, used: SubjectUse<'_>) -> Result<(), ApiError> {
        rights
            .check_in_stream(used, &self.subjects)
            .map_err(ApiError::forbidden)
    }

    /// Writes the answer to a message: its sequence and whether it is a duplicate, or why it was not stored.
    pub(super) fn write_answer(&self, stored: Result<(u64, bool), &ApiError>, out: &mut Vec<u8>) {
        out.extend_from_slice(self.answer_start.as_bytes());
        let written = match stored {
            Ok((offset, false)) => write!(out, "{offset}}}"),
            Ok((offset, true)) => write!(out, r#"{offset},"duplicate":true}}"#),
            Err(error) => write!(out, r#"0,"error":{}}}"#, json!(error)),
        };
        written.expect("a vector takes any bytes");
    }
}

/// Returns the id of a record for a `Nats-Msg-Id`. A hash replaces an id that a record cannot have.
fn record_id(id: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(id) {
        Ok(id) if check_id(id).is_ok() => id.into(),
        _ => blake3::hash(id).to_string().into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_that_are_not_text_stay_distinct() {
        let id = |byte| {
            let block = [b"NATS/1.0\r\nNats-Msg-Id: ", &[byte][..], b"\r\n\r\n"].concat();
            record_id(headers::value(&block, "Nats-Msg-Id").unwrap()).into_owned()
        };
        assert_eq!(id(b'a'), "a");
        assert_ne!(id(0xfe), id(0xff));
        assert!(check_id(&id(0xff)).is_ok());
    }
}

//! Turns a NATS message into the record of a stream.

pub(crate) mod schedule;

use std::{borrow::Cow, collections::BTreeSet, ops::Bound, sync::Arc};

use bytes::Bytes;
use serde_json::json;
use wiber_protocol::{
    line::check_id,
    pattern::Pattern,
    record::{Extras, Record},
    stream_op::{Life, Rollup, StreamMessage, Timing},
};

use super::{
    config::{StreamConfig, transform::Transform},
    error::{ApiError, require},
    headers,
    times::parse_duration,
};
use crate::{
    clock::Moment,
    rights::{Rights, SubjectUse, TopicRight},
    write::Stamper,
};

/// Maximum length of a stored subject. It is large enough for the NATS object store to encode a 1,024-byte object name
/// in a subject.
const MAX_SUBJECT_BYTES: usize = 2_048;

/// A NATS message that is being checked and converted into a stream's record.
pub(crate) struct MessageDraft<'a> {
    pub subject: Cow<'a, str>,
    pub block: Cow<'a, [u8]>,
    pub body: Bytes,
    pub rules: StreamMessage,
    pub expect: Option<u64>,
    ttl_ms: Option<u64>,
}

impl<'a> MessageDraft<'a> {
    pub(crate) fn new(
        subject: impl Into<Cow<'a, str>>,
        block: impl Into<Cow<'a, [u8]>>,
        body: Bytes,
    ) -> Self {
        Self {
            subject: subject.into(),
            block: block.into(),
            body,
            rules: StreamMessage::default(),
            expect: None,
            ttl_ms: None,
        }
    }

    pub(crate) fn header(&self, name: &str) -> Option<String> {
        headers::header_value(&self.block, name).map(|value| String::from_utf8_lossy(value).into_owned())
    }

    pub(crate) fn add_header(&mut self, name: &str, value: &str) {
        self.block = headers::with_headers(self.block.to_vec(), &[(name, &value)]).into();
    }

    pub(crate) fn timing(&mut self) -> &mut Timing {
        self.rules.timing.get_or_insert_default()
    }
}

/// Returns whether the header block has any `Nats-*` header other than `Nats-Msg-Id`. Those headers are instructions to
/// the server.
pub(crate) fn has_server_directives(block: &[u8]) -> bool {
    headers::fields(block).any(|(name, _)| name.starts_with(b"Nats-") && name != b"Nats-Msg-Id")
}

/// Parses a time to live. Returns whole seconds, and 0 for `never`.
pub(crate) fn parse_ttl(text: &str) -> Option<u64> {
    let seconds = parse_duration(text)
        .map(|time| time.as_secs())
        .or_else(|| text.parse().ok());
    seconds
        .filter(|seconds| *seconds > 0)
        .or(text.eq_ignore_ascii_case("never").then_some(0))
}

/// A stream as the destination of published messages: the settings that are needed to check and store them.
pub(crate) struct StreamTarget {
    pub name: Arc<str>,
    pub config: StreamConfig,
    pub subjects: Vec<Pattern>,
    transform: Option<Transform>,
    pub republish: Option<Transform>,
    /// The stream's name as a quoted JSON string, ready for use in publish acknowledgements.
    pub quoted_name: String,
}

impl StreamTarget {
    pub(crate) fn new(name: Arc<str>, config: StreamConfig, subjects: Vec<Pattern>) -> Self {
        Self {
            quoted_name: json!(*name).to_string(),
            transform: config.transform(),
            republish: config.republisher(),
            name,
            config,
            subjects,
        }
    }

    /// Checks a client's message, and parses its `Nats-*` headers. Expectations, such as the last sequence, are checked
    /// later, when the record is applied.
    pub(crate) fn check<'a>(
        &self,
        mut draft: MessageDraft<'a>,
        rights: &Rights,
    ) -> Result<MessageDraft<'a>, ApiError> {
        rights.check_topic(TopicRight::Publish, &self.name)?;
        // If the subject ends in `>`, also check the rights for it as a pattern, because `Nats-Expected-*` headers
        // treat it as one. For example, a right to `a.*` covers the literal subject `a.>`. But such a header would then
        // also apply to `a.b.c`, which that right does not cover.
        if draft.subject.ends_with('>') {
            rights.check_in_stream(
                SubjectUse::publish(&self.name, Some(&draft.subject)),
                &self.subjects,
            )?;
        }
        self.transform(&mut draft);
        self.check_size(
            &draft.subject,
            draft.block.len(),
            draft.block.len() + draft.body.len(),
        )?;
        if has_server_directives(&draft.block) {
            if self.config.sealed {
                return Err(ApiError::SEALED);
            }
            let is_expected = draft
                .header("Nats-Expected-Stream")
                .is_none_or(|name| name == *self.name);
            require(is_expected, (400, 10060), "expected stream does not match")?;
            self.read_ttl(&mut draft)?;
            require(
                draft.header("Nats-Incr").is_none(),
                (400, 10168),
                "message counters is disabled",
            )?;
            self.read_expectations(&mut draft, rights)?;
            self.read_schedule(&mut draft, rights)?;
            let rollup = draft
                .header("Nats-Rollup")
                .map(|kind| self.parse_rollup(&kind, &draft.subject, rights));
            draft.rules.rollup = rollup.transpose()?;
        }
        Ok(draft)
    }

    /// Checks a message of an atomic batch. `earlier` has the subjects of the batch's previous messages.
    ///
    /// Fails if a `Nats-Expected-*` or `Nats-Rollup` header covers one of those subjects. Such headers refer to the
    /// stream as it was before the batch, so they would overlook the earlier messages.
    pub(crate) fn check_in_batch<'a>(
        &self,
        draft: MessageDraft<'a>,
        earlier: &BTreeSet<String>,
        rights: &Rights,
    ) -> Result<MessageDraft<'a>, ApiError> {
        let draft = self.check(draft, rights)?;
        let rules = &draft.rules;
        require(
            rules.expect_id.is_none(),
            (400, 10177),
            "atomic publish unsupported header used: Nats-Expected-Last-Msg-Id",
        )?;
        let is_touched = rules.expect_subject.as_ref().is_some_and(|(subjects, _)| {
            let (prefix, most) = (
                subjects.prefix(),
                if subjects.is_literal() { 1 } else { usize::MAX },
            );
            let later = earlier.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
            let mut near = later.take(most).take_while(|subject| subject.starts_with(prefix));
            near.any(|subject| subjects.matches(subject))
        });
        require(
            !is_touched && (earlier.is_empty() || draft.expect.is_none()),
            (400, 10164),
            "wrong last sequence",
        )?;
        match rules.rollup {
            Some(Rollup::All) => require(earlier.is_empty(), (500, 10111), "batch rollup all invalid")?,
            Some(Rollup::Subject) => require(
                !earlier.contains(&*draft.subject),
                (500, 10111),
                "batch rollup sub invalid",
            )?,
            None => {}
        }
        Ok(draft)
    }

    /// Applies the subject transform. Also removes any status code from the first line of the headers. Otherwise a
    /// client that later receives the message would mistake it for a status message from the server, and conclude that
    /// its pull has ended.
    pub(crate) fn transform(&self, draft: &mut MessageDraft<'_>) {
        if draft.block.starts_with(b"NATS/1.0 ")
            && let Some(end) = draft.block.iter().position(|byte| *byte == b'\r')
        {
            draft.block =
                headers::without_headers(&[b"NATS/1.0", &draft.block[end..]].concat(), |_| false).into();
        }
        if let Some(subject) = self
            .transform
            .as_ref()
            .and_then(|transform| transform.apply(&draft.subject))
        {
            draft.subject = subject.into();
        }
    }

    /// Applies the subject transform, but keeps the original subject if the new subject is empty or too long. Use it
    /// where refusing the message is not an option.
    pub(crate) fn transform_if_possible(&self, draft: &mut MessageDraft<'_>) {
        let subject = draft.subject.clone();
        self.transform(draft);
        if self.check_size(&draft.subject, 0, 0).is_err() {
            draft.subject = subject;
        }
    }

    /// Returns whether a published message can be stored under `subject`, directly or through the subject transform.
    pub(crate) fn has_subject(&self, subject: &str) -> bool {
        self.subjects.iter().any(|own| own.matches(subject))
            || self
                .transform
                .as_ref()
                .is_some_and(|transform| transform.output_pattern().matches(subject))
    }

    pub(crate) fn check_size(&self, subject: &str, block_bytes: usize, bytes: usize) -> Result<(), ApiError> {
        let fits = usize::try_from(self.config.max_msg_size)
            .ok()
            .is_none_or(|max| bytes <= max);
        require(fits, (400, 10054), "message size exceeds maximum allowed")?;
        require(
            block_bytes < 64 << 10,
            (400, 10097),
            "header size exceeds maximum allowed of 64k",
        )?;
        require(
            (1..=MAX_SUBJECT_BYTES).contains(&subject.len()),
            (400, 10003),
            "the subject of a stored message has 1 to 2048 bytes",
        )
    }

    pub(super) fn require_ttl(&self) -> Result<(), ApiError> {
        let text = "per-message TTL is disabled";
        require(self.config.allow_msg_ttl, (400, 10166), text)
    }

    pub(crate) fn read_ttl(&self, draft: &mut MessageDraft<'_>) -> Result<(), ApiError> {
        if let Some(text) = draft.header("Nats-TTL") {
            let mut seconds = parse_ttl(&text).ok_or(ApiError::new(400, 10165, "invalid per-message TTL"))?;
            self.require_ttl()?;
            // Keep the message at least as long as the stream's delete markers. It can expire without leaving a marker,
            // so a watcher needs time to see the message itself.
            if let Some(least) = self
                .config
                .delete_marker_ttl_seconds()
                .filter(|least| (1..*least).contains(&seconds) && self.config.max_msgs_per_subject != 1)
            {
                seconds = least;
                draft.block = headers::without_headers(&draft.block, |name| name == b"Nats-TTL").into();
                draft.add_header("Nats-TTL", &least.to_string());
            }
            draft.ttl_ms = (seconds > 0).then(|| seconds.saturating_mul(1_000));
            draft.timing().life = if seconds > 0 { Life::Alone } else { Life::Lasting };
        }
        let is_marker = || {
            draft.header("Nats-Marker-Reason").is_some()
                || draft.header("KV-Operation").as_deref() == Some("PURGE")
        };
        if self.config.delete_marker_ttl_seconds().is_some()
            && is_marker()
            && draft.timing().life != Life::Lasting
        {
            draft.timing().life = Life::Marker;
        }
        Ok(())
    }

    fn read_expectations(&self, draft: &mut MessageDraft<'_>, rights: &Rights) -> Result<(), ApiError> {
        // An expected sequence that is not a number becomes `u64::MAX`, so the expectation fails.
        let [last, of_subject] = [
            "Nats-Expected-Last-Sequence",
            "Nats-Expected-Last-Subject-Sequence",
        ]
        .map(|name| draft.header(name).map(|text| text.parse().unwrap_or(u64::MAX)));
        let named = draft.header("Nats-Expected-Last-Subject-Sequence-Subject");
        if let Some(named) = &named {
            require(
                of_subject.is_some(),
                (400, 10193),
                "missing sequence for expected last sequence per subject",
            )?;
            // Require the right to publish to the subjects that the expectation names, because a failed expectation
            // reveals the newest sequence number of those subjects.
            rights.check_in_stream(SubjectUse::publish(&self.name, Some(named)), &self.subjects)?;
        }
        if let Some(offset) = of_subject {
            let subject = named.as_deref().unwrap_or(&draft.subject);
            let subject = Pattern::new(subject)
                .ok()
                .filter(|_| subject.len() <= MAX_SUBJECT_BYTES);
            draft.rules.expect_subject = Some((subject.ok_or(ApiError::BAD_REQUEST)?, offset));
        }
        draft.expect = last;
        draft.rules.expect_id = headers::header_value(&draft.block, "Nats-Expected-Last-Msg-Id")
            .map(|id| record_id(id).into_owned());
        if draft.rules.expect_id.is_some() {
            // Require the right to publish to all subjects, because if the client expects the wrong id, the error
            // reveals the id of the stream's newest message.
            rights.check_in_stream(SubjectUse::publish(&self.name, Some(">")), &self.subjects)?;
        }
        Ok(())
    }

    pub(crate) fn build_record(
        &self,
        mut draft: MessageDraft<'_>,
        stamper: &Stamper,
        moment: &Moment,
    ) -> Record {
        schedule::set_first_run(&mut draft, moment.corrected_us);
        let (headers, header_block) = headers::for_record(&draft.block);
        let id = headers::header_value(&draft.block, "Nats-Msg-Id").map(record_id);
        let extras = Extras {
            key: Some(draft.subject.into_owned()),
            ttl_ms: draft.ttl_ms,
            stream_message: Some(StreamMessage {
                header_block,
                ..draft.rules
            }),
            ..Extras::default()
        };
        Record {
            headers,
            binary_safe: true,
            expect: draft.expect,
            extras: Some(Box::new(extras)),
            ..stamper.record(moment, self.name.clone(), id.as_deref(), draft.body)
        }
    }

    /// Parses `kind`, the value of the `Nats-Rollup` header on a message to `subject`. The result says which earlier
    /// messages the rollup deletes.
    fn parse_rollup(&self, kind: &str, subject: &str, rights: &Rights) -> Result<Rollup, ApiError> {
        require(
            self.config.allow_rollup_hdrs,
            (500, 10111),
            "rollup not permitted",
        )?;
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

        // A rollup that deletes the messages of other subjects is a purge, so it needs the right `manage`.
        if rollup == Rollup::All || !Pattern::new(subject).is_ok_and(|subject| subject.is_literal()) {
            rights.check_topic(TopicRight::Manage, &self.name)?;
            let subjects = (rollup == Rollup::Subject).then_some(subject);
            rights.check_in_stream(SubjectUse::manage(&self.name, subjects), &self.subjects)?;
        }
        Ok(rollup)
    }
}

/// Converts a `Nats-Msg-Id` into a record id. A value that is not a valid record id is replaced by its hash.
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
            record_id(headers::header_value(&block, "Nats-Msg-Id").unwrap()).into_owned()
        };
        assert_eq!(id(b'a'), "a");
        assert_ne!(id(0xfe), id(0xff));
        assert!(check_id(&id(0xff)).is_ok());
    }
}

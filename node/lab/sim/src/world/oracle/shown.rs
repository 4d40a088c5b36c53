//! Parses the records that clients receive: `RECORD` lines, and the lines with nine fields that answer `SUB` and
//! `HISTORY`.

use wiber_protocol::line::{RecordDetails, RecordLineError, RecordView};

use super::stored::Stored;

/// A record that a client received, with its topic and its offset.
#[derive(Clone, Debug)]
pub struct ReceivedRecord {
    pub topic: String,
    pub offset: u64,
    form: Form,
}

#[derive(Clone, Debug)]
enum Form {
    Record(Box<RecordDetails>),
    /// A line with nine fields, as the client received it.
    Fields(String),
}

impl ReceivedRecord {
    /// Parses a `RECORD` line.
    pub fn parse_record_line(line: &str) -> Result<Self, RecordLineError> {
        RecordDetails::parse(line).map(Self::from_record_line)
    }

    /// Creates a received record from a parsed `RECORD` line.
    pub fn from_record_line(record: RecordDetails) -> Self {
        Self {
            topic: record.topic.clone(),
            offset: record.offset,
            // These fields belong to the delivery, and not to the stored record.
            form: Form::Record(Box::new(RecordDetails {
                receipt: None,
                ack_timeout_ms: None,
                backoff_ms: None,
                last: false,
                steps: false,
                access_index: 0,
                ..record
            })),
        }
    }

    /// Returns the record's Lamport time. Returns `None` if the record did not come in a `RECORD` line.
    pub fn logical_time(&self) -> Option<u64> {
        match &self.form {
            Form::Record(record) => Some(record.logical_time),
            Form::Fields(_) => None,
        }
    }

    /// Parses a `RECORD` line that a group member received. Returns the record, the group and the number of the
    /// delivery attempt.
    pub fn parse_delivery(line: &str) -> Result<(Self, String, u32), RecordLineError> {
        let record = RecordDetails::parse(line)?;
        Self::split_delivery(record).ok_or_else(|| RecordLineError::Kind(line.to_owned()))
    }

    /// Splits a parsed `RECORD` line that a group member received into the record, the group and the number of the
    /// delivery attempt. Returns `None` if the line has no group.
    pub fn split_delivery(mut record: RecordDetails) -> Option<(Self, String, u32)> {
        let (group, delivery) = (record.group.take()?, record.delivery.take()?);
        Some((Self::from_record_line(record), group, delivery))
    }

    /// Parses a line of nine fields that begins with `kind`. Returns `None` if the line has another format.
    pub fn parse_nine_fields(kind: &str, line: &str) -> Option<Self> {
        let mut fields = line.splitn(9, ' ');
        if fields.next()? != kind {
            return None;
        }
        let topic = fields.next()?.to_owned();
        let offset = fields.nth(1)?.parse().ok()?;
        fields.nth(4)?;
        Some(Self {
            topic,
            offset,
            form: Form::Fields(line.to_owned()),
        })
    }

    /// Returns whether the received record equals the record `stored` in the oracle's log.
    pub(super) fn equals_stored(&self, stored: &Stored) -> bool {
        let known = &stored.line;
        match &self.form {
            Form::Record(record) => **record == *known,
            Form::Fields(line) => {
                let view = RecordView {
                    topic: &known.topic,
                    id: &known.id,
                    offset: known.offset,
                    ts_us: known.ts_us,
                    corrected_us: known.corrected_us,
                    bound_us: None,
                    logical_time: known.logical_time,
                    node: &known.node,
                    log_index: known.log_index,
                    headers: &[],
                    body: &stored.body,
                    binary_safe: stored.binary_safe,
                    extras: wiber_protocol::record::Extras::NONE,
                };
                let mut expected = Vec::new();
                if line.starts_with("MSG ") {
                    view.write_msg(&mut expected);
                } else {
                    view.write_history(&mut expected);
                }
                expected.strip_suffix(b"\n") == Some(line.as_bytes())
            }
        }
    }
}

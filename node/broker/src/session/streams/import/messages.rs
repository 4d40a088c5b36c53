//! Imports messages from the source `nats-server`, keeping their sequences and times. Also deletes imported messages
//! that the source has deleted since.

use wiber_protocol::{
    import::{ImportOp, Imported, MAX_SEQUENCE, Message},
    record::{Extras, Record},
    stream_op::{Rollup, StreamMessage},
};

use super::{Import, Stream, permanent_error};
use crate::{
    clock::Moment,
    jetstream::{
        error::ApiError,
        stream_target::{MessageDraft, StreamTarget},
    },
    write::{BATCH_BYTES, BATCH_RECORDS},
};

/// The longest gap in the imported sequence numbers that is filled with placeholder records. A longer gap is skipped
/// instead. Skipping needs a new log entry, which costs about as much as this many placeholders.
const MAX_FILLED_GAP: u64 = 256;
/// The maximum number of messages that a single deletion record lists.
const DELETED_AT_ONCE: usize = 4_096;

/// The records of the next commit.
#[derive(Default)]
struct PendingCommit {
    records: Vec<Record>,
    bytes: usize,
    /// The stream's last sequence number once these records are stored.
    end: u64,
}

impl Import<'_> {
    pub(super) async fn delete(&self, ranges: &[(u64, u64)]) -> Result<(), ApiError> {
        let Stream { replica, name, .. } = self.stream;
        let mut offsets = Vec::new();
        for &(first, last) in ranges {
            let mut next = first;
            loop {
                let stored = replica
                    .state()
                    .topics
                    .get(name)
                    .and_then(|topic| topic.next_stored(next));
                let Some(offset) = stored.filter(|offset| *offset <= last) else {
                    break;
                };
                offsets.push(offset);
                next = offset + 1;
                if offsets.len() == DELETED_AT_ONCE {
                    let offsets = std::mem::take(&mut offsets);
                    self.commit_ops([ImportOp::Delete { offsets }]).await?;
                }
            }
        }
        if !offsets.is_empty() {
            self.commit_ops([ImportOp::Delete { offsets }]).await?;
        }
        Ok(())
    }

    pub(super) async fn append(&self, after: u64, messages: Vec<Message>, last: u64) -> Result<(), ApiError> {
        let Stream {
            session,
            replica,
            name,
        } = self.stream;
        let target = StreamTarget::new(name.into(), self.stream.config()?.0, Vec::new());
        let mut pending = PendingCommit {
            end: replica.state().topics.high_watermark(name),
            ..PendingCommit::default()
        };
        if pending.end < after || last > MAX_SEQUENCE {
            return Err(permanent_error(format!(
                "the copy ends at sequence {}, and cannot take {after} to {last}",
                pending.end
            )));
        }
        let moment = session.broker.stamper().moment();
        for message in messages {
            if !(pending.end + 1..=last).contains(&message.sequence) {
                continue;
            }
            let bytes = message.headers.len() + message.body.len();
            if pending.records.len() >= BATCH_RECORDS / 2 || pending.bytes + bytes > BATCH_BYTES {
                self.flush(&mut pending).await?;
            }
            self.skip_to(message.sequence - 1, &mut pending, &moment).await?;
            match self.record(&target, message, &moment) {
                Ok(record) => pending.records.push(record),
                Err(error) => return self.flush(&mut pending).await.and(Err(error)),
            }
            (pending.bytes, pending.end) = (pending.bytes + bytes, pending.end + 1);
        }
        self.skip_to(last, &mut pending, &moment).await?;
        self.flush(&mut pending).await
    }

    async fn flush(&self, pending: &mut PendingCommit) -> Result<(), ApiError> {
        pending.bytes = 0;
        match std::mem::take(&mut pending.records) {
            records if records.is_empty() => Ok(()),
            records => self.commit(records).await,
        }
    }

    /// Advances the stream's sequence to `last` without storing messages.
    async fn skip_to(&self, last: u64, pending: &mut PendingCommit, moment: &Moment) -> Result<(), ApiError> {
        let (end, stamper) = (pending.end, self.stream.session.broker.stamper());
        if last.saturating_sub(end) > MAX_FILLED_GAP {
            self.flush(pending).await?;
            pending
                .records
                .push(self.import_record(ImportOp::Skip { end, last }));
        } else {
            pending.records.extend((end..last).map(|previous| {
                let extras = Extras {
                    stream_message: Some(StreamMessage {
                        imported: Some(Imported::Gap),
                        ..StreamMessage::default()
                    }),
                    ..Extras::default()
                };
                Record {
                    expect: Some(previous),
                    extras: extras.boxed(),
                    ..stamper.stamped(moment, self.stream.name.into())
                }
            }));
        }
        pending.end = end.max(last);
        Ok(())
    }

    fn record(&self, target: &StreamTarget, message: Message, moment: &Moment) -> Result<Record, ApiError> {
        let Message {
            sequence,
            time_us,
            subject,
            headers,
            body,
        } = message;
        let (bytes, most) = (
            headers.len() + body.len(),
            self.stream.session.max_message_bytes(),
        );
        if bytes > most {
            return Err(permanent_error(format!(
                "message {sequence} has {bytes} bytes, and Wiber takes {most}: raise limits.max_message in cluster.yaml \
                 (up to 8MiB), or delete the message in the source"
            )));
        }
        (target.check_size(&subject, headers.len(), 0))
            .map_err(|error| permanent_error(format!("message {sequence}: {}", error.description)))?;
        let mut draft = MessageDraft::new(subject, &headers[..], body);
        if target.config.allow_msg_ttl {
            // Ignore an invalid time to live, as the source did when it stored the message.
            drop(target.read_ttl(&mut draft));
        }
        if target.config.allow_msg_schedules && draft.header("Nats-Schedule").is_some() {
            draft.rules.rollup = Some(Rollup::Subject);
        }
        let age_ms = u64::try_from(moment.corrected_us.saturating_sub(time_us) / 1_000).unwrap_or(0);
        (draft.expect, draft.rules.imported) = (Some(sequence - 1), Some(Imported::Message { age_ms }));
        let mut record = target.build_record(draft, self.stream.session.broker.stamper(), moment);
        (record.ts_us, record.corrected_us, record.synchronised) = (time_us, time_us, false);
        record.client_id &= age_ms <= target.config.duplicate_window.unsigned_abs() / 1_000_000;
        Ok(record)
    }
}

//! Atomic batches. The node collects the messages with one `Nats-Batch-Id`, and submits them together at the commit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::{line::MAX_BATCH_RECORDS, quantity::exact_size};

use super::{
    error::{ApiError, require, require_with},
    needs_newer_api,
    stream_target::{MessageDraft, StreamTarget},
};

/// A batch is dropped when it gets no message for this long.
const IDLE_BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The limits of uncommitted batches. A batch that exceeds a limit is dropped.
///
/// One connection can have up to `MAX_OPEN_BATCHES` batches. Together, their bodies can take `MAX_BYTES`, or the
/// maximum message size if that is larger. With subjects and headers, they can take [`MAX_HEADER_BYTES`] more.
/// `MAX_TOTAL_BYTES` applies to all connections together.
const MAX_OPEN_BATCHES: usize = 50;
const MAX_BYTES: usize = 4 << 20;
const MAX_HEADER_BYTES: usize = 1 << 20;
const MAX_TOTAL_BYTES: usize = 128 << 20;

#[derive(Default)]
pub(crate) struct Batches {
    /// The uncommitted batches, by connection id and then by `(stream, batch id)`.
    open: BTreeMap<u64, BTreeMap<(Arc<str>, String), OpenBatch>>,
    /// For each connection, the last batch that was dropped because it exceeded a limit, and the error. Often the error
    /// cannot be sent at once, because the offending message asks for no reply. So it is kept here, and sent when the
    /// client tries to commit the batch.
    dropped: BTreeMap<u64, (Arc<str>, String, ApiError)>,
    bytes: usize,
    last_owner: u64,
}

struct OpenBatch {
    drafts: Vec<MessageDraft<'static>>,
    bytes: usize,
    body_bytes: usize,
    until: Instant,
}

impl Batches {
    /// Allocates an id for a new connection.
    pub(crate) fn next_connection_id(&mut self) -> u64 {
        self.last_owner += 1;
        self.last_owner
    }

    /// Adds a message to the batch `id`. If the message commits the batch, returns all of the batch's messages. An
    /// error discards the batch.
    pub(crate) fn add(
        &mut self,
        client: u64,
        target: &StreamTarget,
        id: &str,
        draft: &MessageDraft<'_>,
        max_message_bytes: usize,
    ) -> Result<Option<Vec<MessageDraft<'static>>>, ApiError> {
        let added = self.try_add(client, target, id, draft, max_message_bytes.max(MAX_BYTES));
        added.map_err(|error| match self.dropped.get(&client) {
            Some((stream, of, cause)) if error.err_code == 10176 && *stream == target.name && of == id => {
                cause.clone()
            }
            _ => {
                if matches!(error.err_code, 10199 | 10210 | 10185) {
                    self.dropped
                        .insert(client, (target.name.clone(), id.to_owned(), error.clone()));
                }
                error
            }
        })
    }

    fn try_add(
        &mut self,
        client: u64,
        target: &StreamTarget,
        id: &str,
        draft: &MessageDraft<'_>,
        max_body_bytes: usize,
    ) -> Result<Option<Vec<MessageDraft<'static>>>, ApiError> {
        require(
            target.config.allow_atomic,
            (400, 10174),
            "atomic publish is disabled",
        )?;
        require(id.len() <= 64, (400, 10179), "atomic publish batch ID is invalid")?;
        let number = draft
            .header("Nats-Batch-Sequence")
            .and_then(|text| text.parse::<usize>().ok())
            .ok_or(ApiError::new(400, 10175, "atomic publish sequence is missing"))?;
        let (commit, now) = (draft.header("Nats-Batch-Commit"), Instant::now());
        let clients = if self.bytes >= MAX_TOTAL_BYTES {
            0..=u64::MAX
        } else {
            client..=client
        };
        for (_, own) in self.open.range_mut(clients) {
            self.bytes -= own
                .extract_if(.., |_, batch| batch.until < now)
                .map(|(_, batch)| batch.bytes)
                .sum::<usize>();
        }
        let (own, name) = (
            self.open.entry(client).or_default(),
            (target.name.clone(), id.to_owned()),
        );
        let (mut drafts, mut bytes, mut body_bytes) = own
            .remove(&name)
            .map_or_default(|batch| (batch.drafts, batch.bytes, batch.body_bytes));
        self.bytes -= bytes;

        if needs_newer_api(&draft.block) {
            return Err(ApiError::API_LEVEL);
        }
        if number == 1 && self.dropped.get(&client).is_some_and(|(_, of, _)| of == id) {
            self.dropped.remove(&client);
        }
        let is_end_mark = commit.as_deref() == Some("eob");
        require(
            number <= MAX_BATCH_RECORDS + usize::from(is_end_mark),
            (400, 10199),
            "atomic publish batch is too large: 1000",
        )?;
        require(
            number == drafts.len() + 1 && !(is_end_mark && number == 1),
            (400, 10176),
            "atomic publish batch is incomplete",
        )?;
        require(
            matches!(commit.as_deref(), None | Some("1" | "eob")),
            (400, 10200),
            "atomic publish batch commit is invalid",
        )?;
        match drafts.last_mut().filter(|_| is_end_mark) {
            Some(last) => last.add_header("Nats-Batch-Commit", "1"),
            None => drafts.push(MessageDraft::new(
                draft.subject.to_string(),
                draft.block.to_vec(),
                Bytes::copy_from_slice(&draft.body),
            )),
        }
        bytes += size_of_val(draft) + draft.subject.len() + draft.block.len() + draft.body.len();
        body_bytes += draft.body.len();
        let (all, bodies) = own.values().fold((bytes, body_bytes), |(all, bodies), batch| {
            (all + batch.bytes, bodies + batch.body_bytes)
        });
        require_with(
            // Check three sizes: the bodies, the rest (`all - bodies`, mostly headers), and the total. Headers need
            // their own limit because a record can store them twice, parsed and raw. Without that limit, the batch
            // might not fit into one log entry.
            bodies <= max_body_bytes && all - bodies <= MAX_BYTES && all <= max_body_bytes + MAX_HEADER_BYTES,
            (400, 10199),
            format_args!(
                "atomic publish batch is too large: the open batches of a connection have at most {} of bodies, and 1MiB more with headers",
                exact_size(max_body_bytes as u64)
            ),
        )?;
        if commit.is_some() {
            return Ok(Some(drafts));
        }
        require(
            own.len() < MAX_OPEN_BATCHES && self.bytes < MAX_TOTAL_BYTES,
            (429, 10210),
            "atomic publish too many inflight",
        )?;
        self.bytes += bytes;
        own.insert(
            name,
            OpenBatch {
                drafts,
                bytes,
                body_bytes,
                until: now + IDLE_BATCH_TIMEOUT,
            },
        );
        Ok(None)
    }

    pub(crate) fn forget_connection(&mut self, client: u64) {
        self.dropped.remove(&client);
        self.bytes -= self
            .open
            .remove(&client)
            .iter()
            .flatten()
            .map(|(_, batch)| batch.bytes)
            .sum::<usize>();
    }
}

//! Atomic batches. The node collects the messages with one `Nats-Batch-Id`, and submits them together at the commit.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;
use wiber_protocol::line::MAX_BATCH_RECORDS;

use super::{
    error::{ApiError, require},
    target::{Draft, Target},
};

/// A batch is dropped when it gets no message for this long.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The limits of a connection's open batches, and of those of all connections. Beyond them, the batch is dropped.
const MAX_OPEN: usize = 50;
const MAX_BYTES: usize = 4 << 20;
const MAX_TOTAL_BYTES: usize = 128 << 20;

#[derive(Default)]
pub(crate) struct Batches {
    /// By connection, and then by stream and id.
    open: BTreeMap<u64, BTreeMap<(Arc<str>, String), Open>>,
    bytes: usize,
    last_owner: u64,
}

struct Open {
    drafts: Vec<Draft<'static>>,
    bytes: usize,
    until: Instant,
}

impl Batches {
    /// Returns the number by which a further connection names its batches.
    pub(crate) fn new_owner(&mut self) -> u64 {
        self.last_owner += 1;
        self.last_owner
    }

    /// Adds a message to the batch `id`. Returns the batch if this is its commit. After an error, the batch is gone.
    pub(crate) fn add(
        &mut self,
        client: u64,
        target: &Target,
        id: &str,
        draft: &Draft<'_>,
    ) -> Result<Option<Vec<Draft<'static>>>, ApiError> {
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
        let (mut drafts, mut bytes) = own
            .remove(&name)
            .map(|batch| (batch.drafts, batch.bytes))
            .unwrap_or_default();
        self.bytes -= bytes;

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
            None => drafts.push(Draft::new(
                draft.subject.to_string(),
                draft.block.to_vec(),
                Bytes::copy_from_slice(&draft.body),
            )),
        }
        bytes += size_of_val(draft) + draft.subject.len() + draft.block.len() + draft.body.len();
        let fits = bytes + own.values().map(|batch| batch.bytes).sum::<usize>() <= MAX_BYTES;
        require(
            fits,
            (400, 10199),
            "atomic publish batch is too large: the open batches of a connection have at most 4 MiB",
        )?;
        if commit.is_some() {
            return Ok(Some(drafts));
        }
        require(
            own.len() < MAX_OPEN && self.bytes < MAX_TOTAL_BYTES,
            (429, 10210),
            "atomic publish too many inflight",
        )?;
        self.bytes += bytes;
        own.insert(
            name,
            Open {
                drafts,
                bytes,
                until: now + TIMEOUT,
            },
        );
        Ok(None)
    }

    pub(crate) fn forget(&mut self, client: u64) {
        self.bytes -= self
            .open
            .remove(&client)
            .iter()
            .flatten()
            .map(|(_, batch)| batch.bytes)
            .sum::<usize>();
    }
}

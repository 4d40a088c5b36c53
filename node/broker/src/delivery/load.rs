//! Loads the records that a consumer delivers, for members, pulls, NATS consumers and dead letters alike.

use std::io;

use wiber_state::{Committed, Filter, Key, Query, Start};

use super::letter;
use crate::{
    read::fetch::{FetchError, OnDamage},
    replica::Replica,
};

/// Maximum number of records of one read.
pub(super) const PAGE_RECORDS: usize = 1_024;
/// After a read of several records has failed, up to this many of them are read again one by one.
const SINGLE_READS: usize = 64;

/// The result of loading one record: `Ok(None)` if the record was deleted, or an error if this node cannot read it.
pub(crate) type Loaded = io::Result<Option<Committed>>;

impl Replica {
    /// Like [`Self::load`], but a record that cannot be read does not fail the others.
    pub(crate) async fn load_each(
        &self,
        key: &Key,
        offsets: &[u64],
        max_bytes: usize,
    ) -> Result<Vec<Loaded>, FetchError> {
        let on_damage = if self.read_failures.are_recent() {
            OnDamage::Fail
        } else {
            OnDamage::AwaitRepair
        };
        match self
            .load_with_damage_policy(on_damage, key, offsets, max_bytes)
            .await
        {
            // Box the future of this rare path, so that it does not enlarge the future of every member.
            Err(FetchError::Io(_)) => Box::pin(self.load_one_by_one(key, offsets, max_bytes)).await,
            page => Ok(page?.into_iter().map(Ok).collect()),
        }
    }

    async fn load_one_by_one(
        &self,
        key: &Key,
        offsets: &[u64],
        max_bytes: usize,
    ) -> Result<Vec<Loaded>, FetchError> {
        let (mut loaded, mut bytes) = (Vec::new(), 0);
        for &offset in offsets.iter().take(SINGLE_READS) {
            loaded.push(match self.load_with_damage_policy(OnDamage::Fail, key, &[offset], 1).await {
                Err(FetchError::Io(error)) => {
                    if self.read_failures.record_failure() {
                        tracing::error!(
                            target: "storage",
                            "cannot read offset {offset} of {} for {}, so the job waits until it is repaired, purged or cancelled: {error}",
                            key.topic, key.listed_name()
                        );
                    }
                    Err(error)
                }
                page => {
                    let found = page?.pop().flatten();
                    bytes += found.as_ref().map_or(0, |found| found.record.size_bytes());
                    Ok(found)
                }
            });
            if bytes >= max_bytes {
                break;
            }
        }
        Ok(loaded)
    }

    /// Reads records from the start of `offsets`: at least one, and up to about `max_bytes`. Returns one item for each
    /// offset that was read, with `None` for a deleted record.
    ///
    /// If a dead job is being retried and its record is deleted, the record is rebuilt from the job's dead letter.
    pub(crate) async fn load(
        &self,
        key: &Key,
        offsets: &[u64],
        max_bytes: usize,
    ) -> Result<Vec<Option<Committed>>, FetchError> {
        self.load_with_damage_policy(OnDamage::AwaitRepair, key, offsets, max_bytes)
            .await
    }

    async fn load_with_damage_policy(
        &self,
        on_damage: OnDamage,
        key: &Key,
        offsets: &[u64],
        max_bytes: usize,
    ) -> Result<Vec<Option<Committed>>, FetchError> {
        let page = &offsets[..offsets.len().min(PAGE_RECORDS)];
        let Some(rising @ ([first, .., last] | [first @ last])) = page.chunk_by(|a, b| a < b).next() else {
            return Ok(Vec::new());
        };
        let is_dense = last - first + 1 == rising.len() as u64;
        let query = Query {
            filter: if is_dense {
                Filter::All
            } else {
                Filter::Offsets(rising)
            },
            end: last + 1,
            ..Query::new(&key.topic, Start::AtLeast(*first))
        };
        let (page, unread) = self.query_for_delivery(on_damage, &query, max_bytes).await?;
        let end = if page.is_empty() {
            query.end
        } else {
            unread.next_offset()
        };
        let (mut loaded, mut restored_bytes) = (Vec::with_capacity(page.len()), 0);
        let mut page = page.into_iter().peekable();
        for &offset in rising.iter().take_while(|offset| **offset < end) {
            let mut found = page.next_if(|committed| committed.offset == offset);
            if found.is_none() {
                if restored_bytes >= max_bytes {
                    break;
                }
                found = self.load_from_dead_letter(on_damage, key, offset).await?;
                restored_bytes += found.as_ref().map_or(0, |committed| committed.record.body.len());
            }
            loaded.push(found.filter(|committed| !self.is_orphan(committed)));
        }
        Ok(loaded)
    }

    /// Reads a redriven record from its dead letter.
    async fn load_from_dead_letter(
        &self,
        on_damage: OnDamage,
        key: &Key,
        offset: u64,
    ) -> Result<Option<Committed>, FetchError> {
        let copy =
            (self.state.read().consumers.get(key)).and_then(|consumer| consumer.dead_letter_offset(offset));
        let Some(copy) = copy else { return Ok(None) };
        let topic = key.dead_topic();
        let query = Query {
            end: copy + 1,
            ..Query::new(&topic, Start::AtLeast(copy))
        };
        let letter = self.query_for_delivery(on_damage, &query, 1).await?.0.pop();
        let original = letter.map_or(Ok(None), |letter| letter::restore_original(letter, key));
        let original = original.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        Ok(original.filter(|original| original.offset == offset))
    }
}

//! Reads by key: one value, the records of one key, and the table of all values.

use std::collections::BTreeMap;

use wiber_protocol::line::ReadSelect;

use crate::{Client, Read, ReadError, ReadFrom, RecordDetails};

impl Read {
    /// Creates a read of the current value of `key`. It returns no record if the key was deleted by a tombstone or
    /// never had a value.
    pub fn value(topic: impl Into<String>, key: impl Into<String>) -> Self {
        let mut read = Self::new(topic, ReadFrom::Last);
        read.select = ReadSelect::Value(key.into());
        read
    }

    /// Creates a read of the newest record of each key, in the order of their offsets.
    ///
    /// [`Client::read_all`] reads all pages. To read them yourself, pass each `next_offset` to [`Self::from`] until it
    /// is above the page's high watermark. If a key changes during the read, its new record is returned as well. If the
    /// key was deleted, that new record is a tombstone.
    pub fn table(topic: impl Into<String>) -> Self {
        let mut read = Self::new(topic, ReadFrom::Offset(0));
        read.select = ReadSelect::Table;
        read
    }

    /// Reads only the records of `key`, including tombstones. Cannot be combined with [`ReadFrom::Since`].
    #[must_use]
    pub fn key(mut self, key: impl Into<String>) -> Self {
        self.select = ReadSelect::Versions(key.into());
        self
    }
}

impl Client {
    /// Returns the current value of a key, with strong consistency. To update the key only if it is unchanged, pass the
    /// record's offset to [`crate::Publish::expect_key`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn value(&self, topic: &str, key: &str) -> Result<Option<RecordDetails>, ReadError> {
        Ok(self.read_page(&Read::value(topic, key)).await?.records.pop())
    }

    /// Returns the current values of all keys, with strong consistency. For a table that may not fit into memory, use
    /// [`Read::table`].
    ///
    /// # Errors
    /// See [`ReadError`].
    pub async fn table(&self, topic: &str) -> Result<BTreeMap<String, RecordDetails>, ReadError> {
        let (mut records, mut table) = (self.read_all(Read::table(topic)), BTreeMap::new());
        while let Some(record) = records.next().await? {
            let Some(key) = record.key.clone() else { continue };
            if record.ends_key {
                table.remove(&key);
            } else {
                table.insert(key, record);
            }
        }
        Ok(table)
    }
}

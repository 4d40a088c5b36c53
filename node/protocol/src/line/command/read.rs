//! The `READ` and `HISTORY` commands, which return stored records.

use super::{
    USAGE_READ,
    words::{
        check_key, check_topic, ensure, next_word, parse_seconds, push_option, push_time, push_words,
        set_option_once, take_key, take_number, take_topic, take_word,
    },
};
use crate::line::{
    Consistency, DEFAULT_READ_RECORDS, MAX_READ_BYTES, MAX_READ_RECORDS, error::LineError,
    headers::push_encoded_option,
};

const KEY_WITH_SINCE: LineError =
    LineError::Usage("--key cannot be combined with --since; use --last or --from");
const BAD_BEFORE: LineError = LineError::Usage("--before <offset> goes with --last, and not with keys");
const BAD_TABLE_START: LineError =
    LineError::Usage("--table cannot be combined with --last or --since; use --from and --limit");

/// The records of a topic that a `READ` returns.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReadSelect {
    #[default]
    All,
    /// The current value of this key, or nothing if the key's newest record is a tombstone. The start position of the
    /// read is ignored; the parser sets it to `Last(1)`.
    Value(String),
    /// The stored records of this key, including tombstones. The read's start position is `ReadStart::Last` or
    /// `ReadStart::From`.
    Versions(String),
    /// The first page of the topic's table: the newest record of each key, without tombstones. The start position of
    /// the read is ignored; the parser sets it to `From(0)`.
    Table,
    /// A later page of the topic's table (the newest record of each key). Unlike the first page, it includes
    /// tombstones. The read's `start` is `ReadStart::From`.
    TableFrom,
}

/// The position at which a `READ` starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadStart {
    /// The newest records, at most this many.
    Last(u64),
    /// The record at this offset.
    From(u64),
    /// The first record at or after this cluster time, in microseconds since the Unix epoch.
    Since(i64),
}

/// A `READ` command. It returns at most [`MAX_READ_RECORDS`] records, even if the client asks for more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReadCommand<'a> {
    pub topic: &'a str,
    pub start: ReadStart,
    pub select: ReadSelect,
    /// Maximum number of records to return.
    pub limit: u64,
    /// Maximum size of the reply in bytes. A single record may be larger. If not all records fit, the newest ones are
    /// left out, or the oldest ones for [`ReadStart::Last`].
    pub max_bytes: usize,
    pub consistency: Consistency,
    /// Whether the reply lines are plain JSON documents, without a verb such as `RECORD`.
    pub json: bool,
    /// With [`ReadStart::Last`], returns only records below this offset.
    pub before: Option<u64>,
}

impl ReadSelect {
    fn check(&self, start: ReadStart) -> Result<(), LineError> {
        match self {
            Self::All | Self::Table => Ok(()),
            Self::Value(key) => check_key(key),
            Self::Versions(key) => {
                check_key(key).and(ensure(!matches!(start, ReadStart::Since(_)), KEY_WITH_SINCE))
            }
            Self::TableFrom => ensure(matches!(start, ReadStart::From(_)), BAD_TABLE_START),
        }
    }
}

impl<'a> ReadCommand<'a> {
    /// Creates a read with strong consistency and the highest limits.
    pub fn new(topic: &'a str, start: ReadStart) -> Self {
        Self {
            topic,
            start,
            select: ReadSelect::All,
            limit: MAX_READ_RECORDS,
            max_bytes: MAX_READ_BYTES,
            consistency: Consistency::Strong,
            json: false,
            before: None,
        }
    }

    pub(crate) fn parse(rest: &'a str) -> Result<Self, LineError> {
        let (topic, mut rest) = take_topic(rest, USAGE_READ)?;
        let (mut last, mut start, mut limit, mut bytes) = (None, None, None, None);
        let (mut consistency, mut json, mut key, mut table) = (None, None, None, None);
        let mut before = None;
        loop {
            let (option, after) = next_word(rest);
            rest = match option {
                "" => break,
                "--last" => take_number(after, &mut last, USAGE_READ)?,
                "--from" => {
                    let mut from = None;
                    let after = take_number(after, &mut from, USAGE_READ)?;
                    set_option_once(&mut start, ReadStart::From(from.unwrap_or(0)), USAGE_READ)?;
                    after
                }
                "--since" => {
                    let (word, after) = take_word(after, USAGE_READ)?;
                    set_option_once(&mut start, ReadStart::Since(parse_seconds(word)?), USAGE_READ)?;
                    after
                }
                "--key" => take_key(after, &mut key, USAGE_READ)?,
                "--table" => set_option_once(&mut table, (), USAGE_READ).map(|()| after)?,
                "--before" => take_number(after, &mut before, USAGE_READ)?,
                "--limit" => take_number(after, &mut limit, USAGE_READ)?,
                "--bytes" => take_number(after, &mut bytes, USAGE_READ)?,
                "--strong" => {
                    set_option_once(&mut consistency, Consistency::Strong, USAGE_READ)?;
                    after
                }
                "--local" => {
                    set_option_once(&mut consistency, Consistency::Local, USAGE_READ)?;
                    after
                }
                "--json" => {
                    set_option_once(&mut json, true, USAGE_READ)?;
                    after
                }
                _ => return Err(USAGE_READ),
            };
        }
        let limit = limit.unwrap_or(MAX_READ_RECORDS).min(MAX_READ_RECORDS);
        let start = match (last, start) {
            (Some(_), Some(_)) => return Err(USAGE_READ),
            (None, start) => start,
            (Some(last), None) => Some(ReadStart::Last(last.min(limit))),
        };
        let (select, start) = match (key, table, start) {
            (Some(_), Some(()), _) => return Err(USAGE_READ),
            (Some(key), None, None) => (ReadSelect::Value(key), ReadStart::Last(1)),
            (Some(key), None, Some(start)) => (ReadSelect::Versions(key), start),
            (None, Some(()), None) => (ReadSelect::Table, ReadStart::From(0)),
            (None, Some(()), Some(start)) => (ReadSelect::TableFrom, start),
            (None, None, None) => (ReadSelect::All, ReadStart::Last(DEFAULT_READ_RECORDS.min(limit))),
            (None, None, Some(start)) => (ReadSelect::All, start),
        };
        select.check(start)?;
        let pages_back = select == ReadSelect::All && matches!(start, ReadStart::Last(_));
        ensure(before.is_none() || pages_back, BAD_BEFORE)?;
        let max_bytes = bytes.map_or(MAX_READ_BYTES, |bytes| {
            usize::try_from(bytes).unwrap_or(usize::MAX).min(MAX_READ_BYTES)
        });
        Ok(Self {
            topic,
            start,
            select,
            limit,
            max_bytes,
            consistency: consistency.unwrap_or(Consistency::Strong),
            json: json.unwrap_or(false),
            before: before.map(|offset| offset.max(1)),
        })
    }

    pub(crate) fn write(&self, out: &mut Vec<u8>) -> Result<(), LineError> {
        check_topic(self.topic)?;
        self.select.check(self.start)?;
        push_words(out, &["READ", self.topic]);
        match &self.select {
            ReadSelect::All => {}
            ReadSelect::Value(key) | ReadSelect::Versions(key) => push_encoded_option(out, "key", key),
            ReadSelect::Table | ReadSelect::TableFrom => push_words(out, &["", "--table"]),
        }
        match self.start {
            _ if matches!(self.select, ReadSelect::Value(_) | ReadSelect::Table) => {}
            ReadStart::Last(count) => push_option(out, "last", count.min(self.limit)),
            ReadStart::From(offset) => push_option(out, "from", offset),
            ReadStart::Since(us) => push_time(out, "since", us),
        }
        if self.limit < MAX_READ_RECORDS {
            push_option(out, "limit", self.limit);
        }
        if self.max_bytes < MAX_READ_BYTES {
            push_option(out, "bytes", self.max_bytes);
        }
        push_words(out, &["", self.consistency.as_option()]);
        if self.json {
            push_words(out, &["", "--json"]);
        }
        // The previous release takes this option only as the last.
        if let Some(offset) = self.before {
            push_option(out, "before", offset);
        }
        Ok(())
    }
}

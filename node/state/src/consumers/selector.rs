//! Selects the records of a stream by subject. A record's subject is its key, or else the name of its topic.

use wiber_protocol::pattern::Pattern;

use crate::{KeyOffsets, Row, Topic};

/// Limits the key lookups of [`Selector::skip_unwanted`]: one lookup for every `RECORDS_PER_KEY` unread records, and at most
/// [`MAX_KEYS`] in total.
const RECORDS_PER_KEY: u64 = 16;
const MAX_KEYS: usize = 64;
/// The budget for matching filters in one step of a search, in units of [`Pattern::cost`]. However expensive the
/// filters are, the budget never limits a step to fewer than [`FEWEST_VISITS`] records.
const SEARCH_STEP_BUDGET: u64 = 1 << 20;
const FEWEST_VISITS: usize = 64;

/// Describes which records of a stream a consumer or a request wants.
#[derive(Clone, Copy, Debug)]
pub struct Selector<'a> {
    /// The name of the stream.
    pub stream: &'a str,
    /// The wanted subjects. An empty list means all subjects.
    pub filters: &'a [Pattern],
    /// Below this offset, only the newest record of each key is wanted.
    pub newest_below: u64,
    /// Decides how a record without a key is filtered. If true, it matches no filter, which is the rule for consumer
    /// groups. If false, the topic's name stands in for the key.
    pub needs_key: bool,
}

impl<'a> Selector<'a> {
    /// Creates a selector for all records of `stream` whose subjects match `filters`.
    pub fn for_subjects(stream: &'a str, filters: &'a [Pattern]) -> Self {
        Self {
            stream,
            filters,
            newest_below: 0,
            needs_key: false,
        }
    }

    pub fn matches(&self, subject: &str) -> bool {
        self.filters.is_empty() || self.filters.iter().any(|filter| filter.matches(subject))
    }

    /// Returns the maximum number of records to visit in one step of a search: `most`, or fewer if the filters are many
    /// or long.
    pub fn max_visits(&self, most: usize) -> usize {
        Self::max_visits_for(self.filters, most)
    }

    /// Returns the maximum number of records to visit in one step of a search: `most`, or fewer if `filters` are many
    /// or long.
    pub fn max_visits_for<'p>(filters: impl IntoIterator<Item = &'p Pattern>, most: usize) -> usize {
        let affordable = SEARCH_STEP_BUDGET / filters.into_iter().map(Pattern::cost).sum::<u64>().max(1);
        usize::try_from(affordable).map_or(most, |visits| visits.max(FEWEST_VISITS).min(most))
    }

    pub fn matches_without_key(&self) -> bool {
        self.filters.is_empty() || (!self.needs_key && self.matches(self.stream))
    }

    /// Returns whether every record from the offset `from` on is wanted.
    pub fn wants_all_from(&self, from: u64) -> bool {
        self.filters.is_empty() && from >= self.newest_below
    }

    /// Like [`Self::wants_all_from`], but also true if a filter such as `orders.>` matches all subjects that `topic` has.
    pub fn wants_all_of(&self, topic: &Topic, from: u64) -> bool {
        let covers = |filter: &Pattern| {
            let (prefix, Some(table)) = (filter.prefix(), topic.table()) else {
                return false;
            };
            // `/` is the character after `.`, so `orders/` sorts after every key that starts with `orders.`.
            let behind = prefix.strip_suffix('.').map(|name| format!("{name}/"));
            filter.as_str().strip_prefix(prefix) == Some(">")
                && table
                    .keys_from("", None)
                    .next()
                    .is_some_and(|(first, _)| filter.matches(first))
                && behind.is_none_or(|behind| table.keys_from(&behind, None).next().is_none())
        };
        self.wants_all_from(from)
            || (!self.needs_key
                && from >= self.newest_below
                && self.filters.iter().any(covers)
                && (self.matches_without_key() || topic.count_untracked(from..u64::MAX) == 0))
    }

    /// Lets a search at `from` jump over unwanted records, and returns the offset to resume at. If the filters match
    /// few keys, this is the offset of the next record with one of those keys. Otherwise it is `from`.
    pub fn skip_unwanted(&self, topic: &Topic, from: u64) -> u64 {
        let end = topic.high_watermark + 1;
        let most = usize::try_from(end.saturating_sub(from) / RECORDS_PER_KEY)
            .map_or(MAX_KEYS, |keys| keys.min(MAX_KEYS));
        if self.filters.len() > most || self.matches_without_key() {
            return from;
        }
        let mut keys = self
            .filters
            .iter()
            .flat_map(|filter| topic.keys_matching(filter, None));
        let first = keys
            .by_ref()
            .take(most)
            .filter_map(|(_, versions)| versions?.within(from..end).next())
            .min();
        if keys.next().is_some() {
            from
        } else {
            first.unwrap_or(end)
        }
    }

    /// Yields `(offset, size)` for each stored record, starting at `from`. The size is `None` if the record is not
    /// wanted.
    pub fn scan(self, topic: &Topic, from: u64) -> impl Iterator<Item = (u64, Option<u64>)> {
        self.scan_keys(topic, from)
            .map(|(offset, _, size)| (offset, size))
    }

    /// Like [`Self::scan`], with the key of each record.
    pub(crate) fn scan_keys<'t>(
        self,
        topic: &'t Topic,
        from: u64,
    ) -> impl Iterator<Item = (u64, Option<&'t str>, Option<u64>)> + use<'a, 't> {
        topic.records_from(from).map(move |(offset, row)| {
            let (key, size) = self.key_and_wanted_size(topic, offset, row);
            (offset, key, size)
        })
    }

    /// Returns the key and the size of the stored record at `offset`. The size is `None` if the record is not wanted.
    #[inline]
    pub(crate) fn key_and_wanted_size<'t>(
        self,
        topic: &Topic,
        offset: u64,
        row: Option<Row<'t>>,
    ) -> (Option<&'t str>, Option<u64>) {
        let key = row.and_then(|row| row.key());
        let is_newest = || {
            let newest = key
                .zip(topic.table())
                .and_then(|(key, table)| table.versions_in(key, 0..self.newest_below).next_back());
            newest == Some(offset)
        };
        let is_wanted = key.map_or_else(|| self.matches_without_key(), |key| self.matches(key))
            && (offset >= self.newest_below || is_newest());
        let bytes = || {
            row.map(|Row { bytes, .. }| u64::from(bytes))
                .or_else(|| topic.average_bytes(offset))
        };
        (key, is_wanted.then(|| bytes().unwrap_or(0)))
    }

    /// Counts the wanted records of one key, from the offset `from` on. `versions` lists the offsets of that key's
    /// records. The caller has checked that the key matches the filters.
    pub fn count_wanted(&self, versions: &KeyOffsets, from: u64) -> u64 {
        let has_newest =
            from < self.newest_below && versions.within(from..self.newest_below).next().is_some();
        u64::from(has_newest) + versions.count_from(from.max(self.newest_below))
    }
}

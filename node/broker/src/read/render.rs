//! Turns committed records into the bytes that a port sends, once for all subscribers of a topic or pattern.
//!
//! Subscribers of a busy topic need the same lines at about the same time. Without a cache, the node would read and
//! format each entry separately for every subscriber. A hundred subscribers would then use most of a CPU core.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use bytes::Bytes;
use parking_lot::Mutex;
use wiber_protocol::{chat::message::Event, ids::LogId};
use wiber_state::Committed;

use super::fetch::FetchError;

/// Maximum number of cached [`Lines`], and their maximum total size in bytes. The lines of the oldest log entry are
/// evicted first. The cache must be this large because a thousand subscribers on a busy node can be spread over several
/// hundred entries.
const MAX_CACHED: usize = 1_024;
const MAX_CACHED_BYTES: usize = 16 << 20;
/// Caching a log entry's lines evicts the entries that are this many indexes older. Otherwise unused lines would pile
/// up for hours on a node with few subscribers.
const MAX_ENTRIES_BEHIND: u64 = 16_384;

/// The formatted lines of one log entry's records, for a topic or a pattern. Deleted records are included, so each
/// subscriber must check the current state and skip them.
#[derive(Debug)]
pub(super) struct Lines {
    pub log_id: LogId,
    pub records: Vec<Formatted>,
    bytes: Bytes,
}

/// A record in [`Lines`].
#[derive(Debug)]
pub(super) struct Formatted {
    pub topic: Arc<str>,
    pub offset: u64,
    pub lamport: u64,
    pub event: Option<Event>,
    /// The byte position of the end of this record's line.
    end: usize,
}

impl Lines {
    /// Formats the records of one log entry. Returns `None` if there are no records.
    pub(super) fn from_records(records: &[Committed], write: WriteRecord) -> Option<Self> {
        let mut out = Vec::new();
        let format = |committed: &Committed| {
            write(committed, &mut out);
            Formatted {
                topic: committed.record.topic.clone(),
                offset: committed.offset,
                lamport: committed.lamport,
                event: Event::of(&committed.record),
                end: out.len(),
            }
        };
        Some(Self {
            log_id: records.last()?.log_id,
            records: records.iter().map(format).collect(),
            bytes: out.into_boxed_slice().into(),
        })
    }

    /// Returns `(text, line count)` for as many leading lines of `range` as fit into `max_bytes`. Always returns at
    /// least one line, so `range` must not be empty.
    pub(super) fn text(&self, range: Range<usize>, max_bytes: usize) -> (&[u8], usize) {
        let start = self.records[..range.start].last().map_or(0, |before| before.end);
        let records = &self.records[range];
        let count = records
            .partition_point(|record| record.end - start <= max_bytes)
            .max(1);
        (&self.bytes[start..records[count - 1].end], count)
    }
}

pub(super) struct SharedPage {
    pub topic: String,
    /// `(last applied entry, cursor's offset, topic's created_index)`. Another cursor can reuse the page only if all
    /// three match.
    pub place: (Option<LogId>, u64, Option<u64>),
    /// The cursor's offset after the page.
    pub next: u64,
    pub page: Page,
}

/// A function that appends a record to a buffer, in a port's wire format.
pub type WriteRecord = fn(&Committed, &mut Vec<u8>);

/// Formats records in one wire format, and caches the newest lines.
pub struct Renderer {
    pub(super) write: WriteRecord,
    /// The number of this wire format. It is part of the cache key, because all renderers share one cache.
    form: usize,
    cache: Arc<Mutex<CachedLines>>,
    /// The page that was formatted last. It is cached for the next subscriber at the same position of the same topic.
    pub(super) newest: Mutex<Option<SharedPage>>,
}

#[derive(Debug, Default)]
struct CachedLines {
    /// The cached lines. The outer key is `(log index, wire format number)`. The inner key is the topic or pattern.
    lines: BTreeMap<(u64, usize), BTreeMap<String, Arc<Lines>>>,
    count: usize,
    bytes: usize,
}

impl Renderer {
    /// Creates one renderer for each wire format in `forms`. The renderers share one cache.
    pub fn with_shared_cache<const N: usize>(forms: [WriteRecord; N]) -> [Self; N] {
        let cache = Arc::default();
        std::array::from_fn(|form| Self {
            write: forms[form],
            form,
            cache: Arc::clone(&cache),
            newest: Mutex::default(),
        })
    }

    /// Returns the lines of a log entry for a topic or pattern. On a cache miss, calls `read` to load the records, and
    /// formats them.
    pub(super) fn lines(
        &self,
        log_index: u64,
        topic: &str,
        read: impl FnOnce() -> Result<Option<Vec<Committed>>, FetchError>,
    ) -> Result<Option<Arc<Lines>>, FetchError> {
        if let Some(lines) = self.get(log_index, topic) {
            return Ok(Some(lines));
        }
        let lines = read()?
            .and_then(|records| Lines::from_records(&records, self.write))
            .map(Arc::new);
        Ok(lines.inspect(|lines| self.put(topic, lines.clone())))
    }

    fn get(&self, log_index: u64, topic: &str) -> Option<Arc<Lines>> {
        self.cache
            .lock()
            .lines
            .get(&(log_index, self.form))?
            .get(topic)
            .cloned()
    }

    fn put(&self, topic: &str, lines: Arc<Lines>) {
        let kept = &mut *self.cache.lock();
        let first_kept = lines.log_id.index.saturating_sub(MAX_ENTRIES_BEHIND);
        kept.count += 1;
        kept.bytes += lines.bytes.len();
        let of_entry = kept.lines.entry((lines.log_id.index, self.form)).or_default();
        if let Some(replaced) = of_entry.insert(topic.to_owned(), lines) {
            kept.subtract_from_totals(&replaced);
        }
        while (kept.count > MAX_CACHED
            || kept.bytes > crate::platform::memory::cache_bytes(MAX_CACHED_BYTES)
            || kept
                .lines
                .keys()
                .next()
                .is_some_and(|(index, _)| *index < first_kept))
            && let Some((_, oldest)) = kept.lines.pop_first()
        {
            for lines in oldest.values() {
                kept.subtract_from_totals(lines);
            }
        }
    }
}

impl CachedLines {
    fn subtract_from_totals(&mut self, lines: &Lines) {
        self.count -= 1;
        self.bytes -= lines.bytes.len();
    }
}

pub const PAGE_BYTES: usize = 64 << 10;

/// A page: output lines that are sent to the client together.
#[derive(Clone, Default)]
pub struct Page {
    /// The formatted lines. Subscribers at the same position share this buffer.
    pub lines: Arc<Vec<u8>>,
    pub count: usize,
    pub last: LogId,
    /// Whether more records might be waiting. If so, the next page is sent without a pause.
    pub is_full: bool,
}

impl Page {
    /// Formats records. Returns `None` if there are no records.
    pub(crate) fn from_records(records: &[Committed], renderer: &Renderer) -> Option<Self> {
        let last = records.last()?.log_id;
        let mut lines = Vec::new();
        for committed in records {
            (renderer.write)(committed, &mut lines);
        }
        Some(Self {
            is_full: lines.len() >= PAGE_BYTES,
            count: records.len(),
            last,
            lines: lines.into(),
        })
    }

    /// Adds a range of lines until the page is full. Returns the number of added lines, which is at least one.
    pub(super) fn add(&mut self, lines: &Lines, range: Range<usize>) -> usize {
        let (text, count) = lines.text(range.clone(), PAGE_BYTES.saturating_sub(self.lines.len()));
        Arc::make_mut(&mut self.lines).extend_from_slice(text);
        self.count += count;
        self.last = lines.log_id;
        self.is_full = count < range.len() || self.lines.len() >= PAGE_BYTES;
        count
    }
}

#[cfg(test)]
mod tests {
    use wiber_protocol::record::Record;

    use super::*;

    const MSG: WriteRecord = |committed, out| committed.view().write_msg(out);

    fn records(first_offset: u64, count: u64, body_len: usize) -> Vec<Committed> {
        (first_offset..first_offset + count)
            .map(|offset| Committed {
                record: Record {
                    topic: "t".into(),
                    id: format!("id{offset}"),
                    client_id: false,
                    node: "n1".into(),
                    ts_us: 0,
                    corrected_us: 0,
                    error_bound_us: 0,
                    synchronised: false,
                    lamport: offset,
                    headers: Vec::new(),
                    body: vec![b'x'; body_len].into(),
                    ..Record::default()
                },
                offset,
                lamport: offset,
                log_id: LogId {
                    term: 1,
                    index: first_offset,
                },
            })
            .collect()
    }

    #[test]
    fn lines_are_returned_for_any_range() {
        let lines = Lines::from_records(&records(5, 3, 1), MSG).expect("there are records");
        let ids = |range| -> Vec<String> {
            let (text, count) = lines.text(range, usize::MAX);
            let text = std::str::from_utf8(text).expect("UTF-8");
            assert_eq!(text.lines().count(), count);
            let id = |line: &str| line.split(' ').nth(2).map(str::to_owned);
            text.lines().filter_map(id).collect()
        };
        assert_eq!(ids(0..3), ["id5", "id6", "id7"]);
        assert_eq!(ids(1..2), ["id6"]);
        assert_eq!(ids(2..3), ["id7"]);
        assert!(Lines::from_records(&[], MSG).is_none());
    }

    #[test]
    fn lines_stop_at_the_byte_limit_but_there_is_at_least_one() {
        let lines = Lines::from_records(&records(5, 3, 100), MSG).expect("there are records");
        let line = lines.bytes.len() / 3;
        for (first, max_bytes, count) in [(0, 0, 1), (0, 2 * line, 2), (1, 3 * line, 2)] {
            let expected = &lines.bytes[first * line..][..count * line];
            assert_eq!(lines.text(first..3, max_bytes), (expected, count));
        }
    }

    #[test]
    fn the_cache_drops_the_oldest_lines_and_distinguishes_formats_and_topics() {
        let [cache, other] = Renderer::with_shared_cache([MSG; 2]);
        let cached =
            |first: u64, len| Arc::new(Lines::from_records(&records(first, 1, len), MSG).expect("a record"));
        cache.put("t", cached(1, 10));
        assert!(cache.get(1, "t").is_some());
        assert!(other.get(1, "t").is_none() && cache.get(1, "u").is_none());
        let after = MAX_CACHED as u64 + 2;
        for index in 2..after {
            cache.put("t", cached(index, 10));
        }
        assert!(cache.get(1, "t").is_none(), "the cache is one over its limit");
        for index in after..after + 2 {
            cache.put("t", cached(index, 10 << 20));
        }
        assert!(cache.get(after, "t").is_none() && cache.get(after + 1, "t").is_some());
        cache.put("t", cached(after + 2 + MAX_ENTRIES_BEHIND, 10));
        assert!(cache.get(after + 1, "t").is_none(), "the lines are too old");
    }
}

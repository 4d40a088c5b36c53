//! Finds the records that contain a search text. A log entry stores strings verbatim, so its raw bytes are searched
//! first, and an entry without a match need not be decoded.

use memchr::memmem::Finder;
use wiber_protocol::record::Record;
use wiber_state::{Filter, Query, Start};

use super::{FetchError, OnDamage, PAGE_BYTES, page::Page};
use crate::replica::Replica;

/// A search text. Matching ignores ASCII case.
#[derive(Clone)]
pub(crate) struct Needle {
    finder: Finder<'static>,
    /// A buffer for a lowercase copy of the input. `None` if the search text has no ASCII letters.
    lowered: Option<Vec<u8>>,
}

impl Needle {
    pub(crate) fn new(text: &str) -> Self {
        Self {
            finder: Finder::new(&text.to_ascii_lowercase()).into_owned(),
            lowered: text
                .contains(|letter: char| letter.is_ascii_alphabetic())
                .then(Vec::new),
        }
    }

    /// Returns the start and the end of the first match.
    pub(crate) fn find(&mut self, bytes: &[u8]) -> Option<(usize, usize)> {
        self.find_all(bytes).next()
    }

    pub(crate) fn find_all<'a>(&'a mut self, bytes: &'a [u8]) -> impl Iterator<Item = (usize, usize)> {
        if let Some(lowered) = &mut self.lowered {
            lowered.clear();
            lowered.extend(bytes.iter().map(u8::to_ascii_lowercase));
        }
        let length = self.finder.needle().len();
        let starts = self.finder.find_iter(self.lowered.as_deref().unwrap_or(bytes));
        starts.map(move |start| (start, start + length))
    }
}

/// Collects the offsets of the records that contain the search text, while a page is read.
pub(super) struct MatchCollector {
    pub needle: Needle,
    offsets: Vec<u64>,
}

impl MatchCollector {
    pub(super) fn add(&mut self, offset: u64, record: &Record) {
        let unique = record
            .extras()
            .terms()
            .and_then(|terms| Some(&terms.unique.as_ref()?.name));
        let headers = record.headers.iter().map(|(_, value)| value);
        let words = headers.chain(&record.extras().key).chain(unique);
        if words
            .map(String::as_bytes)
            .chain([&record.body[..]])
            .any(|text| self.needle.find(text).is_some())
        {
            self.offsets.push(offset);
        }
    }
}

impl Replica {
    /// Searches the records at `offsets` for `needle`, in the body, key, unique name and headers. Returns the offsets
    /// that match. `offsets` must be sorted, and the caller must limit the total size of the records.
    pub(crate) async fn sift(
        &self,
        topic: &str,
        mut offsets: &[u64],
        needle: &Needle,
    ) -> Result<Vec<u64>, FetchError> {
        let mut found = Vec::new();
        while let Some((&first, last)) = offsets.first().zip(offsets.last()) {
            let is_dense = last - first + 1 == offsets.len() as u64;
            let query = Query {
                filter: if is_dense {
                    Filter::All
                } else {
                    Filter::Offsets(offsets)
                },
                end: last + 1,
                ..Query::new(topic, Start::AtLeast(first))
            };
            let selection = self.select(&query).await?;
            if selection.is_empty() {
                break;
            }
            let mut page = Page::new(topic, selection, PAGE_BYTES, self.outlines.clone());
            page.sieve = Some(Box::new(MatchCollector {
                needle: needle.clone(),
                offsets: Vec::new(),
            }));
            let page = self.fill_page(topic, page, OnDamage::AwaitRepair).await?;
            offsets = &offsets[offsets.partition_point(|offset| *offset < page.unread.next_offset())..];
            found.extend(page.sieve.into_iter().flat_map(|sieve| sieve.offsets));
        }
        Ok(found)
    }
}

//! Finds the records that contain a search text. A log entry stores strings verbatim, so its raw bytes are searched
//! first, and an entry without a match need not be decoded.

use memchr::memmem::Finder;
use wiber_protocol::record::Record;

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
    pub offsets: Vec<u64>,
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

//! The answer of `/api/topics/{topic}/search`, and the rule by which a message matches a text.

use std::{borrow::Cow, fmt::Write as _, ops::Range};

use serde::{Deserialize, Serialize};
use wiber_protocol::line::{Consistency, RecordDetails};

/// A preview shows at most this many bytes of the body. The same limit applies separately to the headers.
pub const PREVIEW_BYTES: usize = 400;
/// A row of the list shows about this many bytes of a preview. If the match comes later, the preview starts
/// `VISIBLE_BYTES / 2` bytes before the match, so that the match is visible.
const VISIBLE_BYTES: usize = 40;
/// The preview of a binary body shows this many bytes.
const BINARY_PREVIEW_BYTES: usize = 16;
/// A search decodes at most this many levels of JSON escaping, for JSON nested in JSON strings.
const MAX_NESTING: usize = 3;

/// The matching records in a range of offsets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct SearchPage {
    /// The matches, oldest first.
    pub records: Vec<Preview>,
    /// The first offset that was searched. Pass it as `before` to search older records.
    pub from: u64,
    /// The offset just past the searched range. Pass it as `from` to search newer records.
    pub before: u64,
    /// All records below this offset are deleted.
    pub log_start_offset: u64,
    /// The offset of the newest record of the topic.
    pub high_watermark: u64,
    /// `local` if no majority answered in time. The newest records may then be missing.
    pub consistency: Consistency,
}

/// A record with only an excerpt of its body and its headers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Preview {
    pub offset: u64,
    /// The publish time in cluster time, in microseconds since the Unix epoch.
    pub at_us: i64,
    pub key: Option<String>,
    /// Up to 400 bytes of the body, with `…` where it is cut. For a binary body, this is the first bytes in
    /// hexadecimal.
    pub text: String,
    /// Up to 400 bytes of the headers, as lines of `name: value`.
    pub headers: String,
    /// The size of the whole body.
    pub bytes: u64,
    /// Whether the body is not UTF-8, or contains control characters that texts do not have.
    pub binary: bool,
    /// Whether the record is a tombstone, which deletes the value of its key.
    pub ends_key: bool,
    /// Whether a NATS client has deleted the key of a bucket with this record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub deletes_key: bool,
    /// The values of the requested `fields`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub fields: Vec<Option<String>>,
}

/// Returns whether the record marks a key of a NATS bucket as deleted, purged or expired.
pub fn deletes_key(record: &RecordDetails) -> bool {
    let is_marker = record
        .headers
        .get("KV-Operation")
        .is_some_and(|operation| operation != "PUT")
        || record.headers.contains_key("Nats-Marker-Reason");
    is_marker && record.topic.starts_with("KV_")
}

impl Preview {
    /// Returns the preview of a record whose body, key or headers contain `needle`.
    pub fn of_match(record: &RecordDetails, needle: &Needle) -> Option<Self> {
        let headers = header_lines(record);
        let ((text, in_text), (headers, in_headers)) =
            (needle.find_in_json(&record.text), needle.find_in_json(&headers));
        if in_text.is_none() && in_headers.is_none() {
            needle.find(record.key.as_ref()?)?;
        }
        let (body, binary) = (record.body().unwrap_or_default(), is_binary(record));
        Some(Self {
            offset: record.offset,
            at_us: record.corrected_us,
            key: record.key.clone(),
            text: if binary {
                hex_bytes(&body[..body.len().min(BINARY_PREVIEW_BYTES)])
            } else {
                excerpt(&text, in_text)
            },
            headers: excerpt(&headers, in_headers),
            bytes: body.len() as u64,
            binary,
            ends_key: record.ends_key,
            deletes_key: deletes_key(record),
            fields: Vec::new(),
        })
    }

    pub fn contains(&self, needle: &Needle) -> bool {
        let mut texts = [&self.text, &self.headers].into_iter().chain(&self.key);
        texts.any(|text| needle.find(text).is_some())
    }
}

/// Returns the headers as lines of `name: value`.
pub fn header_lines(record: &RecordDetails) -> String {
    if let Some(block) = &record.header_block {
        return block.trim_end().lines().skip(1).collect::<Vec<_>>().join("\n");
    }
    let lines = record
        .headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}"));
    lines.collect::<Vec<_>>().join("\n")
}

/// Returns an excerpt of `text` that shows the match `found`. Without a match, returns the start of `text`.
pub fn excerpt(text: &str, found: Option<Range<usize>>) -> String {
    let late = found.filter(|found| found.start > VISIBLE_BYTES);
    let start = late.map_or(0, |found| {
        text.floor_char_boundary(found.start - VISIBLE_BYTES / 2)
    });
    let end = text.floor_char_boundary(start + PREVIEW_BYTES);
    let cut = |is_cut| if is_cut { "…" } else { "" };
    [cut(start > 0), &text[start..end], cut(end < text.len())].concat()
}

/// A text to search for, ignoring case. The empty text matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Needle(String);

impl Needle {
    pub fn new(text: &str) -> Self {
        Self(fold_case(text))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Like [`Self::find`]. If `text` matches only after its JSON escapes are decoded, returns the decoded text.
    fn find_in_json<'a>(&self, text: &'a str) -> (Cow<'a, str>, Option<Range<usize>>) {
        let found = self.find(text);
        if found.is_none() && text.contains('\\') {
            // Unescape repeatedly, because a string may itself contain JSON. Unescape the needle, too.
            let (mut plain, plain_needle) = (text.to_owned(), Self::new(&unescaped(&self.0)));
            for _ in 0..MAX_NESTING {
                let is_nested = plain.contains("\\\"");
                plain = unescaped(&plain);
                if let found @ Some(_) = self.find(&plain).or_else(|| plain_needle.find(&plain)) {
                    return (plain.into(), found);
                }
                if !is_nested {
                    break;
                }
            }
        }
        (text.into(), found)
    }

    /// Returns the byte range of the first match in `text`.
    pub fn find(&self, text: &str) -> Option<Range<usize>> {
        let start = if self.is_empty() {
            0
        } else {
            fold_case(text).find(&self.0)?
        };
        Some(start..start + self.0.len())
    }
}

/// Replaces the escapes of JSON strings (RFC 8259, section 7). Invalid ones stay.
fn unescaped(mut text: &str) -> String {
    let mut plain = String::with_capacity(text.len());
    while let Some((before, after)) = text.split_once('\\') {
        let (sign, bytes) = decode_escape(after).unwrap_or(('\\', 0));
        plain.push_str(before);
        plain.push(sign);
        text = &after[bytes..];
    }
    plain + text
}

/// Decodes the escape sequence after a backslash. Returns `(character, length of the sequence in bytes)`.
fn decode_escape(text: &str) -> Option<(char, usize)> {
    if let Some(at) = r#""\/bfnrt"#.find(text.get(..1)?) {
        return Some((b"\"\\/\x08\x0c\n\r\t"[at].into(), 1));
    }
    let unit =
        |at: usize, start: &str| u16::from_str_radix(text.get(at..)?.strip_prefix(start)?.get(..4)?, 16).ok();
    let sign = char::decode_utf16([unit(0, "u")?, unit(5, r"\u").unwrap_or(0)])
        .next()?
        .ok()?;
    Some((sign, sign.len_utf16() * 6 - 1))
}

/// Converts to lower case, but keeps the few letters whose lower case has a different UTF-8 length. So byte positions
/// in the result are also valid in `text`.
fn fold_case(text: &str) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let lower = |letter: char| {
        letter
            .to_lowercase()
            .next()
            .map(|lower| if lower == 'ς' { 'σ' } else { lower })
            .filter(|lower| lower.len_utf8() == letter.len_utf8())
    };
    text.chars()
        .map(|letter| lower(letter).unwrap_or(letter))
        .collect()
}

pub fn is_binary(record: &RecordDetails) -> bool {
    record.data.is_some() || record.text.bytes().any(|byte| matches!(byte, 0..=6 | 14..=26))
}

/// Formats bytes in hexadecimal, in groups of two: `8950 4e47`.
pub fn hex_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (at, byte) in bytes.iter().enumerate() {
        // Writing to a string cannot fail.
        let _ = write!(text, "{}{byte:02x}", if at > 0 && at % 2 == 0 { " " } else { "" });
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_found_however_json_has_escaped_it() {
        for (text, needle, is_found) in [
            (r"M\u00FCller", "müller", true),
            (r"\ud83d\ude00!", "😀!", true),
            (r#"a\/\"b\""#, r#"a/"b""#, true),
            (r#"{\"a\":\"\\u00fc\"}"#, "ü", true),
            ("ΟΔΟΣ", "οδος", true),
            (r"C:\new", r":\new", true),
            (r"\\u00fc", "ü", false),
            (r"\ud83d\ü\u00€\", "x", false),
        ] {
            assert_eq!(
                Needle::new(needle).find_in_json(text).1.is_some(),
                is_found,
                "{text}"
            );
        }
    }

    #[test]
    fn an_excerpt_shows_a_late_match_in_any_case() {
        let text = format!("{}ÜBER{}", "İ€".repeat(200), "€".repeat(200));
        let found = Needle::new("über").find(&text).unwrap();
        assert_eq!(&text[found.clone()], "ÜBER");
        let excerpt = excerpt(&text, Some(found));
        assert!(excerpt.starts_with('…') && excerpt.contains("ÜBER") && excerpt.ends_with('…'));
    }
}

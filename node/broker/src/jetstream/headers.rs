//! Converts between a NATS message and a record: the block of headers, and the subject. Does no I/O.
//!
//! A block is the line `NATS/1.0`, lines of the form `Key: value`, and an empty line.

use std::{borrow::Cow, fmt::Display, io::Write as _};

use bytes::Bytes;
use wiber_protocol::{
    line::check_headers,
    record::{MAX_HEADERS, Record},
};

const FIRST_LINE: &str = "NATS/1.0";

/// The `(key, value)` pairs to add to a NATS header block.
pub type AddedHeaders<'a> = &'a [(&'a str, &'a dyn Display)];

/// Returns the `(key, value)` pairs of a header block. Skips lines that are not of the form `Key: value`.
pub fn fields(block: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    let ends = memchr::memchr_iter(b'\n', block).chain([block.len()]);
    let lines = ends.scan(0, |start, end| {
        Some(&block[std::mem::replace(start, end + 1)..end])
    });
    lines.skip(1).filter_map(|line| {
        let colon = line.iter().position(|byte| *byte == b':')?;
        Some((&line[..colon], line[colon + 1..].trim_ascii()))
    })
}

/// Returns the first value of the header `name`. Returns `None` if the header is missing or that value is empty.
pub fn header_value<'a>(block: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let (_, value) = fields(block).find(|(key, _)| *key == name.as_bytes())?;
    Some(value).filter(|value| !value.is_empty())
}

/// Removes the header `name`, and returns `(its first value, remaining block)`. Ignores the case of the name, because
/// some clients change the case.
pub fn take_header<'a>(block: &'a [u8], name: &str) -> Option<(&'a [u8], Vec<u8>)> {
    let is_it = |key: &[u8]| key.eq_ignore_ascii_case(name.as_bytes());
    let (_, value) = fields(block).find(|(key, _)| is_it(key))?;
    Some((value, without_headers(block, is_it)))
}

/// Returns a copy of `block` without some headers. A header is removed if `is_it` returns true for its name.
pub fn without_headers(block: &[u8], is_it: impl Fn(&[u8]) -> bool) -> Vec<u8> {
    let lines = block.split_inclusive(|byte| *byte == b'\n');
    let others = lines.filter(|line| !line.split(|byte| *byte == b':').next().is_some_and(&is_it));
    let rest: Vec<u8> = others.flatten().copied().collect();
    if fields(&rest).next().is_some() {
        rest
    } else {
        Vec::new()
    }
}

/// Returns the `(key, value)` pairs of a header block, skipping headers that are not valid UTF-8.
fn parse(block: &[u8]) -> impl Iterator<Item = (&str, &str)> {
    fields(block).filter_map(|(key, value)| str::from_utf8(key).ok().zip(str::from_utf8(value).ok()))
}

/// Converts a header block for storage, and returns `(headers, raw_block)`. `headers` has only the headers that are
/// valid in a record. `raw_block` is a copy of `block`. It is `None` if no copy is needed, because formatting `headers`
/// reproduces `block` byte for byte.
pub fn for_record(block: &[u8]) -> (Vec<(String, String)>, Option<Bytes>) {
    let mut headers = Vec::new();
    for (key, value) in parse(block).take(MAX_HEADERS) {
        headers.push((key.to_owned(), value.to_owned()));
        if check_headers(&headers).is_err() {
            headers.pop();
        }
    }
    let lines = headers.iter().flat_map(|(key, value)| ["\r\n", key, ": ", value]);
    let rest = [FIRST_LINE]
        .into_iter()
        .chain(lines)
        .try_fold(block, |rest, part| rest.strip_prefix(part.as_bytes()));
    let is_exact = if headers.is_empty() {
        block.is_empty()
    } else {
        rest == Some(b"\r\n\r\n") && !headers.iter().any(|(_, value)| value.contains('\r'))
    };
    (headers, (!is_exact).then(|| Bytes::copy_from_slice(block)))
}

/// Builds the header block for `record`, from its own headers and the `added` ones. The block is empty if there are no
/// headers at all.
pub fn block_of_record(record: &Record, added: AddedHeaders<'_>) -> Vec<u8> {
    let kept = record
        .extras()
        .stream_message
        .as_ref()
        .and_then(|message| message.header_block.as_ref());
    let block = kept.map_or_else(
        || render(&record.headers, record.body.len()),
        |block| with_dead_letter_headers(block, record),
    );
    // NATS clients recognise a deleted key by the header `KV-Operation: DEL`.
    let tombstone: AddedHeaders<'_> = if record.extras().ends_key {
        &[("KV-Operation", &"DEL")]
    } else {
        &[]
    };
    with_headers(with_headers(block, tombstone), added)
}

/// Adds the `dead-*` headers to `block` if `record` is a dead letter. A dead letter's stored block is a copy of the
/// original message's block, so it lacks these headers.
fn with_dead_letter_headers(block: &[u8], record: &Record) -> Vec<u8> {
    if record.group_op.is_none() {
        return block.to_vec();
    }
    let origin = record
        .headers
        .iter()
        .filter(|(name, _)| name.starts_with("dead-"));
    let origin: Vec<_> = origin
        .map(|(name, value)| (name.as_str(), value.replace(['\r', '\n'], " ")))
        .collect();
    let others = without_headers(block, |key| origin.iter().any(|(name, _)| name.as_bytes() == key));
    let added: Vec<_> = origin
        .iter()
        .map(|(name, value)| (*name, value as &dyn Display))
        .collect();
    with_headers(others, &added)
}

/// Appends the headers `added` to `block`. Also works if `block` is empty.
pub fn with_headers(mut block: Vec<u8>, added: AddedHeaders<'_>) -> Vec<u8> {
    if !added.is_empty() {
        block.truncate(block.trim_ascii_end().len());
        if block.is_empty() {
            block.extend_from_slice(FIRST_LINE.as_bytes());
        }
        finish(&mut block, added.iter().copied());
    }
    block
}

/// Returns the header block for a stored message that is sent without a consumer. Adds headers with the message's
/// stream, subject, sequence and time.
pub fn with_stream_position(record: &Record, offset: u64, added: AddedHeaders<'_>) -> Vec<u8> {
    let time = super::times::time_text(Some(record.corrected_us));
    let place: AddedHeaders<'_> = &[
        ("Nats-Stream", &record.topic),
        ("Nats-Subject", &subject_of(record)),
        ("Nats-Sequence", &offset),
        ("Nats-Time-Stamp", &time),
    ];
    with_headers(block_of_record(record, place), added)
}

/// Builds a header block whose first line carries a status, such as `404 No Messages`.
pub fn status_block(status: &str, headers: AddedHeaders<'_>) -> Vec<u8> {
    let mut block = format!("{FIRST_LINE} {}", status.replace(['\r', '\n'], " ")).into_bytes();
    finish(&mut block, headers.iter().copied());
    block
}

/// Returns the subject of a record: its key, or its topic if it has no key. White space is percent-encoded. Wiber's own
/// clients can put white space into a key, and it would break the NATS control line.
pub fn subject_of(record: &Record) -> Cow<'_, str> {
    let subject = record.extras().key.as_deref().unwrap_or(&record.topic);
    if !subject.bytes().any(|byte| byte.is_ascii_whitespace()) {
        return subject.into();
    }
    let encoded = |c: char| {
        if c.is_ascii_whitespace() {
            format!("%{:02X}", u32::from(c))
        } else {
            c.into()
        }
    };
    subject.chars().map(encoded).collect::<String>().into()
}

/// Formats `headers` as a block. Reserves `room` extra bytes for the body, which most callers append.
fn render(headers: &[(String, String)], room: usize) -> Vec<u8> {
    if headers.is_empty() {
        return Vec::new();
    }
    let mut block = Vec::with_capacity(128 + room);
    block.extend_from_slice(FIRST_LINE.as_bytes());
    for (key, value) in headers {
        for part in ["\r\n", key, ": "] {
            block.extend_from_slice(part.as_bytes());
        }
        // Replace line breaks with spaces. Wiber's own protocol allows line breaks in a header value, but in NATS a
        // line break would begin another header.
        block.extend(
            value
                .bytes()
                .map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }),
        );
    }
    block.extend_from_slice(b"\r\n\r\n");
    block
}

/// Completes `block`: terminates its last line, then appends `headers` and the final empty line.
fn finish<'a>(block: &mut Vec<u8>, headers: impl Iterator<Item = (&'a str, impl Display)>) {
    for (key, value) in headers {
        write!(block, "\r\n{key}: {value}").expect("a vector takes any bytes");
    }
    block.extend_from_slice(b"\r\n\r\n");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use wiber_protocol::{record::Extras, stream_op::StreamMessage};

    use super::*;

    fn record_with_block(block: &[u8]) -> Record {
        let (headers, header_block) = for_record(block);
        let extras = Extras {
            stream_message: Some(StreamMessage {
                header_block,
                ..StreamMessage::default()
            }),
            ..Extras::default()
        };
        Record {
            headers,
            extras: extras.boxed(),
            ..Record::default()
        }
    }

    #[test]
    fn an_ordinary_block_is_stored_once_and_a_repeated_key_shows_its_first_value() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(
            for_record(b"NATS/1.0\r\nA: b c\r\n\r\n"),
            (vec![pair("A", "b c")], None)
        );
        let repeated = record_with_block(b"NATS/1.0\r\nA: 1\r\nA: 2\r\n\r\n");
        assert_eq!(repeated.headers, [pair("A", "1")]);
        assert_eq!(
            block_of_record(&repeated, &[("B", &3)]),
            b"NATS/1.0\r\nA: 1\r\nA: 2\r\nB: 3\r\n\r\n"
        );
    }

    #[test]
    fn keys_and_headers_of_other_clients_cannot_break_the_protocol() {
        let extras = Extras {
            key: Some("a b\r\nPING".to_owned()),
            ..Extras::default()
        };
        let record = Record {
            headers: vec![("A".to_owned(), "x\r\nKV-Operation: DEL".to_owned())],
            extras: extras.boxed(),
            ..Record::default()
        };
        assert_eq!(subject_of(&record), "a%20b%0D%0APING");
        assert_eq!(parse(&block_of_record(&record, &[])).count(), 1);
    }

    proptest! {
        #[test]
        fn any_block_comes_back_as_it_was_sent_and_counts_with_its_size(
            block in "(NATS/1.0\r\n)?([A-Cé ]{0,2}: ?[x: ]{0,3}\r?\n){0,4}(\r\n)?",
        ) {
            let record = record_with_block(block.as_bytes());
            prop_assert_eq!(block_of_record(&record, &[]), block.as_bytes());
            prop_assert_eq!(record.stored_bytes(), if block.is_empty() { 30 } else { 34 + block.len() });
        }
    }
}

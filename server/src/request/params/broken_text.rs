//! Reads JSON that contains a string which was cut in the middle of a character. The cut leaves invalid UTF-8 or, in
//! JavaScript, half a surrogate pair.
//!
//! This happens when workers truncate their error texts. Refusing such a nack would lose its delay, so a broken `error`
//! value is repaired. Any other broken value is refused, because a message must be stored exactly as it was sent.

use super::{ApiError, Pairs, truncate_for_error};

/// Parses a JSON object that contains broken characters. Returns `None` if the JSON is invalid for another reason.
pub(super) fn read(json: &[u8]) -> Option<Result<Pairs, ApiError>> {
    let read = |mark| serde_json::from_str::<Pairs>(&replace_broken_characters(json, mark)).ok();
    // Parse twice, with different replacement characters. A value is broken if the two results differ.
    let pairs = read(char::REPLACEMENT_CHARACTER)?;
    let others = read('?')?;
    let mut values = pairs.values.iter().zip(&others.values);
    let broken = values.find(|(pair, other)| pair != other && pair.0 != "error");
    Some(match broken {
        None if pairs.written == others.written => Ok(pairs),
        None => return None,
        Some(((name, _), _)) => Err(ApiError::invalid(format!(
            "`{}` has invalid UTF-8 or half a surrogate pair: cut texts between characters, and send bytes as base64.",
            truncate_for_error(name)
        ))),
    })
}

/// Replaces each broken character with `mark`.
fn replace_broken_characters(json: &[u8], mark: char) -> String {
    let mut out = String::with_capacity(json.len());
    for chunk in json.utf8_chunks() {
        let mut rest = chunk.valid();
        while let Some(at) = rest.find('\\') {
            out.push_str(&rest[..at]);
            rest = &rest[at..];
            let (bytes, is_whole) = match (
                parse_unicode_escape(rest),
                rest.get(6..).and_then(parse_unicode_escape),
            ) {
                (Some(0xd800..0xdc00), Some(0xdc00..0xe000)) => (12, true),
                (Some(0xd800..0xe000), _) => (6, false),
                _ => (if rest.starts_with(r"\\") { 2 } else { 1 }, true),
            };
            if is_whole {
                out.push_str(&rest[..bytes]);
            } else {
                out.push(mark);
            }
            rest = &rest[bytes..];
        }
        out.push_str(rest);
        out.extend((!chunk.invalid().is_empty()).then_some(mark));
    }
    out
}

/// Returns the code unit of the escape `\uXXXX` at the start of `text`.
fn parse_unicode_escape(text: &str) -> Option<u16> {
    u16::from_str_radix(text.strip_prefix(r"\u")?.get(..4)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_broken_characters_are_replaced() {
        let json = [
            br"\ude00 \ud83d\ude00 \\ud83d \n ",
            &b"\xc3"[..],
            br"\ud83d\u0041\ud83d",
        ]
        .concat();
        assert_eq!(
            replace_broken_characters(&json, '?'),
            r"? \ud83d\ude00 \\ud83d \n ??\u0041?"
        );
    }
}

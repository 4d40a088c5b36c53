//! Message headers in a command line. A header is the word `key=value`. In the value, `%` and two hexadecimal digits
//! stand for a byte that is not allowed in a word.

use super::{error::LineError, push_fmt};
use crate::record::{MAX_HEADER_KEY_BYTES, MAX_HEADERS, MAX_HEADERS_BYTES};

const BAD_HEADER: LineError = LineError::Usage(
    "a header is key=value: the key has 1 to 64 characters of A-Z a-z 0-9 . _ -, the value is UTF-8 with %20 for a space and %25 for %",
);
const DUPLICATE_HEADER_KEY: LineError =
    LineError::Usage("a message must not have two headers with the same key");
const TOO_MANY_HEADERS: LineError =
    LineError::Usage("a message has at most 32 headers, and at most 8192 bytes of headers");

/// Parses and decodes the word `key=value`.
pub(super) fn parse_header(word: &str) -> Result<(String, String), LineError> {
    let (key, value) = word.split_once('=').ok_or(BAD_HEADER)?;
    check_key(key)?;
    Ok((key.to_owned(), decode_header(value)?))
}

/// Decodes the value of a header from its form in a command line.
pub fn decode_header(value: &str) -> Result<String, LineError> {
    decode(value).ok_or(BAD_HEADER)
}

/// Appends the option ` --header key=value`.
pub(super) fn push_header(out: &mut Vec<u8>, key: &str, value: &str) {
    push_fmt(out, format_args!(" --header {key}="));
    push_encoded(out, value);
}

/// Appends the option ` --name value` with a percent-encoded value.
pub(crate) fn push_encoded_option(out: &mut Vec<u8>, name: &str, value: &str) {
    push_fmt(out, format_args!(" --{name} "));
    push_encoded(out, value);
}

pub(crate) fn push_encoded(out: &mut Vec<u8>, value: &str) {
    push_encoded_bytes(out, value.as_bytes());
}

pub(crate) fn push_encoded_bytes(out: &mut Vec<u8>, value: &[u8]) {
    for &byte in value {
        if byte.is_ascii_graphic() && byte != b'%' {
            out.push(byte);
        } else {
            push_fmt(out, format_args!("%{byte:02X}"));
        }
    }
}

/// Checks the keys, the number and the total size of a message's headers.
pub fn check_headers(headers: &[(String, String)]) -> Result<(), LineError> {
    let bytes: usize = headers.iter().map(|(key, value)| key.len() + value.len()).sum();
    if headers.len() > MAX_HEADERS || bytes > MAX_HEADERS_BYTES {
        return Err(TOO_MANY_HEADERS);
    }
    for (at, (key, _)) in headers.iter().enumerate() {
        check_key(key)?;
        if headers[..at].iter().any(|(other, _)| other == key) {
            return Err(DUPLICATE_HEADER_KEY);
        }
    }
    Ok(())
}

fn check_key(key: &str) -> Result<(), LineError> {
    let is_right = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    if !key.is_empty() && key.len() <= MAX_HEADER_KEY_BYTES && key.bytes().all(is_right) {
        Ok(())
    } else {
        Err(BAD_HEADER)
    }
}

pub(super) fn decode(value: &str) -> Option<String> {
    String::from_utf8(decode_bytes(value)?).ok()
}

pub(super) fn decode_bytes(value: &str) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(value.len());
    let mut rest = value.bytes();
    while let Some(byte) = rest.next() {
        bytes.push(match byte {
            b'%' => hex_digit_value(rest.next()?)? << 4 | hex_digit_value(rest.next()?)?,
            byte => byte,
        });
    }
    Some(bytes)
}

fn hex_digit_value(digit: u8) -> Option<u8> {
    char::from(digit)
        .to_digit(16)
        .and_then(|value| u8::try_from(value).ok())
}

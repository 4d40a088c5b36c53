//! Reads the headers of a message from the HTTP headers `wiber-header-<key>: <value>`.
//!
//! Keys and values are percent-encoded. In keys, capital letters are encoded too, because the names of HTTP headers are
//! case-insensitive.

use axum::http::{HeaderMap, HeaderName};
use wiber_protocol::line::decode_header;

use crate::request::ApiError;

const PREFIX: &str = "wiber-header-";

/// Returns the decoded headers of the message. The nodes check whether they are valid.
pub(super) fn from_request(request: &HeaderMap) -> Result<Vec<(String, String)>, ApiError> {
    let mut headers = Vec::new();
    for (name, value) in request {
        let Some(key) = key(name) else { continue };
        let value = value.to_str().map_err(|_| {
            ApiError::invalid(format!(
                "The header {name} is not ASCII: encode every other byte of the UTF-8 text as % and two hexadecimal digits."
            ))
        })?;
        headers.push((decode_header(key)?, decode_header(value)?));
    }
    Ok(headers)
}

fn key(name: &HeaderName) -> Option<&str> {
    name.as_str().strip_prefix(PREFIX)
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn check(name: &str, value: &[u8], expected: Option<(&str, &str)>) {
        let mut request = HeaderMap::new();
        request.insert("content-type", HeaderValue::from_static("text/plain"));
        request.insert(
            name.parse::<HeaderName>().unwrap(),
            HeaderValue::from_bytes(value).unwrap(),
        );
        let expected = expected.map(|(key, value)| vec![(key.to_owned(), value.to_owned())]);
        assert_eq!(from_request(&request).ok(), expected, "{name}");
    }

    #[test]
    fn keys_and_values_are_decoded_and_non_ascii_bytes_are_rejected() {
        check("wiber-header-type", b"text/plain", Some(("type", "text/plain")));
        check("Wiber-Header-X.Kind", b"a b", Some(("x.kind", "a b")));
        check("wiber-header-%58-Kind", b"100%25", Some(("X-kind", "100%")));
        check(
            "wiber-header-note",
            b"%C3%BCber%0A",
            Some(("note", "\u{fc}ber\n")),
        );
        check("wiber-header-note", "\u{fc}".as_bytes(), None);
        check("wiber-header-note", b"%FF", None);
        check("wiber-header-note", b"100%", None);
    }
}

//! Reads the message of a request: from the arguments of a server function, or from the body and the HTTP headers
//! `wiber-header-<key>: <value>`.
//!
//! Keys and values are percent-encoded. In keys, capital letters are encoded too, because the names of HTTP headers are
//! case-insensitive.

use std::collections::BTreeMap;

use axum::{
    body::Bytes,
    extract::{FromRequest, Request},
    http::{HeaderMap, HeaderName},
};
use schemars::JsonSchema;
use wiber_protocol::line::decode_header;

use super::body::{JsonBody, RawBody};
use crate::{
    batch_message::check_one_body,
    openapi::{Describe, Operation},
    request::{ApiError, Arguments, FromParams as _, from_params},
};

const HEADER_PREFIX: &str = "wiber-header-";

pub(super) struct Message {
    pub(super) body: Bytes,
    pub(super) headers: Vec<(String, String)>,
}

/// A message to publish, given as the arguments of a server function.
#[derive(JsonSchema)]
pub(super) struct Content {
    /// The message. Without `text` and `data`, it is empty.
    text: Option<String>,
    /// The message in base64, instead of `text`.
    #[schemars(with = "Option<String>")]
    data: Option<Vec<u8>>,
    /// The headers of the message. A message that is sent as a request, to await a reply, cannot have any.
    headers: Option<BTreeMap<String, String>>,
}

from_params!(Content {
    text: text(),
    data: base64(),
    headers: texts_by_name(),
});

impl<S: Send + Sync> FromRequest<S> for Message {
    type Rejection = ApiError;

    async fn from_request(request: Request, state: &S) -> Result<Self, ApiError> {
        let mut headers = decode_message_headers(request.headers())?;
        let body = if let Some(Arguments(arguments)) = request.extensions().get() {
            let content = Content::from_params(arguments)?;
            check_one_body(content.text.as_deref(), content.data.as_deref())?;
            headers.extend(content.headers.into_iter().flatten());
            content
                .text
                .map(String::into_bytes)
                .or(content.data)
                .unwrap_or_default()
                .into()
        } else {
            RawBody::from_request(request, state).await?.0
        };
        Ok(Self { body, headers })
    }
}

impl Describe for Message {
    fn describe(operation: &mut Operation<'_>) {
        if operation.is_function() {
            JsonBody::<Content>::describe(operation);
        } else {
            RawBody::describe(operation);
        }
    }
}

/// Returns the decoded headers of the message. The nodes check whether they are valid.
fn decode_message_headers(request: &HeaderMap) -> Result<Vec<(String, String)>, ApiError> {
    let mut headers = Vec::new();
    for (name, value) in request {
        let Some(key) = without_header_prefix(name) else {
            continue;
        };
        let value = value.to_str().map_err(|_| {
            ApiError::invalid(format!(
                "The header {name} is not ASCII: encode every other byte of the UTF-8 text as % and two hexadecimal digits."
            ))
        })?;
        headers.push((decode_header(key)?, decode_header(value)?));
    }
    Ok(headers)
}

fn without_header_prefix(name: &HeaderName) -> Option<&str> {
    name.as_str().strip_prefix(HEADER_PREFIX)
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
        assert_eq!(decode_message_headers(&request).ok(), expected, "{name}");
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

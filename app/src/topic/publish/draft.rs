//! Turns the content of the publish box into requests, without changing any byte. All messages are validated before the
//! first is sent.

use std::fmt::Write as _;

use wiber_api::words::{group_digits, percent_encode};
use wiber_protocol::line::{LineError, check_headers, check_id, check_key};

use crate::{
    topic::{
        files::{File, check_size},
        place::query,
    },
    ui::values::parse_span,
};

/// Maximum number of lines when each line is published as a separate message. A longer text is refused.
const MAX_LINES: usize = 1_000;

pub(super) type Headers = Vec<(String, String)>;

#[derive(Debug, Default)]
pub(super) struct Draft {
    pub(super) text: String,
    pub(super) per_line: bool,
    pub(super) files: Vec<File>,
    pub(super) key: String,
    pub(super) id: String,
    pub(super) ttl: String,
    pub(super) delay: String,
    pub(super) headers: Headers,
}

/// The request that publishes one message. It contains the id, so repeating it cannot store the message twice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Outgoing {
    pub(super) query: String,
    pub(super) http_headers: Headers,
    pub(super) body: Vec<u8>,
}

pub(crate) fn to_http_headers(headers: &[(String, String)]) -> Vec<(String, String)> {
    headers
        .iter()
        .map(|(name, value)| (http_name(name), percent_encode(value)))
        .collect()
}

impl Draft {
    /// Returns the publish requests: first for the text, then one for each file. If the draft has no id, the message
    /// ids are `<producer>-<number>`.
    pub(super) fn requests(self, producer: &str) -> Result<Vec<Outgoing>, String> {
        let refused = |error: LineError| format!("{}.", wiber_api::words::broken_rule(error));
        let texts = if self.per_line {
            self.text.lines().collect()
        } else {
            vec![self.text.as_str()]
        };
        let mut bodies: Vec<Vec<u8>> = texts
            .into_iter()
            .filter(|text| !text.is_empty())
            .map(Vec::from)
            .collect();
        if bodies.len() > MAX_LINES {
            let (count, max) = (group_digits(bodies.len() as u64), group_digits(MAX_LINES as u64));
            return Err(format!("These are {count} lines. The limit is {max} at once."));
        }
        bodies.extend(self.files.into_iter().map(|file| file.bytes));
        if bodies.is_empty() {
            return Err("Write a message or choose a file.".to_owned());
        }
        if !self.key.is_empty() {
            check_key(&self.key).map_err(refused)?;
        }
        check_headers(&self.headers).map_err(refused)?;
        let ttl_ms = parse_span("time to live", &self.ttl)?.map_or_default(|ms| ms.to_string());
        let delay_ms = parse_span("delay", &self.delay)?.map_or_default(|ms| ms.to_string());
        let http_headers = to_http_headers(&self.headers);
        let count = bodies.len();
        let request = |(number, body): (usize, Vec<u8>)| {
            check_size("The message", body.len() as u64)?;
            let id = match self.id.trim() {
                "" => format!("{producer}-{number}"),
                id if count == 1 => id.to_owned(),
                id => format!("{id}-{number}"),
            };
            check_id(&id).map_err(refused)?;
            let query = query(&[
                ("id", id),
                ("key", self.key.clone()),
                ("ttl_ms", ttl_ms.clone()),
                ("delay_ms", delay_ms.clone()),
            ]);
            Ok(Outgoing {
                query,
                http_headers: http_headers.clone(),
                body,
            })
        };
        (1..).zip(bodies).map(request).collect()
    }
}

/// Parses lines of `name: value`.
pub(super) fn parse_headers(text: &str) -> Result<Headers, String> {
    let parse = |line: &str| match line.split_once(':') {
        Some((name, value)) => Ok((name.trim().to_owned(), value.trim().to_owned())),
        None => Err("Write each header on its own line, as name: value.".to_owned()),
    };
    text.lines()
        .filter(|line| !line.trim().is_empty())
        .map(parse)
        .collect()
}

/// Returns the HTTP header name for a message's header `name`. Everything except lower-case letters and `-` is
/// percent-encoded. That includes capital letters, because HTTP ignores the case of a name, and `_`, because proxies
/// drop headers whose names contain it.
fn http_name(name: &str) -> String {
    let mut http = "wiber-header-".to_owned();
    for byte in name.bytes() {
        if byte.is_ascii_lowercase() || byte == b'-' {
            http.push(byte.into());
        } else {
            // Writing to a string cannot fail.
            let _ = write!(http, "%{byte:02x}");
        }
    }
    http
}

/// Restores the original line endings of `pasted`, if `typed` still contains the pasted text. A text area turns every line
/// ending into a line feed.
pub(super) fn with_pasted_line_ends(typed: &str, pasted: &str) -> String {
    typed.replacen(&with_line_feeds(pasted), pasted, 1)
}

pub(super) fn with_line_feeds(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n")
}

#[cfg(test)]
mod tests {
    use wiber_protocol::record::MAX_BODY_BYTES;

    use super::*;

    fn requests(text: &str, per_line: bool) -> Result<Vec<String>, String> {
        let requests = Draft {
            text: text.to_owned(),
            per_line,
            ..Draft::default()
        }
        .requests("p")?;
        Ok(requests
            .iter()
            .map(|one| format!("{}|{}", one.query, String::from_utf8_lossy(&one.body)))
            .collect())
    }

    #[test]
    fn lines_stay_as_they_were_pasted() {
        let text = with_pasted_line_ends(" a\n\nb \n", "a\r\n\r\nb");
        assert_eq!(requests(&text, false).unwrap(), ["?id=p-1| a\r\n\r\nb \n"]);
        assert_eq!(requests(&text, true).unwrap(), ["?id=p-1| a", "?id=p-2|b "]);
    }

    #[test]
    fn one_byte_too_many_refuses_every_line() {
        let longest = "é".repeat(MAX_BODY_BYTES / 2);
        assert!(requests(&longest, false).is_ok());
        assert!(
            requests(&format!("a\n{longest}!"), true)
                .unwrap_err()
                .contains("1,048,577")
        );
    }
}

//! A minimal HTTP/1.1 client that writes requests and parses answers itself.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::{Duration, Instant},
};

use serde_json::Value;
use wiber_testkit::TIMEOUT;

#[derive(Clone, Debug)]
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// The headers, with names in lower case.
    pub(crate) head: Vec<(String, String)>,
    pub(crate) body: Vec<u8>,
}

impl Answer {
    pub(crate) fn header(&self, name: &str) -> Option<&str> {
        self.head
            .iter()
            .find(|(known, _)| known == name)
            .map(|(_, value)| value.as_str())
    }

    pub(crate) fn text(&self) -> &str {
        std::str::from_utf8(&self.body).unwrap()
    }

    pub(crate) fn json(&self) -> Value {
        serde_json::from_slice(&self.body).unwrap_or_else(|_| panic!("not JSON: {self:?}"))
    }

    /// Returns the `detail` of an error answer. Panics if the answer has another status or further keys.
    pub(crate) fn error_detail(&self, status: u16) -> String {
        let (detail, more) = self.error_detail_and_fields(status);
        assert_eq!(more, Value::Object(serde_json::Map::new()));
        detail
    }

    /// Returns the `detail` of an error answer, and an object with all other keys except `code`. Panics unless the
    /// answer's status is `status`.
    pub(crate) fn error_detail_and_fields(&self, status: u16) -> (String, Value) {
        assert_eq!(self.status, status, "{}", self.text());
        assert_eq!(self.header("content-type"), Some("application/json"));
        let mut body = self.json();
        body.as_object_mut().unwrap().remove("code");
        let detail = body.as_object_mut().unwrap().remove("detail").unwrap();
        (detail.as_str().unwrap().to_owned(), body)
    }
}

pub(crate) fn connect(port: u16) -> TcpStream {
    let stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_nodelay(true).unwrap();
    stream
}

/// Sends a request with the headers in `lines`. Adds a `Host` header if `lines` has none. Does not add browser-only
/// headers, such as `Origin`.
pub(crate) fn send_request(
    port: u16,
    method: &str,
    path: &str,
    lines: &[(&str, &str)],
    body: impl AsRef<[u8]>,
) -> Answer {
    let body = body.as_ref();
    let mut request = format!("{method} {path} HTTP/1.1\r\nconnection: close\r\n");
    if !lines.iter().any(|(name, _)| *name == "host") {
        request.push_str(&format!("host: 127.0.0.1:{port}\r\n"));
    }
    for (name, value) in lines {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    if !body.is_empty() {
        request.push_str(&format!("content-length: {}\r\n", body.len()));
    }
    request.push_str("\r\n");
    let mut stream = connect(port);
    stream.write_all(request.as_bytes()).unwrap();
    // An error is ignored, because the gateway may answer and close the connection before it has read the body.
    let _ = stream.write_all(body);
    read_answer(&mut stream, &request)
}

/// Sends a request, such as `GET /`, and returns its connection without reading.
pub(crate) fn send(port: u16, request: &str, body: &str) -> TcpStream {
    let (mut stream, length) = (connect(port), body.len());
    let head =
        format!("{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}");
    stream
        .write_all(format!("{head}\r\n\r\n{body}").as_bytes())
        .unwrap();
    stream
}

/// Reads until `text` has arrived. Can also consume bytes that follow `text`.
pub(crate) fn read_until(stream: &mut TcpStream, text: &str) {
    let (mut seen, mut chunk) = (Vec::new(), vec![0; 64 << 10]);
    while !String::from_utf8_lossy(&seen).contains(text) {
        seen.drain(..seen.len().saturating_sub(text.len()));
        let count = stream.read(&mut chunk).unwrap();
        assert!(count > 0, "the connection ended before `{text}`");
        seen.extend_from_slice(&chunk[..count]);
    }
}

/// Reads an answer until the gateway closes the connection. `request` is used only in the panic message for a missing
/// answer.
pub(crate) fn read_answer(stream: &mut TcpStream, request: &str) -> Answer {
    let (mut bytes, start) = (Vec::new(), Instant::now());
    // Do not fail on a read error yet, because the connection can be reset after a complete answer.
    let ending = stream
        .read_to_end(&mut bytes)
        .map_or_else(|error| error.to_string(), |_| "connection closed".to_owned());
    parse(&bytes).unwrap_or_else(|| {
        let (waited, received) = (start.elapsed(), String::from_utf8_lossy(&bytes));
        panic!("incomplete answer ({ending} after {waited:?}) to {request:.500}\nreceived: {received:.500}")
    })
}

/// Returns `None` if the answer is incomplete.
fn parse(bytes: &[u8]) -> Option<Answer> {
    let (lines, rest) = split_head(bytes)?;
    let status = lines[0].split(' ').nth(1).unwrap().parse().unwrap();
    let head: Vec<_> = lines[1..]
        .iter()
        .map(|line| line.split_once(": ").unwrap())
        .map(|(name, value)| (name.to_ascii_lowercase(), value.to_owned()))
        .collect();
    let is_chunked = head
        .iter()
        .any(|(name, value)| name == "transfer-encoding" && value == "chunked");
    let body = if is_chunked { unchunk(rest)? } else { rest.to_vec() };
    Some(Answer { status, head, body })
}

/// Splits an answer into the lines of its head and the bytes after it.
pub(crate) fn split_head(bytes: &[u8]) -> Option<(Vec<String>, &[u8])> {
    let end = bytes.windows(4).position(|window| window == b"\r\n\r\n")?;
    let head = std::str::from_utf8(&bytes[..end]).unwrap();
    Some((head.split("\r\n").map(str::to_owned).collect(), &bytes[end + 4..]))
}

/// Decodes a chunked body.
fn unchunk(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut body = Vec::new();
    loop {
        let end = bytes.windows(2).position(|window| window == b"\r\n")?;
        let length = usize::from_str_radix(std::str::from_utf8(&bytes[..end]).unwrap(), 16).unwrap();
        if length == 0 {
            return Some(body);
        }
        body.extend_from_slice(bytes[end + 2..].get(..length)?);
        bytes = bytes.get(end + 2 + length + 2..)?;
    }
}

pub(crate) fn is_closed_within(stream: &mut TcpStream, within: Duration) -> bool {
    stream.set_read_timeout(Some(within)).unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).is_ok()
}

//! A minimal WebSocket client (RFC 6455) that writes and parses frames itself.

use std::{
    io::{Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use serde_json::Value;
use wiber_testkit::{TIMEOUT, wait_for};

use crate::http::{connect, split_head};

/// The example from RFC 6455: a `Sec-WebSocket-Key`, and the matching `Sec-WebSocket-Accept` that the server must send
/// back.
const KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";
const ACCEPT: &str = "s3pPLMBiTxaQ9kYGzzhZRbK+xOo=";

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    Text(String),
    Ping,
    Close(u16),
}

pub(crate) struct Socket {
    pub(crate) stream: TcpStream,
    bytes: Vec<u8>,
}

/// Requests a WebSocket upgrade. Returns the HTTP status and the socket.
pub(crate) fn upgrade(port: u16, path: &str, lines: &[(&str, &str)]) -> (u16, Socket) {
    let mut request = format!(
        "GET {path} HTTP/1.1\r\nconnection: Upgrade\r\nupgrade: websocket\r\nsec-websocket-version: 13\r\nsec-websocket-key: {KEY}\r\n"
    );
    if !lines.iter().any(|(name, _)| *name == "host") {
        request.push_str(&format!("host: 127.0.0.1:{port}\r\n"));
    }
    for (name, value) in lines {
        request.push_str(&format!("{name}: {value}\r\n"));
    }
    request.push_str("\r\n");
    let mut stream = connect(port);
    stream.write_all(request.as_bytes()).unwrap();
    let mut bytes = Vec::new();
    let (head, rest) = loop {
        if let Some((head, rest)) = split_head(&bytes) {
            break (head, rest.to_vec());
        }
        assert!(read_some(&mut stream, &mut bytes), "no answer to {path}");
    };
    let status = head[0].split(' ').nth(1).unwrap().parse().unwrap();
    if status == 101 {
        assert!(
            head.iter()
                .any(|line| line.eq_ignore_ascii_case(&format!("sec-websocket-accept: {ACCEPT}")))
        );
    }
    (status, Socket { stream, bytes: rest })
}

impl Socket {
    pub(crate) fn open(port: u16, path: &str) -> Self {
        let (status, socket) = upgrade(port, path, &[]);
        assert_eq!(status, 101, "{path}");
        socket
    }

    /// Waits for the next frame, which may be a ping.
    pub(crate) fn frame(&mut self) -> Frame {
        loop {
            if let Some(frame) = self.take_frame() {
                return frame;
            }
            assert!(
                read_some(&mut self.stream, &mut self.bytes),
                "the socket ended without a close frame"
            );
        }
    }

    pub(crate) fn text(&mut self) -> String {
        loop {
            match self.frame() {
                Frame::Text(text) => return text,
                Frame::Ping => {}
                Frame::Close(code) => panic!("closed with {code} instead of a text"),
            }
        }
    }

    /// Returns the next text frame without its trailing keys `cluster` and `log_index`, because their values differ
    /// from run to run.
    pub(crate) fn greeting(&mut self) -> String {
        let text = self.text();
        let (before, _) = text.split_once(r#","cluster":""#).expect(&text);
        format!("{before}}}")
    }

    pub(crate) fn json(&mut self) -> Value {
        serde_json::from_str(&self.text()).unwrap()
    }

    /// Skips frames until `holds` returns true for a frame, and returns that frame.
    pub(crate) fn json_where(&mut self, holds: impl Fn(&Value) -> bool) -> Value {
        loop {
            let frame = self.json();
            if holds(&frame) {
                return frame;
            }
        }
    }

    pub(crate) fn close_code(&mut self) -> u16 {
        loop {
            if let Frame::Close(code) = self.frame() {
                return code;
            }
        }
    }

    /// Waits until the gateway closes the connection. Skips all frames.
    pub(crate) fn wait_for_end(&mut self) {
        wait_for("the end of the connection", TIMEOUT, || {
            (self.stream.read(&mut [0; 1024]).unwrap() == 0).then_some(())
        });
    }

    /// Returns whether the gateway sends nothing for this long.
    pub(crate) fn is_silent_for(&mut self, time: Duration) -> bool {
        self.stream.set_read_timeout(Some(time)).unwrap();
        let silent = self.bytes.is_empty() && !read_some(&mut self.stream, &mut self.bytes);
        self.stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        silent
    }

    /// Sends a text frame. The frame is masked, as RFC 6455 requires of clients.
    pub(crate) fn send(&mut self, text: &str) {
        let length = u16::try_from(text.len()).unwrap().to_be_bytes();
        let mut frame = vec![0x81, 0x80 | 0x7e, length[0], length[1], 0, 0, 0, 0];
        frame.extend_from_slice(text.as_bytes());
        self.stream.write_all(&frame).unwrap();
    }

    /// Sends a close frame.
    pub(crate) fn close(&mut self) {
        self.stream.write_all(&[0x88, 0x80, 0, 0, 0, 0]).unwrap();
    }

    /// Sends only the head of a text frame of this length.
    pub(crate) fn send_frame_header(&mut self, length: u64) {
        self.stream
            .write_all(&[&[0x81, 0xff][..], &length.to_be_bytes(), &[0; 4]].concat())
            .unwrap();
    }

    fn take_frame(&mut self) -> Option<Frame> {
        let [first, second, rest @ ..] = &self.bytes[..] else {
            return None;
        };
        assert_eq!(first & 0x80, 0x80, "a message is sent in one frame");
        assert_eq!(second & 0x80, 0, "a server must not mask its frames");
        let (length, rest) = match second {
            126 => (
                u64::from(u16::from_be_bytes(rest.get(..2)?.try_into().unwrap())),
                &rest[2..],
            ),
            127 => (u64::from_be_bytes(rest.get(..8)?.try_into().unwrap()), &rest[8..]),
            short => (u64::from(*short), rest),
        };
        let length = usize::try_from(length).unwrap();
        let payload = rest.get(..length)?.to_vec();
        let frame = match first & 0x0f {
            1 => Frame::Text(String::from_utf8(payload).unwrap()),
            8 => Frame::Close(u16::from_be_bytes(payload[..2].try_into().unwrap())),
            9 => Frame::Ping,
            other => panic!("a frame of kind {other}"),
        };
        let left = rest.len() - length;
        self.bytes.drain(..self.bytes.len() - left);
        Some(frame)
    }
}

fn read_some(stream: &mut TcpStream, bytes: &mut Vec<u8>) -> bool {
    let mut chunk = vec![0; 64 << 10];
    let length = stream.read(&mut chunk).unwrap_or(0);
    bytes.extend_from_slice(&chunk[..length]);
    length > 0
}

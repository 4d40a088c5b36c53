//! Splits received bytes into lines and message bodies.

use bytes::{Buf, Bytes, BytesMut};

/// Message bodies below this size, in bytes, are copied out of the receive buffer. A body that shares the buffer keeps
/// the whole buffer in memory, which is wasteful for a small body.
const MIN_SHARED_BODY_BYTES: usize = 16 << 10;

/// An empty receive buffer is freed if it is more than this many times larger than needed.
const MAX_SPARE_FACTOR: usize = 4;

/// The next line or message body of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Line {
    /// A line without its line end (`\n` or `\r\n`). It shares the memory of the receive buffer.
    Text(Bytes),
    /// A line longer than the limit. It is reported as soon as the limit is exceeded. The rest of the line is
    /// discarded.
    TooLong,
    /// A message body that the caller announced with [`LineSplitter::expect_body`].
    Body(Bytes),
}

/// The kind of bytes that the splitter expects next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Lines,
    /// The rest of a line that is too long. It is discarded.
    LongLine,
    Body {
        bytes: usize,
    },
    /// A message body that is discarded as it arrives.
    SkippedBody {
        left: u64,
    },
    /// The position right after a message body. If a line end follows, the splitter skips it.
    AfterBody,
}

/// Splits a byte stream into lines and message bodies.
///
/// The caller must take all lines before it appends more bytes to [`Self::buffer`]. Otherwise the buffer could grow
/// without limit.
///
/// A line is returned only when its line end has arrived. So an incomplete command is never executed.
#[derive(Debug)]
pub struct LineSplitter {
    buf: BytesMut,
    /// The number of bytes in `buf` that were already searched for a line end.
    scanned_bytes: usize,
    max_line_bytes: usize,
    state: State,
}

impl LineSplitter {
    /// Creates a splitter for lines of at most `max_line_bytes` bytes, not counting the `\n`.
    pub fn new(max_line_bytes: usize) -> Self {
        Self {
            buf: BytesMut::new(),
            scanned_bytes: 0,
            max_line_bytes,
            state: State::Lines,
        }
    }

    /// Changes the maximum line length. The new limit also applies to a line that is partly received.
    pub fn set_max_line_bytes(&mut self, bytes: usize) {
        self.max_line_bytes = bytes;
    }

    /// Returns the buffer to append received bytes to.
    pub fn buffer(&mut self) -> &mut BytesMut {
        &mut self.buf
    }

    /// Reserves space for `bytes` more bytes. If the buffer is empty and much larger than needed, frees it first.
    pub fn make_room(&mut self, bytes: usize) {
        if self.buf.is_empty() && self.buf.capacity() > bytes.saturating_mul(MAX_SPARE_FACTOR) {
            self.buf = BytesMut::new();
        }
        self.buf.reserve(bytes);
    }

    /// Makes [`Self::next_line`] return the next `bytes` bytes as a message body. A line end directly after the body is
    /// skipped. The caller must limit `bytes`, because the whole body is held in memory.
    pub fn expect_body(&mut self, bytes: usize) {
        self.state = State::Body { bytes };
    }

    /// Tells the splitter that the next `bytes` bytes are a message body that it must discard.
    pub fn skip_body(&mut self, bytes: u64) {
        self.state = State::SkippedBody { left: bytes };
    }

    /// Returns the next line or body, or `None` if more bytes are needed.
    pub fn next_line(&mut self) -> Option<Line> {
        loop {
            match self.state {
                State::Body { bytes } => return self.take_body(bytes).map(Line::Body),
                State::SkippedBody { left } => {
                    let here = usize::try_from(left).map_or(self.buf.len(), |left| left.min(self.buf.len()));
                    self.buf.advance(here);
                    let left = left - here as u64;
                    if left > 0 {
                        self.state = State::SkippedBody { left };
                        return None;
                    }
                    self.state = State::AfterBody;
                }
                State::AfterBody => match *self.buf {
                    [] | [b'\r'] => return None,
                    [b'\n', ..] => self.end_body(1),
                    [b'\r', b'\n', ..] => self.end_body(2),
                    _ => self.end_body(0),
                },
                State::Lines | State::LongLine => {
                    let found = memchr::memchr(b'\n', &self.buf[self.scanned_bytes..]);
                    let Some(at) = found.map(|at| at + self.scanned_bytes) else {
                        return self.handle_incomplete_line();
                    };
                    let mut line = self.buf.split_to(at + 1);
                    self.scanned_bytes = 0;
                    if self.state == State::LongLine {
                        self.state = State::Lines;
                        continue;
                    }
                    if at > self.max_line_bytes {
                        return Some(Line::TooLong);
                    }
                    let len = if line[..at].ends_with(b"\r") { at - 1 } else { at };
                    line.truncate(len);
                    return Some(Line::Text(line.freeze()));
                }
            }
        }
    }

    /// Converts `part`, a slice of the received `line`, to a message body. A small body is copied. A large body shares
    /// the line's memory.
    pub fn body_in(line: &Bytes, part: &[u8]) -> Bytes {
        if part.len() < MIN_SHARED_BODY_BYTES {
            Bytes::copy_from_slice(part)
        } else {
            line.slice_ref(part)
        }
    }

    fn take_body(&mut self, bytes: usize) -> Option<Bytes> {
        if self.buf.len() < bytes {
            return None;
        }
        self.state = State::AfterBody;
        if bytes < MIN_SHARED_BODY_BYTES {
            let body = Bytes::copy_from_slice(&self.buf[..bytes]);
            self.buf.advance(bytes);
            return Some(body);
        }
        Some(self.buf.split_to(bytes).freeze())
    }

    fn end_body(&mut self, line_end_bytes: usize) {
        self.buf.advance(line_end_bytes);
        self.scanned_bytes = 0;
        self.state = State::Lines;
    }

    fn handle_incomplete_line(&mut self) -> Option<Line> {
        if self.state == State::LongLine {
            self.buf.clear();
        }
        self.scanned_bytes = self.buf.len();
        if self.scanned_bytes <= self.max_line_bytes {
            return None;
        }
        self.buf.clear();
        self.scanned_bytes = 0;
        self.state = State::LongLine;
        Some(Line::TooLong)
    }
}

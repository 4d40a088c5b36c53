//! The frames of a WebSocket (RFC 6455, section 5), without I/O.
//!
//! This module uses tungstenite only for frame headers. tungstenite's own socket type keeps buffers as large as the
//! largest message that it has sent or received. With thousands of sockets, those buffers would take gigabytes.

use std::io::Cursor;

use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{CloseCode, Control, Data, OpCode},
};

const MAX_CONTROL_BYTES: u64 = 125;

/// Appends a whole message of the server to `out`.
#[expect(clippy::missing_panics_doc, reason = "writing to memory cannot fail")]
pub fn write(opcode: OpCode, payload: &[u8], out: &mut Vec<u8>) {
    let header = FrameHeader {
        opcode,
        ..FrameHeader::default()
    };
    let length = payload.len() as u64;
    out.reserve(header.len(length) + payload.len());
    header.format(length, out).expect("writing to memory cannot fail");
    out.extend_from_slice(payload);
}

#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    Text(String),
    Binary(Vec<u8>),
    /// A part of a long message, if the decoder has `part_bytes`. The last part comes as `Text` or `Binary`.
    Part(Vec<u8>),
    Ping(Vec<u8>),
    /// A close frame. Contains the close code to send back.
    Close(CloseCode),
    /// A pong, or a frame that the decoder keeps until more of its message has arrived.
    Other,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Violation {
    TooLarge,
    NotUtf8,
    Malformed,
}

/// Turns a client's bytes into messages.
pub struct Decoder {
    pub max_bytes: usize,
    /// If set, the decoder returns a long message in parts of at least this size, instead of collecting it.
    pub part_bytes: Option<usize>,
    buffer: Vec<u8>,
    /// The kind and the earlier parts of an unfinished message.
    message: Option<(Data, Vec<u8>)>,
}

impl Decoder {
    pub fn new(max_bytes: usize) -> Self {
        Self {
            max_bytes,
            part_bytes: None,
            buffer: Vec::new(),
            message: None,
        }
    }

    /// Returns the buffer to append received bytes to.
    pub fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.buffer
    }

    /// Takes the next frame. Returns `None` if more bytes are needed.
    #[expect(clippy::missing_panics_doc, reason = "writing to memory cannot fail")]
    pub fn take_frame(&mut self) -> Result<Option<Received>, Violation> {
        let mut cursor = Cursor::new(&self.buffer);
        let Some((header, length)) = FrameHeader::parse(&mut cursor).map_err(|_| Violation::Malformed)?
        else {
            return Ok(None);
        };
        let mask = header
            .mask
            .filter(|_| !(header.rsv1 || header.rsv2 || header.rsv3));
        let mask = mask.ok_or(Violation::Malformed)?;
        let earlier = self.message.as_ref().map_or(0, |(_, parts)| parts.len());
        match header.opcode {
            OpCode::Control(_) if !header.is_final || length > MAX_CONTROL_BYTES => {
                return Err(Violation::Malformed);
            }
            OpCode::Data(_) if length > self.max_bytes.saturating_sub(earlier) as u64 => {
                return Err(Violation::TooLarge);
            }
            _ => {}
        }
        let as_index = |position| usize::try_from(position).map_err(|_| Violation::TooLarge);
        let (start, end) = (
            as_index(cursor.position())?,
            as_index(cursor.position() + length)?,
        );
        let unmask = |masked: &[u8]| {
            let pairs = masked.iter().zip(mask.iter().cycle());
            pairs.map(|(byte, mask)| byte ^ mask).collect()
        };
        if let Some(masked) = self.buffer.get(start..end) {
            let payload = unmask(masked);
            self.buffer.drain(..end);
            if self.buffer.is_empty() {
                self.buffer = Vec::new();
            }
            return self.interpret(&header, payload).map(Some);
        }
        // Split where the mask begins again.
        let arrived = (self.buffer.len() - start) / mask.len() * mask.len();
        if matches!(header.opcode, OpCode::Control(_)) || arrived == 0 || !self.is_part(earlier + arrived) {
            return Ok(None);
        }
        // Treat the frame as two fragments (RFC 6455, section 5.4), of which the first has arrived.
        let payload = unmask(&self.buffer[start..start + arrived]);
        let first = FrameHeader {
            is_final: false,
            ..header
        };
        let second = FrameHeader {
            opcode: OpCode::Data(Data::Continue),
            ..header
        };
        let mut rest = Vec::new();
        (second.format(length - arrived as u64, &mut rest)).expect("writing to memory cannot fail");
        rest.extend_from_slice(&self.buffer[start + arrived..]);
        self.buffer = rest;
        self.interpret(&first, payload).map(Some)
    }

    fn is_part(&self, bytes: usize) -> bool {
        self.part_bytes.is_some_and(|least| bytes >= least)
    }

    fn interpret(&mut self, header: &FrameHeader, mut payload: Vec<u8>) -> Result<Received, Violation> {
        let kind = match header.opcode {
            OpCode::Control(Control::Ping) => return Ok(Received::Ping(payload)),
            OpCode::Control(Control::Close) if payload.len() == 1 => return Err(Violation::Malformed),
            OpCode::Control(Control::Close) => {
                str::from_utf8(payload.get(2..).unwrap_or_default()).map_err(|_| Violation::NotUtf8)?;
                let code = payload
                    .first_chunk()
                    .map_or(CloseCode::Normal, |code| u16::from_be_bytes(*code).into());
                return Ok(Received::Close(if code.is_allowed() {
                    code
                } else {
                    CloseCode::Protocol
                }));
            }
            OpCode::Control(_) => return Ok(Received::Other),
            OpCode::Data(kind) => kind,
        };
        let message = match (kind, self.message.take()) {
            (Data::Text | Data::Binary, None) => (kind, payload),
            (Data::Continue, Some((kind, mut parts))) => {
                parts.append(&mut payload);
                (kind, parts)
            }
            _ => return Err(Violation::Malformed),
        };
        match message {
            (kind, mut part) if !header.is_final && self.is_part(part.len()) => {
                // A character that the part cuts off stays for the next part.
                let whole_bytes = match (kind == Data::Text).then(|| str::from_utf8(&part)) {
                    Some(Err(error)) if error.error_len().is_some() => return Err(Violation::NotUtf8),
                    Some(Err(error)) => error.valid_up_to(),
                    _ => part.len(),
                };
                self.message = Some((kind, part.split_off(whole_bytes)));
                return Ok(Received::Part(part));
            }
            message if !header.is_final => self.message = Some(message),
            (Data::Text, text) => {
                return String::from_utf8(text)
                    .map(Received::Text)
                    .map_err(|_| Violation::NotUtf8);
            }
            (_, bytes) => return Ok(Received::Binary(bytes)),
        }
        Ok(Received::Other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes `bytes`, which arrive one by one.
    fn decoded(bytes: &[u8]) -> Result<Vec<Received>, Violation> {
        let (mut decoder, mut all) = (Decoder::new(5), Vec::new());
        for byte in bytes {
            decoder.buffer().push(*byte);
            all.extend(
                decoder
                    .take_frame()?
                    .filter(|received| *received != Received::Other),
            );
        }
        Ok(all)
    }

    #[test]
    fn a_message_may_come_in_parts_with_control_frames_between() {
        // The example of RFC 6455, section 5.7.
        let hello = b"\x81\x85\x37\xfa\x21\x3d\x7f\x9f\x4d\x51\x58";
        assert_eq!(decoded(hello), Ok(vec![Received::Text("Hello".into())]));
        let parts = b"\x01\x82\0\0\0\0a\xc3\x89\x81\0\0\0\0!\x80\x81\0\0\0\0\xa9\x88\x82\0\0\0\0\x03\xe9";
        let expected = vec![
            Received::Ping(b"!".into()),
            Received::Text("aé".into()),
            Received::Close(CloseCode::Away),
        ];
        assert_eq!(decoded(parts), Ok(expected));
    }

    #[test]
    fn wrong_frames_and_large_messages_are_refused() {
        for malformed in [
            &b"\x81\x01a"[..],
            b"\xc1\x80\0\0\0\0",
            b"\x80\x80\0\0\0\0",
            b"\x09\x80\0\0\0\0",
            b"\x01\x80\0\0\0\0\x81\x80\0\0\0\0",
        ] {
            assert_eq!(decoded(malformed), Err(Violation::Malformed), "{malformed:?}");
        }
        assert_eq!(decoded(b"\x81\x81\0\0\0\0\xff"), Err(Violation::NotUtf8));
        assert_eq!(
            decoded(b"\x01\x83\0\0\0\0abc\x80\x83\0\0\0\0"),
            Err(Violation::TooLarge)
        );
    }

    #[test]
    fn a_long_message_comes_in_parts_that_split_no_character() {
        let text = "aé€😀".repeat(30);
        let mask = [1, 2, 3, 4];
        let masked = text
            .bytes()
            .zip(mask.iter().cycle())
            .map(|(byte, mask)| byte ^ mask);
        let frame: Vec<u8> = [0x81, 0xfe, 1, 44]
            .into_iter()
            .chain(mask)
            .chain(masked)
            .collect();
        for part_bytes in 1..40 {
            let mut decoder = Decoder::new(usize::MAX / 2);
            decoder.part_bytes = Some(part_bytes);
            let mut received = String::new();
            for byte in &frame {
                decoder.buffer().push(*byte);
                assert!(decoder.buffer().len() <= 8 + part_bytes + 4);
                match decoder.take_frame().unwrap() {
                    Some(Received::Part(part)) => received += str::from_utf8(&part).unwrap(),
                    Some(Received::Text(end)) => received += &(end + "."),
                    other => assert_eq!(other, None),
                }
            }
            assert_eq!(received, format!("{text}."));
        }
    }

    #[test]
    fn the_buffer_of_a_large_message_is_freed() {
        let mut decoder = Decoder::new(60_000);
        decoder
            .buffer()
            .extend([&b"\x82\xfe\xea\x60\0\0\0\0"[..], &vec![0; 60_000]].concat());
        assert_eq!(decoder.take_frame(), Ok(Some(Received::Binary(vec![0; 60_000]))));
        assert_eq!(decoder.buffer().capacity(), 0);
    }
}

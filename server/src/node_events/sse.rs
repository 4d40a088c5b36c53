//! Parses server-sent events (WHATWG HTML, section 9.2.6). Does no I/O.
//!
//! Only the name and the data of an event are kept. The events of nodes have no other fields.

use std::io::BufRead as _;

/// Maximum size of an event. The events that a node sends, such as a batch of trace events, are much smaller.
pub(super) const MAX_EVENT_BYTES: usize = 8 << 20;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct SseEvent {
    pub(super) name: String,
    pub(super) data: String,
}

/// The error for an event that is larger than [`MAX_EVENT_BYTES`] or not valid UTF-8.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the event stream contains an event that is too large or not UTF-8")]
pub(super) struct InvalidStream;

/// Splits a stream of bytes into server-sent events.
#[derive(Debug, Default)]
pub(super) struct SseParser {
    /// The start of a line whose end has not arrived yet.
    line: Vec<u8>,
    event: SseEvent,
    has_data: bool,
}

impl SseParser {
    /// Adds the next bytes of the stream. Returns the events that are now complete.
    pub(super) fn feed(&mut self, mut bytes: &[u8]) -> Result<Vec<SseEvent>, InvalidStream> {
        let mut events = Vec::new();
        while bytes
            .read_until(b'\n', &mut self.line)
            .map_err(|_| InvalidStream)?
            > 0
        {
            let is_complete = self.line.pop_if(|byte| *byte == b'\n').is_some();
            if self.line.len() + self.event.data.len() > MAX_EVENT_BYTES {
                return Err(InvalidStream);
            }
            if is_complete {
                let line = std::mem::take(&mut self.line);
                events.extend(self.take_line(&line)?);
            }
        }
        Ok(events)
    }

    fn take_line(&mut self, line: &[u8]) -> Result<Option<SseEvent>, InvalidStream> {
        let line =
            std::str::from_utf8(line.strip_suffix(b"\r").unwrap_or(line)).map_err(|_| InvalidStream)?;
        if line.is_empty() {
            let event = std::mem::take(&mut self.event);
            return Ok(std::mem::take(&mut self.has_data).then_some(event));
        }
        let (field, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match field {
            "event" => value.clone_into(&mut self.event.name),
            "data" => {
                if self.has_data {
                    self.event.data.push('\n');
                }
                self.has_data = true;
                self.event.data.push_str(value);
            }
            _ => {}
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(name: &str, data: &str) -> SseEvent {
        SseEvent {
            name: name.into(),
            data: data.into(),
        }
    }

    #[test]
    fn events_do_not_depend_on_how_the_bytes_are_split() {
        let text = ":hello\n\nevent: status\ndata: {\"a\":1}\n\nevent:trace\r\ndata:x\r\ndata: y\r\nid: 7\r\n\r\nevent: none\n\n";
        let expected = vec![event("status", "{\"a\":1}"), event("trace", "x\ny")];
        for size in 1..text.len() {
            let mut parser = SseParser::default();
            let mut events = Vec::new();
            for chunk in text.as_bytes().chunks(size) {
                events.extend(parser.feed(chunk).unwrap());
            }
            assert_eq!(events, expected, "split every {size} bytes");
        }
    }

    #[test]
    fn an_endless_event_is_rejected() {
        let mut parser = SseParser::default();
        let chunk = vec![b'x'; 1 << 20];
        let refused = (0..64).find(|_| parser.feed(&chunk).is_err());
        assert_eq!(refused, Some(MAX_EVENT_BYTES >> 20));
    }
}

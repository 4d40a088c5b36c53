//! Splits a client's WebSocket messages into commands, while the messages arrive.
//!
//! The JavaScript SDK sends `connect` and all its subscriptions in one message, which can have any size. So the limit
//! applies to each command, and the socket holds only a part of a long message at a time.

use bytes::{Buf as _, Bytes};

use crate::app_port::{
    refusal::Refusal,
    wire::{Codec, command::Command},
};

/// A long message is read in parts of this size. Only a longer command makes the parts grow.
const PART_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    /// The message has arrived to its end.
    Whole,
    /// More of the message will follow.
    Partial,
    /// More of the message will follow, and the next command needs it.
    Starved,
}

pub(super) struct Inbox {
    codec: Codec,
    max_command_bytes: usize,
    /// The bytes that have arrived and are not decoded yet.
    unread: Bytes,
    progress: Progress,
}

impl Inbox {
    pub(super) fn new(codec: Codec, max_command_bytes: usize) -> Self {
        Self {
            codec,
            max_command_bytes,
            unread: Bytes::new(),
            progress: Progress::Whole,
        }
    }

    /// Returns whether [`Self::take_command`] has nothing to work on.
    pub(super) fn needs_input(&self) -> bool {
        self.unread.is_empty() || self.progress == Progress::Starved
    }

    pub(super) fn is_between_messages(&self) -> bool {
        self.unread.is_empty() && self.progress == Progress::Whole
    }

    /// Returns how many bytes of a long message the next part should have. The bytes of an incomplete command double
    /// with each part, so that all attempts to decode it take linear time.
    pub(super) fn wanted_bytes(&self) -> usize {
        let allowed = self.max_command_bytes.saturating_sub(self.unread.len());
        self.unread.len().min(allowed).max(PART_BYTES)
    }

    /// Returns how many bytes the socket holds once the next part has arrived.
    pub(super) fn needed_bytes(&self) -> usize {
        self.unread.len() + self.wanted_bytes()
    }

    /// Adds a whole message, or the last part of one.
    pub(super) fn add_end(&mut self, bytes: Vec<u8>) {
        self.append(bytes);
        self.progress = Progress::Whole;
    }

    pub(super) fn add_part(&mut self, bytes: Vec<u8>) {
        self.append(bytes);
        self.progress = Progress::Partial;
    }

    fn append(&mut self, bytes: Vec<u8>) {
        if self.progress == Progress::Whole {
            self.unread = bytes.into();
            return;
        }
        self.unread = [&self.unread[..], &bytes].concat().into();
        if self.codec == Codec::Json {
            // The earlier part may have ended just before a line end.
            let blank_bytes = self.unread.len() - self.unread.trim_ascii_start().len();
            self.unread.advance(blank_bytes);
        }
    }

    /// Returns the next command and its size, or `None` if its end has not arrived.
    pub(super) fn take_command(&mut self) -> Result<Option<(Command, usize)>, Refusal> {
        let mut rest = self.unread.clone();
        let command = match self.codec.take_command(&mut rest) {
            Ok(command) => command,
            Err(refusal) if self.progress == Progress::Whole => return Err(refusal),
            Err(_) if self.unread.len() > self.max_command_bytes => return Err(Refusal::LARGE_COMMAND),
            Err(_) => {
                self.progress = Progress::Starved;
                return Ok(None);
            }
        };
        let bytes = self.unread.len() - rest.len();
        if bytes > self.max_command_bytes {
            return Err(Refusal::LARGE_COMMAND);
        }
        // Even an empty slice would keep the whole message in memory.
        self.unread = if rest.is_empty() { Bytes::new() } else { rest };
        Ok(Some((command, bytes)))
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use super::*;

    /// Returns the ids of the commands that the inbox has.
    fn take_ids(inbox: &mut Inbox) -> Result<Vec<u32>, Refusal> {
        let mut ids = Vec::new();
        while !inbox.needs_input() {
            ids.extend(inbox.take_command()?.map(|(command, _)| command.id));
        }
        Ok(ids)
    }

    #[test]
    fn a_message_has_the_same_commands_wherever_it_is_split() {
        let lines = [
            r#"{"id":1,"connect":{"token":"a.b.c"}}"#,
            "{\"publish\":{\"channel\":\"é\",\"data\":[-1.5e3,\ntrue]},\"id\":22}",
            r#"{"id":3,"ping":{}}"#,
        ];
        let json = (lines.join("\n") + "\r\n").into_bytes();
        let protobuf = lines.map(|line| {
            let command = Codec::Json.take_command(&mut line.into()).unwrap();
            command.encode_length_delimited_to_vec()
        });
        for (codec, message) in [(Codec::Json, json), (Codec::Protobuf, protobuf.concat())] {
            for split in 0..=message.len() {
                let mut inbox = Inbox::new(codec, 100);
                inbox.add_part(message[..split].to_vec());
                let early = take_ids(&mut inbox).unwrap();
                inbox.add_end(message[split..].to_vec());
                let late = take_ids(&mut inbox).unwrap();
                assert_eq!([early, late].concat(), [1, 22, 3], "{codec:?} at {split}");
                assert!(inbox.is_between_messages());
            }
        }
    }

    #[test]
    fn a_command_without_an_end_is_refused_after_few_attempts() {
        let limit = 1 << 20;
        let mut inbox = Inbox::new(Codec::Json, limit);
        inbox.add_part(br#"{"id":1,"connect":{"token":""#.to_vec());
        let mut attempts = 0;
        while take_ids(&mut inbox).is_ok() {
            assert!(inbox.needed_bytes() <= limit + PART_BYTES);
            inbox.add_part(vec![b'a'; inbox.wanted_bytes()]);
            attempts += 1;
        }
        assert_eq!(take_ids(&mut inbox), Err(Refusal::LARGE_COMMAND));
        assert_eq!(attempts, 8);
    }
}

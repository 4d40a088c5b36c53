//! Centrifugo's client protocol in its two encodings, without I/O.
//!
//! A frame has several commands: JSON objects on lines of their own, or Protobuf messages that each follow their length. The
//! same types serve both. Their names and numbers on the wire are those of `client.proto` in `centrifugal/protocol`.

pub(super) mod command;
#[cfg(test)]
mod fuzz;
pub(super) mod reply;

use bytes::{Buf as _, Bytes};
use prost::Message as _;

use self::{command::Command, reply::Reply};
use super::refusal::Refusal;

/// The WebSocket subprotocol with which a client chooses Protobuf.
pub(super) const PROTOBUF_PROTOCOL: &str = "centrifuge-protobuf";
/// The WebSocket subprotocol for JSON. JSON is the default, so a client need not request it.
pub(super) const JSON_PROTOCOL: &str = "centrifuge-json";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Codec {
    Json,
    Protobuf,
}

impl Codec {
    /// Takes the first command off `frame`. After the last one, `frame` is empty.
    pub(super) fn take_command(self, frame: &mut Bytes) -> Result<Command, Refusal> {
        let command = match self {
            Self::Protobuf => Command::decode_length_delimited(frame).ok(),
            // Require a JSON object, because Serde would also accept an array for a struct.
            Self::Json if !frame.trim_ascii_start().starts_with(b"{") => None,
            Self::Json => {
                let mut commands = serde_json::Deserializer::from_slice(frame).into_iter();
                let command = commands.next().and_then(Result::ok);
                let left = frame[commands.byte_offset()..].trim_ascii_start().len();
                frame.advance(frame.len() - left);
                command
            }
        };
        command.ok_or(Refusal::BAD_FRAME)
    }

    /// Returns the payload of the frame for `reply`.
    pub(super) fn encode(self, reply: &Reply) -> Bytes {
        match self {
            Self::Protobuf => reply.encode_length_delimited_to_vec().into(),
            Self::Json => {
                let mut json =
                    serde_json::to_vec(reply).expect("replies for JSON clients embed only valid JSON");
                // SDKs split a frame at line ends. Removing line ends is safe, because in valid JSON they occur only as
                // white space in embedded values.
                json.retain(|byte| !matches!(byte, b'\n' | b'\r'));
                json.into()
            }
        }
    }
}

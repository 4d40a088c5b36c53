//! Centrifugo's client protocol in its two encodings, without I/O.
//!
//! A frame can contain several commands: either one JSON object per line, or length-prefixed Protobuf messages. The
//! same types serve both encodings. Their field names and field numbers match `client.proto` in `centrifugal/protocol`.

pub(super) mod command;
#[cfg(test)]
mod fuzz;
pub(super) mod reply;

use bytes::{Buf as _, Bytes};
use prost::Message as _;
use serde::Serialize;

use self::{
    command::Command,
    reply::{Answer, Publication, PushEvent, Reply},
};
use super::refusal::Refusal;

/// A client requests this WebSocket subprotocol to use Protobuf.
pub(super) const PROTOBUF_PROTOCOL: &str = "centrifuge-protobuf";
/// The WebSocket subprotocol for JSON. JSON is the default, so a client need not request it.
pub(super) const JSON_PROTOCOL: &str = "centrifuge-json";
/// The news of a short message fit into this many bytes.
const USUAL_PUSH_BYTES: usize = 512;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Codec {
    Json,
    Protobuf,
}

impl Codec {
    /// Removes the first command from `frame` and decodes it. After the last command, `frame` is empty.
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

    /// Returns whether a frame has only the empty command, which answers a ping.
    pub(super) fn is_pong(self, frame: &[u8]) -> bool {
        match self {
            Self::Json => matches!(frame, b"{}" | b"{}\n"),
            Self::Protobuf => frame == [0],
        }
    }

    /// Returns the payload of the frame for `reply`.
    pub(super) fn encode(self, reply: &Reply) -> Bytes {
        match self {
            Self::Protobuf => reply.encode_length_delimited_to_vec().into(),
            Self::Json => {
                let json = match &reply.answer {
                    // The gateway has serialised a call's result itself. Serde would parse all of it again to embed it.
                    Some(Answer::Rpc(result)) if !result.data.is_empty() => {
                        let start = format!(r#"{{"id":{},"rpc":{{"data":"#, reply.id);
                        [start.as_bytes(), &result.data, b"}}"].concat()
                    }
                    _ => serde_json::to_vec(reply).expect("replies for JSON clients embed only valid JSON"),
                };
                one_line(json)
            }
        }
    }

    /// Returns the payload of the frame that pushes `data` on `channel`, as a publication without any other field.
    pub(super) fn encode_data(self, channel: &str, data: &impl Serialize) -> Bytes {
        let append = |json: &mut Vec<u8>| {
            serde_json::to_writer(json, data).expect("the gateway's own data has only strings as keys");
        };
        let mut json = Vec::with_capacity(USUAL_PUSH_BYTES);
        if self == Self::Protobuf {
            append(&mut json);
            let publication = Publication {
                data: json,
                ..Publication::default()
            };
            return self.encode(&Reply::push(channel, PushEvent::Pub(publication)));
        }
        // Serialise the data straight into the frame. Embedding it in a `Reply` would parse and copy it again.
        json.extend_from_slice(br#"{"push":{"channel":"#);
        serde_json::to_writer(&mut json, channel).expect("a string");
        json.extend_from_slice(br#","pub":{"data":"#);
        append(&mut json);
        json.extend_from_slice(br#","tags":{}}}}"#);
        one_line(json)
    }
}

/// Removes line ends, because SDKs split a frame at them. This is safe: in valid JSON, a line end can only be white
/// space, here inside an embedded value.
fn one_line(mut json: Vec<u8>) -> Bytes {
    if json.contains(&b'\n') || json.contains(&b'\r') {
        json.retain(|byte| !matches!(byte, b'\n' | b'\r'));
    }
    json.into()
}

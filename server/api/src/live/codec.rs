//! The messages of the WebSocket `/live/page`. They are JSON frames in one deflate stream (RFC 1951), flushed after
//! each frame. Because the frames share one stream, text that repeats an earlier frame compresses to almost nothing.

use miniz_oxide::{
    DataFormat, MZError, MZFlush,
    deflate::core::{CompressorOxide, TDEFLFlush, compress_to_output},
    inflate::stream::{InflateState, inflate},
};
use serde::{Deserialize, Serialize};

use crate::view::{ClusterView, LiveFrame};

/// A frame for one page.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct PageFrame {
    pub frame: LiveFrame,
    /// The nodes whose newest log entries (`tail`) are left out of the frame, because they have not changed.
    pub same_tail: Vec<String>,
}

impl PageFrame {
    /// Restores the log tails that the sender omitted (`same_tail`), and returns the complete frame. Copies the tails
    /// from `before`, the view after the previous frame.
    pub fn into_full_frame(mut self, before: &ClusterView) -> LiveFrame {
        if let LiveFrame::Change { change, .. } = &mut self.frame {
            for node in change
                .nodes
                .iter_mut()
                .filter(|node| self.same_tail.contains(&node.id))
            {
                let old = before.node(&node.id).and_then(|node| node.status.as_ref());
                if let (Some(new), Some(old)) = (&mut node.status, old) {
                    new.tail.clone_from(&old.tail);
                }
            }
        }
        self.frame
    }
}

/// The gateway's end of the stream.
pub struct Encoder(Box<CompressorOxide>);

impl Default for Encoder {
    fn default() -> Self {
        let mut compressor = Box::<CompressorOxide>::default();
        compressor.set_format_and_level(DataFormat::Raw, 2);
        Self(compressor)
    }
}

impl Encoder {
    pub fn encode(&mut self, json: &str) -> Vec<u8> {
        let mut message = Vec::new();
        compress_to_output(&mut self.0, json.as_bytes(), TDEFLFlush::Sync, |bytes| {
            message.extend_from_slice(bytes);
            true
        });
        message
    }
}

/// The browser's end of the stream.
pub struct Decoder(Box<InflateState>);

impl Default for Decoder {
    fn default() -> Self {
        Self(InflateState::new_boxed(DataFormat::Raw))
    }
}

impl Decoder {
    /// Returns the JSON text of the next message, or `None` if the message is damaged.
    pub fn decode(&mut self, mut message: &[u8]) -> Option<String> {
        let (mut json, mut buffer) = (Vec::new(), [0; 8 << 10]);
        loop {
            let step = inflate(&mut self.0, message, &mut buffer, MZFlush::None);
            // The error `Buf` does not mean damage. It only says that the input has ended.
            if step.status.is_err_and(|error| error != MZError::Buf) {
                return None;
            }
            if step.bytes_consumed == 0 && step.bytes_written == 0 {
                return String::from_utf8(json).ok();
            }
            message = &message[step.bytes_consumed..];
            json.extend_from_slice(&buffer[..step.bytes_written]);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_json_array(count: u64) -> String {
        format!("{:?}", (0..count).map(|n| n * n % 99_991).collect::<Vec<_>>())
    }

    #[test]
    fn each_message_decodes_without_waiting_for_the_next() {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        for json in [
            sample_json_array(1),
            "a".repeat(32 << 10),
            sample_json_array(90_000),
            "φ".into(),
            sample_json_array(5_000),
        ] {
            assert_eq!(decoder.decode(&encoder.encode(&json)), Some(json));
        }
        assert_eq!(decoder.decode(&[0xff; 9]), None);
    }

    #[test]
    fn repeated_text_costs_almost_nothing() {
        let mut encoder = Encoder::default();
        let [first, second] = [(); 2].map(|()| encoder.encode(&sample_json_array(1_000)).len());
        assert!(second * 10 < first, "{first}, then {second} bytes");
    }
}

//! The layout of a file.
//!
//! | part | form |
//! |---|---|
//! | first line | `wiber-recording 1`, with the version |
//! | the head's size and checksum | 4 bytes each, little-endian |
//! | [`Head`] | JSON, deflated (RFC 1951) |
//! | blocks | one line of JSON for each frame, deflated |
//!
//! The checksums are Adler-32 over the deflated bytes. So a reader can detect damage when it opens the file, without
//! inflating any block.

use std::sync::Arc;

use miniz_oxide::{deflate::compress_to_vec, inflate::decompress_to_vec_with_limit, mz_adler32_oxide};
use serde::{Deserialize, Serialize};

use super::{IncompletePeriod, Moment, RecordingError, RecordingMetadata, VERSION, limits};

pub(super) const MAGIC: &str = "wiber-recording ";

/// The head of a recording file: the data that a page needs before it can show any frame.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Head {
    pub about: RecordingMetadata,
    pub times_ms: Vec<i64>,
    pub moments: Vec<Moment>,
    pub marks: Vec<IncompletePeriod>,
    pub blocks: Vec<BlockEntry>,
    /// The number of frames in the first block that lie before the saved period.
    pub skipped: usize,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct BlockEntry {
    pub frames: usize,
    pub bytes: usize,
    pub checksum: u32,
}

impl Head {
    /// Picks the blocks that contain this recording's frames, lists them in `self.blocks`, and returns their contents.
    /// `first` is the index of the recording's first frame among all frames in `blocks`.
    pub(super) fn select_blocks<B>(
        &mut self,
        first: usize,
        blocks: impl Iterator<Item = (BlockEntry, B)>,
    ) -> Vec<B> {
        let (mut start, mut contents) = (0, Vec::new());
        for (entry, content) in blocks {
            if start < first + self.times_ms.len() && first < start + entry.frames {
                self.skipped += first.saturating_sub(start);
                self.blocks.push(entry);
                contents.push(content);
            }
            start += entry.frames;
        }
        contents
    }
}

/// The contents of a recording file, still in separate compressed blocks. The blocks are shared with the recorder.
pub struct SavedRecording {
    pub head: Vec<u8>,
    pub blocks: Vec<Arc<[u8]>>,
}

impl SavedRecording {
    pub(super) fn new(head: &Head, blocks: Vec<Arc<[u8]>>) -> Self {
        let packed = deflate(&serde_json::to_vec(head).expect("the head has no maps"));
        let size = u32::try_from(packed.len()).expect("the ring bounds the head");
        let mut head = format!("{MAGIC}{VERSION}\n").into_bytes();
        head.extend(size.to_le_bytes());
        head.extend(checksum(&packed).to_le_bytes());
        head.extend(packed);
        Self { head, blocks }
    }

    pub fn into_bytes(self) -> Vec<u8> {
        [self.head, self.blocks.concat()].concat()
    }
}

pub(super) fn checksum(bytes: &[u8]) -> u32 {
    mz_adler32_oxide(1, bytes)
}

pub(super) fn deflate(json: &[u8]) -> Vec<u8> {
    compress_to_vec(json, 2)
}

pub(super) fn inflate(packed: &[u8]) -> Result<String, RecordingError> {
    let json = decompress_to_vec_with_limit(packed, limits::MAX_JSON_BYTES).ok();
    (json.and_then(|json| String::from_utf8(json).ok()))
        .ok_or(RecordingError::Damaged("a part cannot be unpacked"))
}

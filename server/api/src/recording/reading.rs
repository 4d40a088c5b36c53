//! Opens a file, and finds its blocks.

use std::{ops::RangeInclusive, sync::Arc};

use super::{
    MAX_FILE_BYTES, Moment, Recording, RecordingError, RecordingMetadata, VERSION,
    file::{BlockEntry, Head, MAGIC, SavedRecording, checksum, inflate},
    validation::{check_head, require},
};

const TRUNCATED_FILE: RecordingError = RecordingError::Damaged("its end is missing");

impl Recording {
    /// Checks the version, the head and all checksums. A [`Cursor`](super::Cursor) checks the frames that it decodes.
    pub fn open(bytes: Vec<u8>) -> Result<Self, RecordingError> {
        if bytes.len() > MAX_FILE_BYTES {
            return Err(RecordingError::TooLarge);
        }
        let mut rest = strip_version_line(&bytes)?;
        let (size, sum) = (take_number(&mut rest)?, take_number(&mut rest)?);
        let json = inflate(take_checked(&mut rest, size as usize, sum)?)?;
        let head: Head = serde_json::from_str(&json)
            .map_err(|_| RecordingError::Damaged("its list of frames cannot be read"))?;
        check_head(&head)?;
        let blocks_at = bytes.len() - rest.len();
        for block in &head.blocks {
            take_checked(&mut rest, block.bytes, block.checksum)?;
        }
        require(rest.is_empty(), "other data follows its end")?;
        Ok(Self {
            head,
            bytes,
            blocks_at,
        })
    }

    /// Returns a new recording file that contains `frames` and all elections, but no lesson. The range is clamped, so
    /// the file has at least one frame.
    pub fn export_frames(&self, frames: RangeInclusive<usize>) -> Vec<u8> {
        let (first, last) = frames.into_inner();
        let last = last.min(self.last_frame());
        let first = first.min(last);
        let times_ms = self.times_ms();
        let moments = (self.moments().iter()).filter(|moment| (first..=last).contains(&moment.frame));
        let marks = (self.marks().iter())
            .filter(|mark| mark.to_ms >= times_ms[first] && mark.from_ms <= times_ms[last]);
        let mut head = Head {
            about: RecordingMetadata {
                lesson: None,
                ..self.metadata().clone()
            },
            times_ms: times_ms[first..=last].to_vec(),
            moments: moments
                .map(|moment| Moment {
                    frame: moment.frame - first,
                    ..moment.clone()
                })
                .collect(),
            marks: marks.copied().collect(),
            ..Head::default()
        };
        let blocks = head.select_blocks(first + self.head.skipped, self.blocks());
        SavedRecording::new(&head, blocks.into_iter().map(Arc::from).collect()).into_bytes()
    }

    fn blocks(&self) -> impl Iterator<Item = (BlockEntry, &[u8])> {
        let mut rest = &self.bytes[self.blocks_at..];
        (self.head.blocks.iter()).map_while(move |entry| Some((*entry, rest.split_off(..entry.bytes)?)))
    }

    /// Returns the block that holds `frame`, and the frame's position in it.
    pub(super) fn locate(&self, frame: usize) -> (&[u8], usize) {
        let mut place = frame.min(self.last_frame()) + self.head.skipped;
        for (block, packed) in self.blocks() {
            if place < block.frames {
                return (packed, place);
            }
            place -= block.frames;
        }
        unreachable!("`open` has checked that the blocks hold all frames")
    }
}

fn strip_version_line(bytes: &[u8]) -> Result<&[u8], RecordingError> {
    let rest = (bytes.strip_prefix(MAGIC.as_bytes())).ok_or(RecordingError::NotARecording)?;
    let end = rest
        .iter()
        .position(|byte| *byte == b'\n')
        .ok_or(TRUNCATED_FILE)?;
    match str::from_utf8(&rest[..end]).map(str::parse) {
        Ok(Ok(VERSION)) => Ok(&rest[end + 1..]),
        Ok(Ok(version)) if version > VERSION => Err(RecordingError::Newer(version)),
        _ => Err(RecordingError::Damaged("its version cannot be read")),
    }
}

fn take_number(rest: &mut &[u8]) -> Result<u32, RecordingError> {
    let (number, after) = rest.split_first_chunk().ok_or(TRUNCATED_FILE)?;
    *rest = after;
    Ok(u32::from_le_bytes(*number))
}

fn take_checked<'a>(rest: &mut &'a [u8], size: usize, sum: u32) -> Result<&'a [u8], RecordingError> {
    let part = rest.split_off(..size).ok_or(TRUNCATED_FILE)?;
    require(checksum(part) == sum, "a checksum is wrong")?;
    Ok(part)
}

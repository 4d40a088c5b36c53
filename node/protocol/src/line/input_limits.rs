//! The size limits for lines and batches. They grow if `limits.max_message` is set above its default.

use super::{MAX_BATCH_BYTES, MAX_LINE_BYTES};
use crate::record::{LARGEST_BODY_BYTES, MAX_BODY_BYTES};

/// The size limits for a client's input. Some methods return a limit in bytes. The others return the error line for
/// input that exceeds a limit, without the line end.
#[derive(Clone, Copy, Debug)]
pub struct InputLimits {
    /// The number of bytes by which the maximum message size exceeds its default.
    extra_bytes: usize,
}

impl InputLimits {
    /// The highest limits that any cluster can have.
    pub const LARGEST: Self = Self::of(LARGEST_BODY_BYTES);
    /// The prefix of the error line that [`Self::large_batch`] returns.
    pub const LARGE_BATCH: &str = "ERR usage: a batch has at most";

    pub const fn of(max_message_bytes: usize) -> Self {
        Self {
            extra_bytes: max_message_bytes.saturating_sub(MAX_BODY_BYTES),
        }
    }

    /// Returns the maximum size of the message in a `PUB` line.
    pub const fn text_bytes(self) -> usize {
        MAX_BODY_BYTES + self.extra_bytes
    }

    pub const fn line_bytes(self) -> usize {
        MAX_LINE_BYTES + self.extra_bytes
    }

    pub const fn batch_bytes(self) -> usize {
        MAX_BATCH_BYTES + self.extra_bytes
    }

    pub fn long_text(self) -> String {
        format!("ERR usage: a message has at most {} bytes", self.text_bytes())
    }

    pub fn long_line(self) -> String {
        format!("ERR usage: a line has at most {} bytes", self.line_bytes())
    }

    pub fn large_batch(self) -> String {
        let (start, bytes) = (Self::LARGE_BATCH, self.batch_bytes());
        format!("{start} {bytes} bytes of messages, ids, keys and headers")
    }
}

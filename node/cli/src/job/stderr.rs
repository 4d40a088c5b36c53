//! Keeps the start and the end of a command's stderr, and drops the middle if the text would not fit into a job's
//! error.

use wiber_protocol::job::{MAX_JOB_ERROR_BYTES, kept_error};

/// The number of bytes kept at each end of stderr. Some room is left for the truncation marker in between.
const HALF_BYTES: usize = MAX_JOB_ERROR_BYTES / 2 - 32;

#[derive(Default)]
pub(super) struct Stderr {
    kept: Vec<u8>,
    /// The number of bytes that are missing after the first [`HALF_BYTES`].
    left_out: usize,
}

impl Stderr {
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.kept.extend_from_slice(bytes);
        if self.kept.len() + self.left_out > MAX_JOB_ERROR_BYTES {
            self.left_out += self.kept.drain(HALF_BYTES..self.kept.len() - HALF_BYTES).len();
        }
    }

    /// Returns the text without white space at its ends.
    pub(super) fn text(&self) -> String {
        let text = if self.left_out == 0 {
            String::from_utf8_lossy(&self.kept).into_owned()
        } else {
            let (start, end) = self.kept.split_at(HALF_BYTES);
            // Trim replacement characters at the cut, because the cut may be inside a UTF-8 character.
            format!(
                "{}\n[… {} bytes left out …]\n{}",
                String::from_utf8_lossy(start).trim_end_matches('\u{fffd}'),
                self.left_out,
                String::from_utf8_lossy(end).trim_start_matches('\u{fffd}'),
            )
        };
        // Apply the size limit again, because replacing invalid UTF-8 makes the text longer.
        kept_error(text.trim_ascii())
    }
}

//! Converts text as editors save it to UTF-8 in which every line ends with LF.

use wiber_protocol::text::Decoder;

/// The length of the longest byte order mark.
const MARK_BYTES: usize = 4;

#[derive(Default)]
pub(super) struct PlainText {
    /// The first bytes, until they are enough to choose the decoder.
    start: Vec<u8>,
    decoder: Option<Decoder>,
    /// Whether CR alone ends a line, as in Excel's "CSV (Macintosh)". True if the first piece with a line end has no LF.
    cr_ends_lines: Option<bool>,
    is_after_cr: bool,
}

impl PlainText {
    /// Only in a file can CR alone end a line. A program writes CR to redraw a line, for example a progress bar.
    pub(super) fn new(is_file: bool) -> Self {
        Self {
            cr_ends_lines: (!is_file).then_some(false),
            ..Self::default()
        }
    }

    /// Converts the next piece of the input. `is_last` says that no piece follows.
    pub(super) fn convert(&mut self, piece: &[u8], is_last: bool) -> Vec<u8> {
        let mut text = if let Some(decoder) = &mut self.decoder {
            decoder.decode(piece, is_last)
        } else {
            self.start.extend_from_slice(piece);
            if self.start.len() < MARK_BYTES && !self.start.contains(&b'\n') && !is_last {
                return Vec::new();
            }
            let start = std::mem::take(&mut self.start);
            self.decoder
                .insert(Decoder::detect(&start))
                .decode(&start, is_last)
        };
        if self.cr_ends_lines.is_none() && text.iter().any(|byte| b"\r\n".contains(byte)) {
            self.cr_ends_lines = Some(!text.contains(&b'\n'));
        }
        if self.cr_ends_lines == Some(true) {
            text.retain_mut(|byte| {
                let is_rest_of_crlf = self.is_after_cr && *byte == b'\n';
                self.is_after_cr = *byte == b'\r';
                if self.is_after_cr {
                    *byte = b'\n';
                }
                !is_rest_of_crlf
            });
        }
        text
    }
}

/// Returns the message of a line, or `None` for a blank line.
///
/// Joined files have byte order marks at the start of later lines, too. Programs on Windows can write two CR before an LF,
/// and Ctrl-Z at the end of a file.
pub(super) fn message(line: &str) -> Option<&str> {
    let text = line.trim_start_matches('\u{feff}').trim_end_matches('\r');
    (!matches!(text.trim(), "" | "\x1a")).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipe_may_deliver_one_byte_at_a_time() {
        let mut plain = PlainText::default();
        let bytes = "\u{feff}a\r\nb\r\n".encode_utf16().flat_map(u16::to_le_bytes);
        let text: Vec<u8> = bytes.flat_map(|byte| plain.convert(&[byte], false)).collect();
        assert_eq!(text, "\u{feff}a\nb\n".as_bytes());
        assert_eq!(
            PlainText::default().convert(b"a\n", false),
            b"a\n",
            "a short line does not wait"
        );
    }
}

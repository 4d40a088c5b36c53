//! Converts a text file to UTF-8 with LF line ends. Accepts the encodings and line ends that editors commonly save.

use wiber_protocol::text::Decoder;

use crate::output::warn;

#[derive(Default)]
pub(super) struct PlainText {
    decoder: Decoder,
    /// Whether a lone CR ends a line, as in Excel's "CSV (Macintosh)". True if the first chunk of input with a line end
    /// has no LF. `None` until that chunk arrives.
    cr_ends_lines: Option<bool>,
    is_after_cr: bool,
    /// Whether an LF has appeared in input whose lines end with CR.
    has_lf: bool,
    is_json: bool,
}

impl PlainText {
    /// Creates a converter. A lone CR can end a line only if `is_file` is true. In a pipe, a lone CR usually comes from
    /// a program that redraws a line, such as a progress bar.
    pub(super) fn new(is_file: bool) -> Self {
        Self {
            cr_ends_lines: (!is_file).then_some(false),
            ..Self::default()
        }
    }

    /// Creates a converter for JSON input.
    pub(super) fn for_json() -> Self {
        Self {
            is_json: true,
            ..Self::default()
        }
    }

    /// Converts the next piece of the input. `is_last` says that no piece follows.
    pub(super) fn convert(&mut self, piece: &[u8], is_last: bool) -> Vec<u8> {
        let mut text = self.decoder.decode(piece, is_last);
        if self.cr_ends_lines.is_none() && text.iter().any(|byte| b"\r\n".contains(byte)) {
            self.cr_ends_lines = Some(!text.contains(&b'\n'));
        }
        if self.cr_ends_lines == Some(true) {
            if !self.is_json && text.contains(&b'\n') && !std::mem::replace(&mut self.has_lf, true) {
                warn(
                    "the input has both CR and LF, and each of them ends a line; without --file, only LF does",
                );
            }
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

/// Returns the message in `line`, or `None` for a blank line.
///
/// Removes leading byte order marks, because concatenated files have them on later lines too. Removes all trailing CRs,
/// because Windows programs can write two before an LF. A line with only Ctrl-Z counts as blank, because Windows
/// programs can end a file with it.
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
        assert_eq!(text, b"a\nb\n");
        assert_eq!(
            PlainText::default().convert(b"a\n", false),
            b"a\n",
            "a short line does not wait"
        );
    }
}

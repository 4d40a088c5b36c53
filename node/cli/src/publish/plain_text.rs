//! Converts a text file to UTF-8 with LF line ends. Accepts the encodings and line ends that editors commonly save.

use std::io;

use wiber_protocol::text::Decoder;

use crate::output::warn;

/// The length of the longest byte order mark.
const MAX_BOM_BYTES: usize = 4;
/// The input is refused if its encoding is still ambiguous after this many bytes.
const MAX_START_BYTES: usize = 64 << 10;

pub(super) const NUL_SEPARATOR_HINT: &str = r"if NUL separates the messages, pipe them through tr '\0' '\n'";

#[derive(Default)]
pub(super) struct PlainText {
    /// The first bytes, until they are enough to choose the decoder.
    start: Vec<u8>,
    decoder: Option<Decoder>,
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

    /// Creates a converter for JSON input. JSON has no NUL, so its encoding is never ambiguous.
    pub(super) fn for_json() -> Self {
        Self {
            is_json: true,
            ..Self::default()
        }
    }

    /// Converts the next piece of the input. `is_last` says that no piece follows. Fails if the encoding is in doubt.
    pub(super) fn convert(&mut self, piece: &[u8], is_last: bool) -> io::Result<Vec<u8>> {
        let mut text = if let Some(decoder) = &mut self.decoder {
            decoder.decode(piece, is_last)
        } else {
            self.start.extend_from_slice(piece);
            if self.start.len() < MAX_BOM_BYTES && !self.start.contains(&b'\n') && !is_last {
                return Ok(Vec::new());
            }
            if !self.is_json && Decoder::is_in_doubt(&self.start) {
                if !is_last && self.start.len() < MAX_START_BYTES {
                    return Ok(Vec::new());
                }
                return Err(io::Error::other(format!(
                    "the input has NUL bytes, and may or may not be UTF-16; {NUL_SEPARATOR_HINT}; convert UTF-16 with iconv; \
                     --whole stores the bytes unchanged"
                )));
            }
            let start = std::mem::take(&mut self.start);
            let text = self
                .decoder
                .insert(Decoder::detect(&start))
                .decode(&start, is_last);
            // Warn if UTF-16 was only a guess and the result looks wrong. Text in another encoding, when misread as
            // UTF-16, yields characters from U+2000 up.
            let decoded = String::from_utf8_lossy(&text);
            if !self.is_json
                && text != start
                && !decoded.starts_with('\u{feff}')
                && decoded.contains(|c| c >= '\u{2000}')
            {
                warn(
                    "the input is read as UTF-16, although it has no byte order mark; --whole stores its bytes unchanged",
                );
            }
            text
        };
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
        Ok(text)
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
        let text: Vec<u8> = bytes
            .flat_map(|byte| plain.convert(&[byte], false).unwrap())
            .collect();
        assert_eq!(text, "\u{feff}a\nb\n".as_bytes());
        assert_eq!(
            PlainText::default().convert(b"a\n", false).unwrap(),
            b"a\n",
            "a short line does not wait"
        );
    }
}

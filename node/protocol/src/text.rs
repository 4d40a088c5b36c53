//! Handles external text. Converts UTF-16 and UTF-32, which some editors write, to UTF-8. Also detects characters that
//! must not reach a terminal, and hides secrets.

/// A byte that never occurs in UTF-8.
const INVALID_UTF8_BYTE: u8 = 0xff;

/// Returns whether a terminal would obey the character instead of showing it. Besides control characters, these are
/// the characters that reorder text (Unicode TR 9, section 2).
pub fn controls_terminal(c: char) -> bool {
    c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// The placeholder for a text that the reader is not allowed to see.
pub const HIDDEN: &str = "…";

/// Replaces each text by [`HIDDEN`].
pub fn hide<'a>(texts: impl IntoIterator<Item = &'a mut String>) {
    for text in texts {
        HIDDEN.clone_into(text);
    }
}

/// Hides the login of each address in an error message, as in `nats://shop:secret@host` or `shop:secret@host`. A
/// password can itself contain `@`, so everything up to the word's last `@` is hidden.
pub fn without_logins(message: &str) -> String {
    let words = message.split(' ').map(|word| {
        let Some((before, host)) = word.rsplit_once('@') else {
            return word.to_owned();
        };
        let quotes = before.len() - before.trim_start_matches(['`', '\'', '"']).len();
        let (start, login) = before.split_at(before.find("://").map_or(quotes, |at| at + 3));
        // Hide the text before `@` only if it is a login: it has a `:` before any slash. In a URL, any text without a
        // slash counts too, because it can be a token.
        match login.split_once('/') {
            None if start.ends_with("://") => {}
            found if found.map_or(login, |(first, _)| first).contains(':') => {}
            _ => return word.to_owned(),
        }
        format!("{start}{HIDDEN}@{host}")
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Converts UTF-8, UTF-16 or UTF-32 to UTF-8, piece by piece. A byte order mark stays in the text.
///
/// Invalid input is converted to invalid UTF-8 instead of causing an error. The caller then detects it and can report
/// the line number.
#[derive(Debug)]
pub struct Decoder {
    unit_bytes: usize,
    is_big_endian: bool,
    /// The bytes of an incomplete character, at most three.
    pending: Vec<u8>,
}

impl Decoder {
    /// Chooses the encoding by the first bytes of a text. The caller must also pass these bytes to [`Self::decode`].
    pub fn detect(start: &[u8]) -> Self {
        // Recognises UTF-16 without a byte order mark by its Latin-1 characters, whose high byte is zero. There must be
        // at least two. If the text has other characters too, it must also contain a newline.
        let is_utf16 = |high: usize| {
            let (units, _) = start.as_chunks::<2>();
            let mut narrow = units.iter().filter(|unit| unit[high] == 0 && unit[1 - high] != 0);
            let count = narrow.clone().count();
            count >= 2 && (count == units.len() || narrow.any(|unit| unit[1 - high] == b'\n'))
        };
        let (unit_bytes, is_big_endian) = match start {
            [0xff, 0xfe, 0, 0, ..] => (4, false),
            [0, 0, 0xfe, 0xff, ..] => (4, true),
            [0xff, 0xfe, ..] => (2, false),
            [0xfe, 0xff, ..] => (2, true),
            _ if is_utf16(1) => (2, false),
            _ if is_utf16(0) => (2, true),
            _ => (1, false),
        };
        Self {
            unit_bytes,
            is_big_endian,
            pending: Vec::new(),
        }
    }

    /// Returns whether the encoding is ambiguous: [`Self::detect`] guesses UTF-16, but the bytes could also be
    /// NUL-separated UTF-8 items, like the input of `xargs -0`.
    pub fn is_in_doubt(start: &[u8]) -> bool {
        let guess = Self::detect(start);
        // Accept UTF-8 that ends in an incomplete character, because `start` may be cut off there.
        let may_be_items = str::from_utf8(start)
            .err()
            .is_none_or(|error| error.error_len().is_none())
            && start
                .iter()
                .all(|byte| *byte >= b' ' || b"\0\t\r\n".contains(byte));
        if guess.unit_bytes == 1 || !may_be_items {
            return false;
        }
        // Decide between UTF-16 and a list of NUL-separated items. It is UTF-16 if at least three quarters of the code
        // units have a zero high byte, and one of them is white space. As a list, that would be implausible: mostly
        // single characters, some of them blank.
        let (high, (units, _)) = (usize::from(!guess.is_big_endian), start.as_chunks::<2>());
        let mut narrow = units.iter().filter(|unit| unit[high] == 0);
        narrow.clone().count() * 4 < units.len() * 3
            || !narrow.any(|unit| unit[1 - high].is_ascii_whitespace())
    }

    /// Converts the next piece of the text. `is_last` says that no piece follows.
    pub fn decode(&mut self, piece: &[u8], is_last: bool) -> Vec<u8> {
        if self.unit_bytes == 1 {
            return piece.to_vec();
        }
        self.pending.extend_from_slice(piece);
        let (mut out, mut at) = (Vec::new(), 0);
        while let Some(mut code) = self.code_unit_at(at) {
            if self.unit_bytes == 2 && (0xd800..0xdc00).contains(&code) {
                let Some(low) = self.code_unit_at(at + 2) else {
                    break;
                };
                if (0xdc00..0xe000).contains(&low) {
                    code = 0x1_0000 + ((code - 0xd800) << 10) + (low - 0xdc00);
                    at += 2;
                }
            }
            at += self.unit_bytes;
            match char::from_u32(code) {
                Some(c) => out.extend_from_slice(c.encode_utf8(&mut [0; 4]).as_bytes()),
                None => out.push(INVALID_UTF8_BYTE),
            }
        }
        self.pending.drain(..at);
        if is_last && !self.pending.is_empty() {
            out.push(INVALID_UTF8_BYTE);
        }
        out
    }

    /// Returns the code unit at a position of the pending bytes, if the unit is complete.
    fn code_unit_at(&self, at: usize) -> Option<u32> {
        let bytes = self.pending.get(at..at + self.unit_bytes)?.iter();
        let append = |unit: u32, byte: &u8| unit << 8 | u32::from(*byte);
        Some(if self.is_big_endian {
            bytes.fold(0, append)
        } else {
            bytes.rfold(0, append)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_in_pieces(bytes: &[u8], piece_bytes: usize) -> Vec<u8> {
        let mut decoder = Decoder::detect(bytes);
        let pieces = bytes.chunks(piece_bytes);
        let mut out: Vec<u8> = pieces.flat_map(|piece| decoder.decode(piece, false)).collect();
        out.extend(decoder.decode(&[], true));
        out
    }

    proptest::proptest! {
        #[test]
        fn every_encoding_gives_the_same_text_however_it_is_cut(text in "\u{feff}\\PC*", piece_bytes in 1..9_usize) {
            let codes = || text.chars().map(u32::from);
            for bytes in [
                text.clone().into_bytes(),
                text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
                text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                codes().flat_map(u32::to_le_bytes).collect(),
                codes().flat_map(u32::to_be_bytes).collect(),
            ] {
                proptest::prop_assert_eq!(decode_in_pieces(&bytes, piece_bytes), text.as_bytes());
            }
        }
    }

    #[test]
    fn utf_16_is_recognised_without_a_byte_order_mark() {
        for text in ["hi", "привет мир\n"] {
            for order in [u16::to_le_bytes, u16::to_be_bytes] {
                let bytes: Vec<u8> = text.encode_utf16().flat_map(order).collect();
                assert_eq!(decode_in_pieces(&bytes, 3), text.as_bytes());
            }
        }
        assert_eq!(decode_in_pieces(b"a\0b\0c\n", 3), b"a\0b\0c\n");
    }

    #[test]
    fn a_login_is_hidden_and_other_words_stay() {
        for (message, expected) in [
            ("no 'nats://a:p@ss@host:1' here", "no 'nats://…@host:1' here"),
            ("`a:pass@host`", "`…@host`"),
            ("tls://token@host", "tls://…@host"),
            ("s3://id:se/cret@bucket/x", "s3://…@bucket/x"),
        ] {
            assert_eq!(without_logins(message), expected);
        }
        let plain = "error: daily@17 and @daily in s3://bucket/a@b";
        assert_eq!(without_logins(plain), plain);
    }

    #[test]
    fn a_broken_character_stays_invalid() {
        assert_eq!(&decode_in_pieces(b"\xff\xfe\x01\xd8\n\0a", 1)[3..], b"\xff\n\xff");
    }
}

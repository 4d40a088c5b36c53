//! Handles external text. Converts UTF-16, which some editors write, to UTF-8. Also detects characters that
//! must not reach a terminal, and hides secrets.

use encoding_rs::DecoderResult;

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

/// Converts UTF-8, or UTF-16 with a byte order mark, to UTF-8, piece by piece.
///
/// Invalid input becomes invalid UTF-8, so that the caller can name its line.
pub struct Decoder(encoding_rs::Decoder);

impl Default for Decoder {
    fn default() -> Self {
        Self(encoding_rs::UTF_8.new_decoder())
    }
}

impl Decoder {
    /// Converts the next piece of the text. `is_last` says that no piece follows.
    pub fn decode(&mut self, mut piece: &[u8], is_last: bool) -> Vec<u8> {
        let mut out = Vec::new();
        let mut buffer = [0; 4 << 10];
        loop {
            let (result, read, written) =
                self.0
                    .decode_to_utf8_without_replacement(piece, &mut buffer, is_last);
            piece = &piece[read..];
            out.extend_from_slice(&buffer[..written]);
            match result {
                DecoderResult::InputEmpty => return out,
                DecoderResult::OutputFull => {}
                DecoderResult::Malformed(..) => out.push(INVALID_UTF8_BYTE),
            }
        }
    }
}

/// Converts a whole text, as [`Decoder`] does, but keeps its byte order mark.
pub fn to_utf8(bytes: &[u8]) -> Vec<u8> {
    let encoding = encoding_rs::Encoding::for_bom(bytes).map_or(encoding_rs::UTF_8, |(encoding, _)| encoding);
    Decoder(encoding.new_decoder_without_bom_handling()).decode(bytes, true)
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(&to_utf8(b"\xff\xfe\x01\xd8\n\0a")[3..], b"\xff\n\xff");
    }
}

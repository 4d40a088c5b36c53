//! Reads files of secrets as editors and shells save them, and recognises text that must not become a secret.

pub mod key_file;
mod patterns;

use std::{fs, io, path::Path};

use data_encoding::{BASE64, HEXLOWER};
use wiber_protocol::text::to_utf8;

/// Reads a file in UTF-8 or UTF-16, and drops the byte order mark of each file that was joined into it.
pub fn read_text(path: &Path) -> io::Result<String> {
    let text = String::from_utf8(to_utf8(&fs::read(path)?))
        .map_err(|_| io::Error::new(io::ErrorKind::InvalidData, "it is not text; save it as UTF-8"))?;
    Ok(without_marks(&text))
}

/// Decodes bytes like [`read_text`], but replaces invalid ones.
pub fn decode_text(bytes: &[u8]) -> String {
    without_marks(&String::from_utf8_lossy(&to_utf8(bytes)))
}

/// Returns whether a line is a comment, a web address, a signed token, or a part of a key or a certificate.
pub fn is_public(line: &str) -> bool {
    let line = patterns::PADDING.replace_all(line, "");
    patterns::PUBLIC.is_match(&line.to_ascii_lowercase())
        || patterns::ENCODED.find_iter(&line).any(|run| {
            let hex = run.as_str().to_ascii_lowercase();
            let base64 = run.as_str()[..32].replace('-', "+").replace('_', "/");
            patterns::PUBLIC_BYTES.is_match(hex.strip_prefix("0x").unwrap_or(&hex))
                || BASE64
                    .decode(base64.as_bytes())
                    .is_ok_and(|bytes| patterns::PUBLIC_BYTES.is_match(&HEXLOWER.encode(&bytes)))
        })
}

/// Returns whether a file has nothing but white space, public lines, certificates and public keys.
pub fn is_all_public(bytes: &[u8]) -> bool {
    let (text, mut is_in_public_block) = (decode_text(bytes), false);
    !patterns::NOT_TEXT.is_match(&text)
        && text.lines().map(str::trim).all(|line| {
            if let Some(label) = line.strip_prefix("-----BEGIN ") {
                is_in_public_block = label.contains("PUBLIC") || label.contains("CERTIFICATE");
                return is_in_public_block;
            }
            is_in_public_block &= !line.starts_with("-----END ");
            is_in_public_block || line.is_empty() || is_public(line)
        })
}

fn without_marks(text: &str) -> String {
    text.trim_start_matches('\u{feff}').replace("\n\u{feff}", "\n")
}

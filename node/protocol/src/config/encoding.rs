//! Decodes a configuration file from the encodings that editors use. Also provides hints for mistakes caused by pasted
//! text.

use super::fault::LineFault;
use crate::text::to_utf8;

/// Decodes the bytes of a file to text. Tolerates invalid UTF-8 in comments, and replaces no-break spaces in the
/// indentation with plain spaces.
pub(super) fn decode_text(bytes: &[u8]) -> Result<String, LineFault> {
    let bytes = to_utf8(bytes);
    let mut text = String::new();
    for (at, line) in bytes.split_inclusive(|byte| *byte == b'\n').enumerate() {
        if let Err(error) = std::str::from_utf8(line)
            && !ends_in_comment(&String::from_utf8_lossy(&line[..error.valid_up_to()]))
        {
            return Err(LineFault(
                at + 1,
                "is not UTF-8 text; save the file as UTF-8".to_owned(),
            ));
        }
        let line = String::from_utf8_lossy(line);
        let line = line.trim_start_matches('\u{feff}');
        let content = line.trim_start_matches([' ', '\u{a0}']);
        text.extend(line[..line.len() - content.len()].chars().map(|_| ' '));
        text += content;
    }
    Ok(text)
}

fn ends_in_comment(line: &str) -> bool {
    line.split_once('#').is_some_and(|(before, _)| {
        let is_quoted = |quote| before.matches(quote).count() % 2 == 1;
        (before.is_empty() || before.ends_with([' ', '\t'])) && !is_quoted('"') && !is_quoted('\'')
    })
}

/// Returns a hint to append to the error for `line`, if the line has a mistake that is hard to see.
pub(super) fn hint(line: &str) -> &'static str {
    let line = line.split(" #").next().unwrap_or_default();
    let is_ipv6 = |value: &str| {
        !value.starts_with(['"', '\''])
            && value
                .split([',', ' '])
                .next()
                .is_some_and(|word| word.contains("::"))
    };
    if line.trim_start().starts_with("```") {
        "; delete the lines with ```, which belong to Markdown"
    } else if line.contains(['“', '”', '„', '‘', '’', '–', '—']) {
        "; replace the typographic quotes or dashes of this line with \" and -"
    } else if line.contains(['\u{a0}', '\u{200b}', '\u{202f}', '\u{3000}']) {
        "; this line has a no-break space or another invisible character: type the line again"
    } else if line.split(": ").any(is_ipv6) {
        "; write an IPv6 address in quotes, such as \"::1\""
    } else {
        ""
    }
}

//! Formats the body of a message as HTML: indented JSON, text or a hex dump.
//!
//! JSON is never parsed into values. Only the white space between its tokens changes, so numbers, escapes, repeated
//! keys and the order of keys stay as they were published.

use std::fmt::Write as _;

use serde::de::IgnoredAny;
use wiber_api::preview::hex_bytes;
use wiber_protocol::text::controls_terminal;

use crate::markup::{Markup, markup};

/// Deeper levels of JSON are not indented further, which bounds the size of the output.
const MAX_INDENT: usize = 16;
const HEX_LINE_BYTES: usize = 16;

pub(crate) fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

/// Makes control characters visible, except line feeds and tabs.
pub(crate) fn reveal_control_chars(text: &str) -> Markup {
    let mut html = Markup::default();
    let mut start = 0;
    for (at, letter) in
        text.match_indices(|letter| controls_terminal(letter) && !matches!(letter, '\n' | '\t'))
    {
        html.push(&markup!(
            "{}<span class=qq>{}</span>",
            &text[start..at],
            letter.escape_default().to_string()
        ));
        start = at + letter.len();
    }
    html.push(&&text[start..]);
    html
}

/// Splits JSON into tokens: strings, other values and punctuation. Accepts JSON that is truncated at any point.
fn tokens(mut rest: &str) -> impl Iterator<Item = &str> {
    std::iter::from_fn(move || {
        rest = rest.trim_start();
        let end = match rest.bytes().next()? {
            b'"' => {
                let mut is_escaped = true;
                let closing = rest.bytes().position(|byte| {
                    let closes = byte == b'"' && !is_escaped;
                    is_escaped = byte == b'\\' && !is_escaped;
                    closes
                });
                closing.map(|at| at + 1)
            }
            b'{' | b'}' | b'[' | b']' | b',' | b':' => Some(1),
            _ => rest.find([',', '}', ']', ' ', '\n', '\r', '\t']),
        };
        let token;
        (token, rest) = rest.split_at(end.unwrap_or(rest.len()));
        Some(token)
    })
}

/// Indents JSON. Also accepts truncated JSON.
pub(crate) fn indented(json: &str) -> Markup {
    let (mut html, mut depth, mut previous) = (Markup::default(), 0_usize, "");
    let mut tokens = tokens(json).peekable();
    while let Some(token) = tokens.next() {
        let (opened, closes) = (matches!(previous, "{" | "["), matches!(token, "}" | "]"));
        depth = (depth + usize::from(opened)).saturating_sub(usize::from(closes));
        if opened != closes || previous == "," {
            html.push(&markup!("\n{}", "  ".repeat(depth.min(MAX_INDENT))));
        }
        match token {
            ":" => html.push(&": "),
            _ if tokens.peek() == Some(&":") => {
                html.push(&markup!("<span class=qq>{}</span>", reveal_control_chars(token)));
            }
            _ => html.push(&reveal_control_chars(token)),
        }
        previous = token;
    }
    html
}

/// Shows the preview of a JSON object as names and values on one line. Returns `None` for any other text.
pub(crate) fn fields(preview: &str) -> Option<Vec<Markup>> {
    let is_valid = match preview.strip_suffix('…') {
        Some(start) => serde_json::from_str::<IgnoredAny>(start).is_err_and(|error| error.is_eof()),
        None => is_json(preview),
    };
    let mut tokens = tokens(preview).peekable();
    if !is_valid || tokens.next()? != "{" || tokens.peek() == Some(&"}") {
        return None;
    }
    let (mut all, mut html, mut depth) = (Vec::new(), Markup::default(), 0);
    while let Some(token) = tokens.next() {
        depth += i32::from(matches!(token, "{" | "["));
        let bare = token.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let bare = reveal_control_chars(
            bare.filter(|bare| depth == 0 && !bare.is_empty())
                .unwrap_or(token),
        );
        match token {
            ":" | "," | "}" if depth == 0 => html.push(&" "),
            _ if depth == 0 && tokens.peek() == Some(&":") => html.push(&markup!("<i>{}</i>", bare)),
            _ => html.push(&bare),
        }
        if depth == 0 && token == "," {
            all.push(std::mem::take(&mut html));
        }
        depth -= i32::from(matches!(token, "}" | "]"));
    }
    all.push(html);
    Some(all)
}

pub(crate) fn hex_dump(bytes: &[u8]) -> Markup {
    let letter = |&byte: &u8| {
        if matches!(byte, b' '..=b'~') {
            char::from(byte)
        } else {
            '·'
        }
    };
    let mut text = String::new();
    for (number, line) in bytes.chunks(HEX_LINE_BYTES).enumerate() {
        let letters: String = line.iter().map(letter).collect();
        let _ = writeln!(
            text,
            "{:05x}  {:39}  {letters}",
            number * HEX_LINE_BYTES,
            hex_bytes(line)
        );
    }
    reveal_control_chars(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(preview: &str) -> Option<Markup> {
        super::fields(preview).map(Markup::from_iter)
    }

    #[test]
    fn indenting_changes_only_white_space() {
        let json = r#"{"z":1.10,"a":[12345678901234567890123,1e999,{}],"z":"\", \\"}"#;
        assert!(is_json(json));
        assert_eq!(
            indented(json)
                .replace("<span class=qq>", "")
                .replace("</span>", "")
                .replace("&quot;", "\""),
            "{\n  \"z\": 1.10,\n  \"a\": [\n    12345678901234567890123,\n    1e999,\n    {}\n  ],\n  \"z\": \"\\\", \\\\\"\n}"
        );
    }

    #[test]
    fn only_an_object_or_its_start_has_fields() {
        let html = fields(r#"{"a":"<b>","c":{"d":[1]},"e":"lo…"#).unwrap();
        assert_eq!(
            html.replace("&quot;", "\""),
            r#"<i>a</i> &lt;b&gt; <i>c</i> {"d":[1]} <i>e</i> "lo…"#
        );
        for text in ["{}", "[1]", "{a}", r#"{"a":1"#, "", "…"] {
            assert_eq!(fields(text), None, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_becomes_markup(text in r#"[{}\[\]",:\\ <é1…]{0,30}"#) {
            let html = indented(&text).replace("<span class=qq>", "").replace("</span>", "");
            assert!(!html.contains('<') && !hex_dump(text.as_bytes()).contains('<'));
        }
    }
}

//! Finds the web addresses in a message's text.

/// Splits `text` at its first address, into what precedes the address, the address, and the rest.
fn split_at_address(text: &str) -> Option<(&str, &str, &str)> {
    text.match_indices("http").find_map(|(start, _)| {
        let (before, rest) = text.split_at(start);
        // An invisible character could make the address look like another one.
        let is_end = |c: char| {
            c.is_whitespace() || c.is_control() || "<>\"\u{200e}\u{200f}".contains(c) || is_bidi_control(c)
        };
        let mut address = rest.split(is_end).next()?;
        // Punctuation at the end belongs to the sentence, unless it closes a bracket of the address.
        let has_bracket = address.contains('(');
        address = address.trim_end_matches(|c| ".,;:!?'”’»…。".contains(c) || c == ')' && !has_bracket);
        let host = address
            .strip_prefix("https://")
            .or(address.strip_prefix("http://"))?;
        (host.starts_with(char::is_alphanumeric) && !before.ends_with(char::is_alphanumeric))
            .then(|| (before, address, &rest[address.len()..]))
    })
}

fn is_bidi_control(c: char) -> bool {
    matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns the parts of `text` in order, and for each whether it is an address.
pub(super) fn parts(mut text: &str) -> Vec<(&str, bool)> {
    let mut parts = Vec::new();
    while let Some((before, address, rest)) = split_at_address(text) {
        parts.extend([(before, false), (address, true)]);
        text = rest;
    }
    parts.push((text, false));
    parts.retain(|(part, _)| !part.is_empty());
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_web_addresses_become_links_and_no_text_is_lost() {
        for (text, expected) in [
            ("see https://a.org/b?c=1.", &["https://a.org/b?c=1"][..]),
            (
                "(http://a.org) and https://b.org/x_(y)",
                &["http://a.org", "https://b.org/x_(y)"],
            ),
            (
                "https://a.org\"><b> https://b.org\u{202e}gro.c",
                &["https://a.org", "https://b.org"],
            ),
            ("javascript:alert(1) xhttp://a.org http:// https:///a httpd", &[]),
        ] {
            let found = parts(text);
            assert_eq!(found.iter().map(|(part, _)| *part).collect::<String>(), text);
            let links: Vec<_> = found
                .iter()
                .filter(|(_, is_link)| *is_link)
                .map(|(part, _)| *part)
                .collect();
            assert_eq!(links, expected);
        }
    }
}

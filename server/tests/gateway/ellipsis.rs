//! Compares texts in which some parts, such as times, differ from run to run.

/// Returns whether `text` matches `pattern`, in which each `…` stands for any text.
pub(crate) fn fits(pattern: &str, text: &str) -> bool {
    let mut parts: Vec<&str> = pattern.split('…').collect();
    let last = parts.pop().unwrap();
    let Some(first) = parts.first() else {
        return text == last;
    };
    let Some(mut rest) = text.strip_prefix(first) else {
        return false;
    };
    for part in &parts[1..] {
        let Some((_, behind)) = rest.split_once(part) else {
            return false;
        };
        rest = behind;
    }
    rest.ends_with(last)
}

#[track_caller]
pub(crate) fn assert_fits(text: &str, pattern: &str) {
    assert!(fits(pattern, text), "expected {pattern}\ngot      {text}");
}

#[test]
fn a_pattern_matches_any_text_for_an_ellipsis() {
    assert!(fits("a…c", "abc") && fits("a…c…e", "abcde") && fits("same", "same"));
    assert!(!fits("a…c", "abd") && !fits("same", "same too") && !fits("a…c…e", "abde"));
}

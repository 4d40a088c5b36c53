//! Compares texts while ignoring the parts that differ from run to run, such as times.

/// Returns whether `text` matches `pattern`, in which each `…` stands for any text.
pub(crate) fn matches_pattern(pattern: &str, text: &str) -> bool {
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
pub(crate) fn assert_matches_pattern(text: &str, pattern: &str) {
    assert!(
        matches_pattern(pattern, text),
        "expected {pattern}\ngot      {text}"
    );
}

#[test]
fn a_pattern_matches_any_text_for_an_ellipsis() {
    assert!(
        matches_pattern("a…c", "abc") && matches_pattern("a…c…e", "abcde") && matches_pattern("same", "same")
    );
    assert!(
        !matches_pattern("a…c", "abd")
            && !matches_pattern("same", "same too")
            && !matches_pattern("a…c…e", "abde")
    );
}

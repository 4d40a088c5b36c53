//! Reads numbers from the text files in `/proc`.

/// Returns the number in the line that starts with `key`.
pub(super) fn number_after<T: std::str::FromStr>(text: &str, key: &str) -> Option<T> {
    let rest = text.lines().find_map(|line| line.strip_prefix(key))?;
    rest.split_whitespace().next()?.parse().ok()
}

//! Formats numbers for the reports.

/// Formats a count with thousands separators.
pub(super) fn format_count(things: u64) -> String {
    group_digits(&things.to_string())
}

pub(super) fn group_digits(digits: &str) -> String {
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) && !out.ends_with('-') {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

//! Writes records as CSV (RFC 4180). Cells are escaped so that a spreadsheet never runs a record's text as a formula.

use wiber_client::RecordDetails;

use super::{headers, local_time, without_controls};

/// Returns a record's CSV row: topic, offset, time, id, headers and message. A record with a key gets two more cells.
/// The first is the key. The second is `ended` if the record ends its key, and is otherwise empty.
pub(super) fn row(record: &RecordDetails) -> String {
    let (offset, time) = (record.offset.to_string(), local_time(record.corrected_us));
    let cells = [
        &record.topic,
        &offset,
        &time,
        &record.id,
        &headers(record),
        &record.text,
    ];
    let mut cells = cells.map(|text| cell(text)).to_vec();
    if let Some(key) = &record.key {
        cells.extend([key.as_str(), if record.ends_key { "ended" } else { "" }].map(cell));
    }
    cells.join(",") + "\n"
}

/// Quotes a cell, and puts an apostrophe wherever a formula could start. That is not only at the start of the cell. A
/// spreadsheet that expects another separator ignores the quotes, and begins a new cell after a semicolon, a tab or a
/// line end.
fn cell(text: &str) -> String {
    let mut cell = String::from('"');
    for part in without_controls(text, '\n').split_inclusive([';', '\t', '\n']) {
        let start = part.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
        if start.starts_with(['=', '+', '-', '@']) && !text.parse().is_ok_and(f64::is_finite) {
            cell.push('\'');
        }
        cell += &part.replace('"', "\"\"");
    }
    cell + "\""
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_text_becomes_a_formula_or_another_cell() {
        for (text, expected) in [
            ("a,\"b\"\nc", "a,\"\"b\"\"\nc"),
            ("=1+1", "'=1+1"),
            ("\r @A1", "' @A1"),
            ("a;-1+1", "a;'-1+1"),
            ("-1.5", "-1.5"),
        ] {
            assert_eq!(cell(text), format!("\"{expected}\""));
        }
    }
}

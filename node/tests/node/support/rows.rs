//! Parses `RECORD`, `MSG` and `HISTORY` lines as `docs/reference/protocol.md` describes them.

use serde_json::Value;

/// Returns the JSON document of a `RECORD` line.
#[track_caller]
pub(crate) fn parse_record(line: &str) -> Value {
    let json = line.strip_prefix("RECORD ");
    serde_json::from_str(json.unwrap_or_else(|| panic!("not a record: `{line}`"))).expect("JSON")
}

/// A `MSG` or `HISTORY` line, which has nine fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) kind: String,
    pub(crate) topic: String,
    pub(crate) id: String,
    pub(crate) offset: u64,
    pub(crate) ts: String,
    pub(crate) corrected_ts: String,
    pub(crate) logical_time: u64,
    pub(crate) clock_type: String,
    pub(crate) text: String,
}

#[track_caller]
pub(crate) fn parse_row(line: &str) -> Row {
    let fields: Vec<&str> = line.splitn(9, ' ').collect();
    let [
        kind,
        topic,
        id,
        offset,
        ts,
        corrected_ts,
        logical_time,
        clock_type,
        text,
    ] = fields[..]
    else {
        panic!("not nine fields: `{line}`");
    };
    Row {
        kind: kind.to_owned(),
        topic: topic.to_owned(),
        id: id.to_owned(),
        offset: offset.parse().expect("an offset"),
        ts: ts.to_owned(),
        corrected_ts: corrected_ts.to_owned(),
        logical_time: logical_time.parse().expect("a logical time"),
        clock_type: clock_type.to_owned(),
        text: text.to_owned(),
    }
}

#[track_caller]
pub(crate) fn parse_rows(lines: &[String]) -> Vec<Row> {
    lines.iter().map(|line| parse_row(line)).collect()
}

/// Checks that the offsets are 1, 2, 3 … and that the Lamport times increase.
#[track_caller]
pub(crate) fn assert_gapless(rows: &[Row]) {
    for (row, offset) in rows.iter().zip(1..) {
        assert_eq!(row.offset, offset, "{row:?}");
    }
    assert!(
        rows.windows(2)
            .all(|pair| pair[0].logical_time < pair[1].logical_time),
        "the Lamport times do not increase"
    );
}

/// Returns the id of an answer `OK <word> <id> …`, or `None` for any other answer.
pub(crate) fn id_in_answer(answer: &str, word: &str) -> Option<String> {
    let mut fields = answer
        .strip_prefix("OK ")?
        .strip_prefix(word)?
        .strip_prefix(' ')?
        .split(' ');
    fields.next().filter(|id| !id.is_empty()).map(str::to_owned)
}

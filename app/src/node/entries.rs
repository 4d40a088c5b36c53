//! Renders the rows of log entries and segments as markup.

use wiber_api::{
    log_match::Entries,
    words::{bytes, count_with_noun, group_digits, split_last_digits},
};
use wiber_protocol::{
    log_page::{EntrySummary, LogPage, PAGE_ENTRIES, SegmentSummary, around},
    status::NodeStatus,
};

use crate::{
    markup::{Markup, markup},
    pages,
};

/// Builds a page from the newest log entries, as listed in a node's status. While the node is unreachable, nothing else
/// is known of its log.
pub(super) fn from_status(status: &NodeStatus, index: Option<u64>) -> LogPage {
    let listed = status.tail.first().map_or(0, |mark| mark.index)..=status.last_log_index;
    let shown = around(index.unwrap_or(u64::MAX), listed, PAGE_ENTRIES);
    let entries = status
        .tail
        .iter()
        .filter(|mark| shown.contains(&mark.index))
        .map(|mark| EntrySummary {
            index: mark.index,
            term: mark.term,
            kind: if mark.records > 0 { "records" } else { "other" }.to_owned(),
            bytes: mark.bytes.into(),
            records: mark.records.into(),

            ..EntrySummary::default()
        });
    LogPage {
        first_index: status.first_log_index,
        last_index: status.last_log_index,
        flushed_index: status.flushed_index,
        commit_index: status.commit_index,
        entries: entries.collect(),
        segments: Vec::new(),
    }
}

/// Returns a sentence with the log's first and last index. If the log does not contain `index`, the sentence explains
/// why instead.
pub(super) fn log_extent_text(log: &LogPage, index: Option<u64>) -> String {
    let (first, last) = (group_digits(log.first_index), group_digits(log.last_index));
    match index {
        _ if log.entries.is_empty() => "No entry is known.".to_owned(),
        Some(index) if index < log.first_index => format!(
            "Entry {} was deleted: this log begins at {first}.",
            group_digits(index)
        ),
        Some(index) if index > log.last_index => {
            format!(
                "There is no entry {}: this log ends at {last}.",
                group_digits(index)
            )
        }
        _ => format!(
            "Entries {first} to {last}: flushed up to {}, committed up to {}.",
            group_digits(log.flushed_index),
            group_digits(log.commit_index)
        ),
    }
}

/// Renders the row of one log entry. `doomed` holds the node's entries that the leader will replace.
pub(super) fn entry_row(
    id: &str,
    log: &LogPage,
    entry: &EntrySummary,
    selected: Option<u64>,
    doomed: Option<Entries>,
) -> Markup {
    let (colour, fill, state) = match (entry.index <= log.commit_index, entry.index <= log.flushed_index) {
        (true, true) => ("committed", "on-disk", "committed"),
        (true, false) => ("committed", "", "on other disks"),
        _ if doomed.is_some_and(|doomed| entry.index >= doomed.first_index) => ("alarm", "", "doomed"),
        (false, true) => ("follower", "on-disk", "only flushed"),
        (false, false) => ("follower", "", "in memory"),
    };
    let kind = if entry.kind == "records" {
        count_with_noun(entry.records, "record", "records")
    } else {
        entry.kind.clone()
    };
    let topic = entry
        .topic
        .iter()
        .map(|topic| markup!("<a href=\"{}\">{}</a>", pages::topic(topic), topic));
    let message = entry
        .id
        .iter()
        .map(|id| markup!("<code title=\"{0}\">{0}</code>", id));
    let detail = entry
        .detail
        .iter()
        .map(|detail| markup!("<i title=\"{0}\">{0}</i>", detail));
    let parts = topic.chain(message).chain(detail).enumerate();
    let content: Markup = parts
        .map(|(at, part)| markup!("{}{}", if at > 0 { " " } else { "" }, part))
        .collect();
    markup!("<td>{}</td><td class=\"num\">{}</td><td class=\"entry-state {colour} {fill}\">{state}</td><td>{kind}</td>\
         <td class=\"num\">{}</td><td>{}</td>",
        link(id, entry.index, selected == Some(entry.index)),
        entry.term,
        bytes(entry.bytes),
        content; colour, fill, state, kind)
}

pub(super) fn segment_row(id: &str, segment: &SegmentSummary) -> Markup {
    markup!(
        "<td>{}</td><td>{}</td><td class=\"num\">{}</td>",
        link(id, segment.first_index, false),
        segment
            .last_index
            .map_or_else(|| markup!("<i>being written</i>"), |last| link(id, last, false)),
        bytes(segment.bytes)
    )
}

fn link(id: &str, index: u64, is_current: bool) -> Markup {
    let href = pages::log_entry(id, index);
    markup!("<a class=\"entry-link\" href=\"{href}\" data-noscroll aria-current=\"{is_current}\">{}</a>",
        position(index); href, is_current)
}

pub(super) fn position(index: u64) -> Markup {
    let (head, tail) = split_last_digits(index);
    markup!("<span class=\"num\"><span class=\"qq\">{head}</span><b>{tail}</b></span>"; head, tail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_entry_is_explained() {
        let log = LogPage {
            first_index: 10,
            last_index: 20,
            entries: vec![EntrySummary::default()],
            ..LogPage::default()
        };
        assert_eq!(
            log_extent_text(&log, Some(9)),
            "Entry 9 was deleted: this log begins at 10."
        );
        assert_eq!(
            log_extent_text(&log, Some(21)),
            "There is no entry 21: this log ends at 20."
        );
    }
}

//! Emits the trace events for changes to the log.

use wiber_protocol::event::EventKind;
use wiber_state::mutant;

use super::{convert, entry::LogEntry, types::Payload};
use crate::observe::trace::Trace;

pub(super) fn trace_append(trace: &Trace, entries: &[LogEntry]) {
    let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
        return;
    };
    for entry in entries.iter().filter(|entry| is_followed(entry)) {
        trace.follow_entry(entry.log_id.index());
    }
    let last = convert::from_log_id(&last.log_id);
    trace.record_entries_event(
        EventKind::Append,
        last.term,
        first.log_id.index()..=last.index,
        |event| {
            event.records = Some(entries.iter().map(LogEntry::record_count).sum());
        },
    );
}

fn is_followed(entry: &LogEntry) -> bool {
    match &entry.payload {
        Payload::Normal(proposal) => proposal.trace.1,
        // Always trace blank and membership entries. The first entry of a new term marks the end of the election, so an
        // election cannot be replayed from the trace without that entry.
        Payload::Blank | Payload::Membership(_) => true,
    }
}

/// Adds a trace event saying that the log entries after `kept` are discarded. `end` is the term and the index of the
/// log's last entry.
pub(super) fn trace_truncation(trace: &Trace, term: u64, kept: Option<u64>, end: Option<(u64, u64)>) {
    let Some((_, last)) = end else { return };
    let first = kept.map_or(0, |kept| kept + 1);
    // The simulation's lessons show this text with deliberate bugs, which can lose committed and acknowledged entries.
    let (kind, promise) = if mutant::is_any_broken() {
        ("", "")
    } else {
        (
            "uncommitted ",
            ". No publisher got an OK for that, so nothing acknowledged is lost",
        )
    };
    trace.record_entries_event(EventKind::Fault, term, first..=last, |event| {
        let entries = if first == last {
            format!("entry {first}")
        } else {
            format!("entries {first} to {last}")
        };
        event.detail = Some(format!(
            "discards its {kind}{entries}, which the new leader does not have{promise}"
        ));
    });
}

//! Lists the terms of the log's entries for `/status`. Comparing the lists of two nodes shows where their logs diverge,
//! even if that happened long ago.

use wiber_protocol::status::{STATUS_TERMS, TermRun};

/// Returns the newest runs of a log that ends at `last_index`. A *run* is a series of entries with the same term. `starts`
/// lists `(first index, term)` for each run.
pub(super) fn newest_term_runs(starts: &[(u64, u64)], last_index: u64) -> Vec<TermRun> {
    let starts = &starts[starts.len().saturating_sub(STATUS_TERMS)..];
    let ends = starts
        .iter()
        .skip(1)
        .map(|(next, _)| next - 1)
        .chain([last_index]);
    let run = |(&(first_index, term), last_index)| TermRun {
        term,
        first_index,
        last_index,
    };
    starts.iter().zip(ends).map(run).collect()
}

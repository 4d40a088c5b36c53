//! Compares selections with a scan of all offsets.

use proptest::prelude::*;
use wiber_protocol::{
    ids::LogId,
    record::{Batch, Extras, Record},
    upkeep::{ClusterLimits, Upkeep},
};

use super::*;
use crate::{Change, FoundEntries};

/// A record's key, whether the record is a tombstone, and whether it has expired.
type RecordSpec = (Option<String>, bool, bool);

/// Writes each record to a log entry of its own.
fn state_of(written: &[RecordSpec]) -> State {
    let mut state = State::default();
    let mut apply = |change| {
        state.apply(
            LogId {
                term: 1,
                index: state.next_index(),
            },
            100,
            &change,
        )
    };
    apply(Change::Upkeep(Upkeep::Limits(ClusterLimits::default())));
    for (key, ends_key, expires) in written {
        let extras = Extras {
            key: key.clone(),
            // Never make a record both a tombstone and expiring, because an expired tombstone would also delete other
            // records.
            ends_key: *ends_key && key.is_some() && !expires,
            ttl_ms: expires.then_some(1),
            ..Extras::default()
        };
        let record = Record {
            topic: "t".into(),
            extras: extras.boxed(),
            ..Record::default()
        };
        apply(Change::Records(Batch {
            clock_ms: 0,
            records: vec![record],
        }));
    }
    apply(Change::Records(Batch {
        clock_ms: 9,
        records: Vec::new(),
    }));
    state
}

/// Reads page by page, and checks that only the entries of selected records would be read.
fn read_in_pages(state: &State, mut query: Query<'_>) -> Vec<u64> {
    let mut all = Vec::new();
    loop {
        let selection = state.select(&query).expect("a start in range");
        let page: Vec<u64> = selection
            .unread
            .iter()
            .flat_map(|stored| stored.offsets.clone())
            .collect();
        assert!(page.len() as u64 <= query.limit);
        let FoundEntries::Positions(found) =
            state.find_entries("t", selection.next_offset(), selection.max_entries())
        else {
            unreachable!("no segment is saved")
        };
        let entries: Vec<u64> = selection
            .retain_selected_positions(found)
            .iter()
            .map(|entry| entry.base_offset)
            .collect();
        assert_eq!(entries, page);
        all.extend(page);
        if selection.end >= query.end.min(selection.high_watermark + 1) {
            return all;
        }
        query.start = Start::At(selection.end);
    }
}

proptest! {
    #[test]
    fn pages_contain_exactly_the_requested_records(
        written in prop::collection::vec((prop::option::of("a|[a-z]"), any::<bool>(), prop::bool::weighted(0.2)), 0..70),
        (first, end, limit, count) in (1_u64..30, 1_u64..80, 1_u64..12, 0..max_selection_steps()),
    ) {
        let state = state_of(&written);
        let stored: Vec<_> = (1..end).zip(&written).filter(|(_, record)| !record.2).collect();
        let thirds: Vec<u64> = (1..30).map(|number| 3 * number).collect();
        for filter in [Filter::All, Filter::Offsets(&thirds), Filter::Key("a"), Filter::Table { tombstones: true }, Filter::Table { tombstones: false }] {
            let wanted = stored.iter().filter(|(offset, (key, ends_key, _))| match filter {
                Filter::All => true,
                Filter::Offsets(offsets) => offsets.contains(offset),
                Filter::Value(_) => unreachable!("a value has no pages"),
                Filter::Key(wanted) => key.as_deref() == Some(wanted),
                Filter::Table { tombstones } => key.is_some()
                    && (tombstones || !ends_key)
                    && !stored.iter().any(|(later, record)| later > offset && record.0 == *key),
            });
            let wanted: Vec<u64> = wanted.map(|(offset, _)| *offset).collect();
            let read = |start| read_in_pages(&state, Query { end, limit, filter, ..Query::new("t", start) });
            prop_assert_eq!(read(Start::At(first)), &wanted[wanted.partition_point(|offset| *offset < first)..]);
            if matches!(filter, Filter::All | Filter::Key(_)) {
                let older = wanted.len().saturating_sub(usize::try_from(count).expect("a small count"));
                prop_assert_eq!(read(Start::Back { before: end, count }), &wanted[older..]);
            }
        }
    }
}

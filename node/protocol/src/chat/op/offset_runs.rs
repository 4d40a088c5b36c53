//! A set of offsets that takes a few bytes of the log for each run of consecutive offsets.

use crate::{codec::Compact, wire};

/// Ascending offsets. Collect them in that order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OffsetRuns {
    runs: Vec<Run>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Run {
    /// How many offsets lie between the previous run and this one. The first run counts from offset 0.
    skipped: u64,
    count: u64,
}

wire! { Compact:
    struct OffsetRuns { runs }
    struct Run { skipped, count }
}

impl OffsetRuns {
    pub fn offsets(&self) -> impl Iterator<Item = u64> {
        let mut end = 0_u64;
        self.runs.iter().flat_map(move |run| {
            let first = end.saturating_add(run.skipped);
            end = first.saturating_add(run.count);
            first..end
        })
    }
}

impl FromIterator<u64> for OffsetRuns {
    fn from_iter<I: IntoIterator<Item = u64>>(offsets: I) -> Self {
        let mut runs: Vec<Run> = Vec::new();
        let mut end = 0;
        for offset in offsets {
            let skipped = offset.checked_sub(end).expect("the offsets ascend");
            match runs.last_mut() {
                Some(run) if skipped == 0 => run.count += 1,
                _ => runs.push(Run { skipped, count: 1 }),
            }
            end = offset + 1;
        }
        Self { runs }
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use proptest::prelude::*;

    use super::*;
    use crate::{codec::Reader, put};

    fn encode(offsets: impl IntoIterator<Item = u64>) -> BytesMut {
        let mut out = BytesMut::new();
        let runs: OffsetRuns = offsets.into_iter().collect();
        put!(&mut out, runs);
        out
    }

    proptest! {
        #[test]
        fn offsets_decode_to_themselves(offsets in prop::collection::btree_set(0_u64..400, 0..300)) {
            let mut reader = Reader::new(encode(offsets.clone()).freeze());
            let runs: OffsetRuns = reader.get("offsets").unwrap();
            prop_assert!(runs.offsets().eq(offsets));
        }
    }

    #[test]
    fn a_run_takes_a_few_bytes_whatever_its_length() {
        let offsets = 1_000_000_000..1_000_020_000;
        assert_eq!(encode(offsets.clone()).len(), 9);
        assert_eq!(encode(offsets.step_by(2)).len(), 6 + 2 * 10_000);
    }
}

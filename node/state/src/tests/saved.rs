//! Tests that the state can be rebuilt from the packed files of an index.

use super::{random_log::RandomLog, *};

fn saved_state_from(snapshot: &Snapshot, purpose: SumPurpose) -> SavedState {
    let decoded = Snapshot::decode(&snapshot.encode().unwrap()).unwrap();
    SavedState::new(decoded.checkpoint, decoded.deltas, purpose).unwrap()
}

/// Each index file is a patch on top of the earlier files. Retention can replace those files with a snapshot, so the
/// patch must also work on top of that snapshot.
#[test]
fn a_packed_segment_follows_the_files_and_the_snapshot_before_it() {
    for seed in 0..4 {
        let (mut log, mut packer, mut packed_files) = (RandomLog::new(seed), Packer::default(), 0);
        let mut before = log.state.snapshot();
        let mut sums =
            [SumPurpose::State, SumPurpose::Snapshot].map(|purpose| saved_state_from(&before, purpose));
        while packed_files < 20 || !log.state.index.growing.is_empty() {
            log.step();
            if !log.state.index.growing.is_empty() {
                continue;
            }
            let segment = log.state.index.unsaved_segments().last().unwrap();
            let sections = packer.pack(segment);
            packed_files += usize::from(sections.is_some());
            let changes = |saved: &SavedState| match sections.clone() {
                Some([checkpoint, delta]) => saved.unpack(checkpoint, delta).unwrap(),
                None => SegmentChanges::new(segment.after.clone(), segment.delta.clone()),
            };
            changes(&saved_state_from(&before, SumPurpose::State));
            for saved in &mut sums {
                saved.add(changes(saved)).unwrap();
            }
            before = log.state.snapshot();
        }
        let ([for_state, for_cut], limits) = (sums, log.state.limits);
        let at_cut = |snapshot: Snapshot| {
            State::restore(limits, snapshot.at_cut(None), [])
                .unwrap()
                .snapshot()
        };
        let state = for_state
            .into_state(limits, before.ids.clone(), Vec::new())
            .unwrap();
        assert_eq!(state.checkpoint(), before.checkpoint);
        assert_eq!(at_cut(state.snapshot()), at_cut(before.clone()), "seed {seed}");
        assert_eq!(
            at_cut(for_cut.into_cut(before.ids.clone(), None).unwrap()),
            at_cut(before),
            "seed {seed}"
        );
    }
}

//! Keeps the blocks of the last ten minutes in bounded memory, and builds a file for any period within them.

use std::{collections::VecDeque, ops::RangeInclusive, sync::Arc};

use super::{
    IncompletePeriod, KEPT_MS, MarkKind, Moment, RecordingMetadata,
    block::{Block, FrameSummary, OpenBlock},
    file::{Head, SavedRecording},
    limits,
};

/// Maximum total size of the recording's blocks. Beyond it, the oldest blocks are left out, and a file saved from the
/// recording is marked as shortened.
pub(super) const RING_BYTES: usize = 20_000_000;
/// Maximum total size of the blocks that have dropped out of the recording but are still in memory. They are kept so
/// that a download which has just begun can finish.
pub(super) const RETIRED_BYTES: usize = 2_000_000;
/// Two incompletely recorded periods of the same kind are merged if the gap between them is shorter than this.
const MARK_MERGE_GAP_MS: i64 = 5_000;

#[derive(Default)]
pub(super) struct Ring {
    pub open: OpenBlock,
    blocks: VecDeque<Block>,
    retired: VecDeque<Arc<[u8]>>,
    /// The time of the very first frame. Set only once old blocks have been dropped from the recording.
    began_ms: Option<i64>,
}

impl Ring {
    /// Compresses the open block. Then retires old blocks until the ring is within its age and size limits.
    pub(super) fn seal(&mut self) {
        let block = self.open.compress();
        let oldest_ms = block.end_ms() - KEPT_MS;
        self.blocks.push_back(block);
        self.open.clear();
        while (self.is_overfull()
            || self
                .blocks
                .get(1)
                .is_some_and(|next| next.frames[0].at_ms <= oldest_ms))
            && let Some(block) = self.blocks.pop_front()
        {
            self.began_ms.get_or_insert(block.frames[0].at_ms);
            self.retired.push_back(block.bytes);
        }
        while self.retired.iter().map(|bytes| bytes.len()).sum::<usize>() > RETIRED_BYTES {
            self.retired.pop_front();
        }
    }

    fn is_overfull(&self) -> bool {
        let frames = || self.blocks.iter().flat_map(|block| &block.frames);
        self.blocks.iter().map(|block| block.bytes.len()).sum::<usize>() > RING_BYTES
            || frames().count() + limits::MAX_BLOCK_FRAMES > limits::MAX_FRAMES
            || frames().filter(|frame| frame.moment.is_some()).count() + limits::MAX_BLOCK_FRAMES
                > limits::MAX_MOMENTS
    }

    pub(super) fn frame_count(&self) -> usize {
        self.blocks.iter().map(|block| block.frames.len()).sum::<usize>() + self.open.frames.len()
    }

    /// Moves all frames back in time, after the clock was set back.
    pub(super) fn shift_times_back(&mut self, by_ms: i64) {
        let frames =
            (self.blocks.iter_mut().flat_map(|block| &mut block.frames)).chain(&mut self.open.frames);
        for at_ms in frames.map(|frame| &mut frame.at_ms).chain(&mut self.began_ms) {
            *at_ms -= by_ms;
        }
    }

    pub(super) fn save(
        &self,
        period_ms: &RangeInclusive<i64>,
        about: RecordingMetadata,
    ) -> Option<SavedRecording> {
        let newest = self.open.compress();
        let blocks = || self.blocks.iter().chain([&newest]);
        let frames: Vec<&FrameSummary> = blocks().flat_map(|block| &block.frames).collect();
        let from_ms = (newest.end_ms() - KEPT_MS).max(*period_ms.start());
        let end = frames.partition_point(|frame| frame.at_ms <= *period_ms.end());
        let mut first = frames.partition_point(|frame| frame.at_ms < from_ms);
        if frames
            .get(first)
            .is_none_or(|frame| frame.at_ms > from_ms && !frame.follows_gap)
        {
            first = first.saturating_sub(1);
        }
        if first >= end || from_ms > *period_ms.end() {
            return None;
        }
        let mut head = head_of(&frames[first..end], about);
        if let Some(began_ms) = self.began_ms.filter(|_| from_ms < frames[0].at_ms) {
            let shortened = IncompletePeriod {
                kind: MarkKind::Shortened,
                from_ms: from_ms.max(began_ms),
                to_ms: frames[0].at_ms,
            };
            head.marks.insert(0, shortened);
        }
        let parts = head.select_blocks(
            first,
            blocks().map(|block| (block.entry, Arc::clone(&block.bytes))),
        );
        Some(SavedRecording::new(&head, parts))
    }
}

fn head_of(frames: &[&FrameSummary], about: RecordingMetadata) -> Head {
    let moment = |(frame, summary): (usize, &&FrameSummary)| {
        let (kind, text) = summary.moment.clone()?;
        Some(Moment { frame, kind, text })
    };
    Head {
        about,
        times_ms: frames.iter().map(|frame| frame.at_ms).collect(),
        moments: frames.iter().enumerate().filter_map(moment).collect(),
        marks: [
            marks(frames, MarkKind::Gap, |frame| frame.follows_gap),
            marks(frames, MarkKind::Thinned, |frame| frame.is_thinned),
        ]
        .concat(),
        ..Head::default()
    }
}

fn marks(
    frames: &[&FrameSummary],
    kind: MarkKind,
    is_marked: fn(&FrameSummary) -> bool,
) -> Vec<IncompletePeriod> {
    let mut marks: Vec<IncompletePeriod> = Vec::new();
    for pair in frames.windows(2).filter(|pair| is_marked(pair[1])) {
        let (from_ms, to_ms) = (pair[0].at_ms, pair[1].at_ms);
        match marks
            .last_mut()
            .filter(|last| from_ms - last.to_ms < MARK_MERGE_GAP_MS)
        {
            Some(last) => last.to_ms = to_ms,
            None => marks.push(IncompletePeriod { kind, from_ms, to_ms }),
        }
    }
    marks
}

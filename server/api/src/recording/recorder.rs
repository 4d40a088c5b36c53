//! Turns the live feed into frames. Does no I/O and reads no clock.
//!
//! Every change becomes one frame. Like the page's feed, a frame omits the nodes' lists of topics and groups. Under
//! load, the recorder drops some trace events, but no other data. It keeps trace events in short, complete runs, so
//! that each arrow in the timeline has both of its ends.

use std::{mem::take, ops::RangeInclusive};

use wiber_protocol::event::{EventKind, RpcKind, TraceEvent};

use super::{
    RecordingMetadata, SavedRecording,
    block::{FrameLine, FrameSummary},
    moments::ViewOutline,
    ring::Ring,
};
use crate::{
    invariants::InvariantsReport,
    live::codec::PageFrame,
    view::{Change, ClusterView, HEARTBEAT_MS, LiveFrame, NodeView, SequenceGap},
};

/// After this many trace events in one window, only election and fault events are kept. Each `Moment` starts a new window.
const MAX_EVENTS_PER_WINDOW: usize = 2_000;
const WINDOW_MS: i64 = 5_000;
/// If two frames are further apart than this, the recording marks a gap between them.
const GAP_MS: i64 = 3 * HEARTBEAT_MS.cast_signed();

/// Records the last ten minutes of a feed.
pub struct Recorder {
    view: ClusterView,
    checks: Option<InvariantsReport>,
    has_new_checks: bool,
    window_from_ms: i64,
    window_events: usize,
    ring: Ring,
}

impl Recorder {
    /// Begins with `view` as frame 0.
    pub fn new(mut view: ClusterView) -> Self {
        view.nodes.iter_mut().for_each(NodeView::drop_topics_and_groups);
        let at_ms = view.at_ms;
        let mut recorder = Self {
            view,
            checks: None,
            has_new_checks: false,
            window_from_ms: at_ms,
            window_events: 0,
            ring: Ring::default(),
        };
        recorder.push_snapshot(FrameSummary {
            at_ms,
            ..FrameSummary::default()
        });
        recorder
    }

    /// Returns the view at the newest frame.
    pub fn view(&self) -> &ClusterView {
        &self.view
    }

    /// Returns the index that the newest frame would have in a saved recording. Only valid while the recording is
    /// shorter than ten minutes.
    pub fn last_frame(&self) -> usize {
        self.ring.frame_count() - 1
    }

    /// Sets the results of the invariant checks, which are recorded from the next frame on.
    pub fn set_checks(&mut self, checks: InvariantsReport) {
        self.has_new_checks |= self.checks.as_ref() != Some(&checks);
        self.checks = Some(checks);
    }

    /// Adds a frame. After an error, call [`Self::resume`].
    pub fn record_change(&mut self, seq: u64, at_ms: i64, mut change: Change) -> Result<(), SequenceGap> {
        change.nodes.iter_mut().for_each(NodeView::drop_topics_and_groups);
        let is_thinned = self.thin_trace(&mut change.trace, at_ms);
        let (before, before_ms) = (ViewOutline::from_view(&self.view), self.view.at_ms);
        let mut stored = change.clone();
        let same_tail = self.drop_same_tails(&mut stored);
        self.view.apply(seq, at_ms, change)?;
        self.handle_clock_set_back(before_ms);
        let moment = ViewOutline::from_view(&self.view).moment_since(&before, &stored.cluster_events);
        if moment.is_some() {
            (self.window_from_ms, self.window_events) = (at_ms, 0);
        }
        let summary = FrameSummary {
            at_ms,
            moment,
            is_thinned,
            follows_gap: at_ms - before_ms > GAP_MS,
        };
        if self.ring.open.is_full() {
            self.ring.seal();
            self.push_snapshot(summary);
        } else {
            let line = FrameLine {
                trace: take(&mut stored.trace),
                feed: PageFrame {
                    frame: LiveFrame::Change {
                        seq,
                        at_ms,
                        change: stored,
                    },
                    same_tail,
                },
                checks: self.checks.clone().filter(|_| take(&mut self.has_new_checks)),
            };
            self.ring.open.push(&line, summary);
        }
        Ok(())
    }

    /// Continues recording from `view` after changes were missed, and marks the gap.
    pub fn resume(&mut self, mut view: ClusterView) {
        view.nodes.iter_mut().for_each(NodeView::drop_topics_and_groups);
        let before = std::mem::replace(&mut self.view, view);
        self.handle_clock_set_back(before.at_ms);
        let mut missed = Vec::from(self.view.cluster_events.clone());
        missed.retain(|event| !before.cluster_events.contains(event));
        self.ring.seal();
        self.push_snapshot(FrameSummary {
            at_ms: self.view.at_ms,
            moment: ViewOutline::from_view(&self.view)
                .moment_since(&ViewOutline::from_view(&before), &missed),
            is_thinned: false,
            follows_gap: true,
        });
    }

    /// Returns a recording file with the frames that were current during `period_ms`. Returns `None` if the recorder
    /// holds none of those frames.
    pub fn save(&self, period_ms: RangeInclusive<i64>, about: RecordingMetadata) -> Option<SavedRecording> {
        self.ring.save(&period_ms, about)
    }

    fn handle_clock_set_back(&mut self, before_ms: i64) {
        if self.view.at_ms < before_ms {
            self.ring.shift_times_back(before_ms - self.view.at_ms);
        }
    }

    fn push_snapshot(&mut self, summary: FrameSummary) {
        let line = FrameLine {
            trace: take(&mut self.view.trace).into(),
            feed: PageFrame {
                frame: LiveFrame::Snapshot {
                    view: self.view.clone(),
                },
                same_tail: Vec::new(),
            },
            checks: self.checks.clone(),
        };
        self.ring.open.push(&line, summary);
        self.view.trace = line.trace.into();
    }

    /// Thins out the trace events of a frame. Returns whether any event was dropped.
    fn thin_trace(&mut self, trace: &mut Vec<TraceEvent>, at_ms: i64) -> bool {
        if !(0..WINDOW_MS).contains(&(at_ms - self.window_from_ms)) {
            (self.window_from_ms, self.window_events) = (at_ms, 0);
        }
        let count = trace.len();
        if self.window_events >= MAX_EVENTS_PER_WINDOW {
            trace.retain(is_of_election_or_fault);
        }
        self.window_events += count;
        trace.len() < count
    }

    /// Empties each node's `tail` (its last log entries) in `change` if it equals the one in the view. Returns the
    /// names of those nodes.
    fn drop_same_tails(&self, change: &mut Change) -> Vec<String> {
        let drop_same = |node: &mut NodeView| {
            let (old, new) = (self.view.node(&node.id)?.status.as_ref()?, node.status.as_mut()?);
            (old.tail == new.tail).then(|| {
                new.tail.clear();
                node.id.clone()
            })
        };
        change.nodes.iter_mut().filter_map(drop_same).collect()
    }
}

fn is_of_election_or_fault(event: &TraceEvent) -> bool {
    matches!(
        (event.kind, event.rpc.as_ref().map(|rpc| rpc.kind)),
        (EventKind::Role | EventKind::Vote | EventKind::Fault, _)
            | (_, Some(RpcKind::Vote | RpcKind::PreVote | RpcKind::Transfer))
    )
}

//! Validates the contents of a file. The page's figures expect data from a gateway: short lists, distinct keys, and
//! numbers whose sums do not overflow. This module checks those assumptions. It does not check Raft's rules, because a
//! recording is allowed to show a violation of them.

use wiber_protocol::{
    event::TraceEvent,
    status::{NodeStatus, STATUS_TERMS, TAIL_ENTRIES},
};

use super::{
    Caption, MAX_ELECTIONS, RecordingError,
    block::FrameLine,
    file::Head,
    limits::{MAX_BLOCK_FRAMES, MAX_FRAMES, MAX_MOMENTS, MAX_NODES},
};
use crate::{
    election::ElectionStory,
    invariants::{Invariant, InvariantsReport},
    view::{ClusterView, LiveFrame, MAX_CLUSTER_EVENTS, MAX_TRACE_EVENTS, NodeView, ProcessState},
};

/// Maximum length of a list that has no limit of its own.
const MAX_LIST_ITEMS: usize = 256;
const MAX_TEXT_BYTES: usize = 8_192;

const IMPLAUSIBLE_VALUES_ERROR: &str = "it has values that no cluster reports";

pub(super) fn require(holds: bool, otherwise: &'static str) -> Result<(), RecordingError> {
    holds.then_some(()).ok_or(RecordingError::Damaged(otherwise))
}

pub(super) fn check_head(head: &Head) -> Result<(), RecordingError> {
    let frames = head.times_ms.len();
    require(
        (1..=MAX_FRAMES).contains(&frames)
            && head.skipped < MAX_BLOCK_FRAMES
            && head.blocks.iter().all(|block| block.frames <= MAX_BLOCK_FRAMES)
            && head.blocks.iter().map(|block| block.frames).sum::<usize>() >= head.skipped + frames
            && head.times_ms.is_sorted()
            && are_valid_times_ms(&head.times_ms)
            && head.moments.len() <= MAX_MOMENTS
            && head.moments.is_sorted_by(|one, next| one.frame < next.frame)
            && head
                .moments
                .iter()
                .all(|moment| moment.frame < frames && is_valid_text(&moment.text))
            && head.marks.len() <= MAX_LIST_ITEMS
            && head
                .marks
                .iter()
                .all(|mark| mark.from_ms <= mark.to_ms && are_valid_times_ms(&[mark.from_ms, mark.to_ms])),
        "its list of frames contradicts itself",
    )?;
    let about = &head.about;
    require(
        is_valid_text(&about.title)
            && about.elections.len() <= MAX_ELECTIONS
            && about.elections.iter().all(is_valid_story)
            && about.lesson.as_ref().is_none_or(|lesson| {
                (1..=MAX_LIST_ITEMS).contains(&lesson.captions.len())
                    && lesson.captions.is_sorted_by_key(|caption| caption.frame)
                    && lesson
                        .captions
                        .iter()
                        .all(|caption| caption.frame < frames && is_valid_caption(caption))
            }),
        IMPLAUSIBLE_VALUES_ERROR,
    )
}

/// Checks the sizes and values in `line`, so that applying it to `before` takes bounded work.
pub(super) fn check_line(line: &FrameLine, before: &ClusterView) -> Result<(), RecordingError> {
    let (seq, nodes, removed, inner_events) = match &line.feed.frame {
        LiveFrame::Snapshot { view } => (view.seq, &view.nodes, 0, view.trace.len()),
        LiveFrame::Change { seq, change, .. } => {
            (*seq, &change.nodes, change.removed.len(), change.trace.len())
        }
    };
    if nodes.len().max(before.nodes.len()) > MAX_NODES {
        return Err(RecordingError::TooManyNodes);
    }
    require(
        are_valid_counts(&[seq])
            && removed.max(line.feed.same_tail.len()) <= MAX_NODES
            && inner_events == 0
            && line.trace.len() <= MAX_TRACE_EVENTS
            && nodes.iter().all(is_valid_node)
            && line.trace.iter().all(is_valid_event),
        IMPLAUSIBLE_VALUES_ERROR,
    )
}

/// Limits the number of nodes in the trace, because each node gets a lane in the timeline. The limit is higher than
/// `MAX_NODES`, because a trace also names removed nodes.
pub(super) fn check_lanes(lines: &[FrameLine]) -> Result<(), RecordingError> {
    let mut nodes = Vec::new();
    for event in lines.iter().flat_map(|line| &line.trace) {
        if !nodes.contains(&&event.node) {
            nodes.push(&event.node);
            require(nodes.len() <= 4 * MAX_NODES, IMPLAUSIBLE_VALUES_ERROR)?;
        }
    }
    Ok(())
}

/// Checks a fully assembled frame. These rules cannot be checked on a single line of the file.
pub(super) fn check_frame(
    view: &ClusterView,
    checks: Option<&InvariantsReport>,
) -> Result<(), RecordingError> {
    if view.nodes.len() > MAX_NODES {
        return Err(RecordingError::TooManyNodes);
    }
    let events = &view.cluster_events;
    let lights = checks.map_or(&[][..], |checks| &checks.lights);
    require(
        are_valid_times_ms(&[view.at_ms])
            && are_distinct(&view.nodes.iter().map(|node| &node.id).collect::<Vec<_>>())
            && events.len() <= MAX_CLUSTER_EVENTS
            && events.iter().is_sorted_by(|one, next| one.seq < next.seq)
            && events.iter().all(|event| {
                is_valid_text(&event.text)
                    && are_valid_times_ms(&[event.at_ms])
                    && are_valid_times_us(&[event.order])
            })
            && lights.len() <= Invariant::ALL.len()
            && (lights.iter().filter_map(|light| light.violation.as_ref())).all(|found| {
                found.nodes.len() <= MAX_NODES
                    && is_valid_text(&found.facts)
                    && are_valid_times_ms(&[found.at_ms])
            }),
        IMPLAUSIBLE_VALUES_ERROR,
    )
}

fn is_valid_node(node: &NodeView) -> bool {
    is_valid_name(&node.id)
        && are_valid_times_ms(node.status_at_ms.as_slice())
        && !matches!(node.process, ProcessState::Exited { at_ms, .. } if !are_valid_times_ms(&[at_ms]))
        && node.status.as_ref().is_none_or(is_valid_status)
}

fn is_valid_status(status: &NodeStatus) -> bool {
    let clock = &status.clock;
    let of_nodes = [
        status.peers.len(),
        status.members.len(),
        clock.peers.len(),
        clock.falsetickers.len(),
    ];
    is_valid_name(&status.id)
        && of_nodes.iter().all(|count| *count <= MAX_NODES)
        && status.voter_sets.len() <= 2
        && status.voter_sets.iter().all(|set| set.len() <= MAX_NODES)
        && status.tail.len() <= TAIL_ENTRIES
        && status.terms.len() <= STATUS_TERMS
        && status.warnings.len() <= MAX_LIST_ITEMS
        && status.warnings.iter().all(|text| is_valid_text(text))
        && status
            .faults
            .as_ref()
            .is_none_or(|faults| faults.injected.len() <= MAX_LIST_ITEMS)
        && are_valid_times_us(&[status.at_us, clock.cluster_us.unwrap_or(0)])
        && are_valid_counts(&[
            status.term,
            status.first_log_index,
            status.last_log_index,
            status.flushed_index,
            status.commit_index,
            status.applied_index,
        ])
        && status.tail.iter().all(|mark| are_valid_counts(&[mark.index]))
        && status
            .terms
            .iter()
            .all(|run| are_valid_counts(&[run.first_index, run.last_index]))
}

fn is_valid_event(event: &TraceEvent) -> bool {
    is_valid_name(&event.node)
        && are_valid_times_us(&[event.ts_us, event.corrected_us])
        && are_valid_counts(&[
            event.seq,
            event.lamport,
            event.log_index.unwrap_or(0),
            event.first_index.unwrap_or(0),
        ])
        && [&event.detail, &event.topic, &event.peer]
            .into_iter()
            .flatten()
            .all(|text| is_valid_text(text))
}

fn is_valid_caption(caption: &Caption) -> bool {
    caption.told.len() <= MAX_LIST_ITEMS
        && caption.logs.len() <= MAX_NODES
        && caption
            .logs
            .iter()
            .all(|log| log.messages.len().max(log.cut_from.len()) <= MAX_LIST_ITEMS)
}

fn is_valid_story(story: &ElectionStory) -> bool {
    are_valid_times_us(&[story.result.at_us, story.silence_us, story.took_us])
        && (1..=MAX_LIST_ITEMS).contains(&story.steps.len())
        && story.logs.len().max(story.unflushed.len()) <= MAX_LIST_ITEMS
        && story.logs.iter().all(|log| are_valid_counts(&[log.last_index]))
        && (story.steps.iter()).all(|step| {
            are_valid_times_us(&[step.at_us])
                && step.nodes.len() <= MAX_NODES
                && are_distinct(&step.nodes.iter().map(|node| &node.id).collect::<Vec<_>>())
                && step.nodes.iter().all(|node| is_valid_name(&node.id))
                && is_valid_name(&step.speech)
                && step.arrows.len() <= MAX_LIST_ITEMS
                && (step.nodes.iter()).all(|node| are_valid_counts(&[node.last_index.unwrap_or(0)]))
        })
}

fn are_distinct(names: &[&String]) -> bool {
    (0..names.len()).all(|at| !names[..at].contains(&names[at]))
}

fn is_valid_name(name: &str) -> bool {
    name.len() <= MAX_LIST_ITEMS
}

fn is_valid_text(text: &str) -> bool {
    text.len() <= MAX_TEXT_BYTES
}

fn are_valid_counts(numbers: &[u64]) -> bool {
    numbers.iter().all(|number| *number < 1 << 60)
}

/// Accepts about a thousand years on both sides of 1970, as does [`are_valid_times_ms`].
fn are_valid_times_us(times: &[i64]) -> bool {
    times.iter().all(|time| time.unsigned_abs() < 1 << 55)
}

fn are_valid_times_ms(times: &[i64]) -> bool {
    times.iter().all(|time| time.unsigned_abs() < 1 << 45)
}

//! Validates the contents of a file. The page's figures were written for a gateway's feed, so they rely on short lists,
//! distinct keys, and numbers whose sums do not overflow. Raft's rules are not checked here, because a recording may show a
//! violation of them.

use wiber_protocol::{
    event::TraceEvent,
    status::{NodeStatus, STATUS_TERMS, TAIL_ENTRIES},
};

use super::{
    Caption, MAX_ELECTIONS, Refusal,
    block::Line,
    file::Head,
    limits::{BLOCK_FRAMES, FRAMES, MOMENTS, NODES},
};
use crate::{
    election::ElectionStory,
    invariants::{Invariant, InvariantsReport},
    view::{ClusterView, LiveFrame, MAX_CLUSTER_EVENTS, NodeView, ProcessState, TRACE_EVENTS},
};

/// Maximum length of a list that has no limit of its own.
const ITEMS: usize = 256;
const TEXT_BYTES: usize = 8_192;

const IMPLAUSIBLE: &str = "it has values that no cluster reports";

pub(super) fn require(holds: bool, otherwise: &'static str) -> Result<(), Refusal> {
    holds.then_some(()).ok_or(Refusal::Damaged(otherwise))
}

pub(super) fn check_head(head: &Head) -> Result<(), Refusal> {
    let frames = head.times_ms.len();
    require(
        (1..=FRAMES).contains(&frames)
            && head.skipped < BLOCK_FRAMES
            && head.blocks.iter().all(|block| block.frames <= BLOCK_FRAMES)
            && head.blocks.iter().map(|block| block.frames).sum::<usize>() >= head.skipped + frames
            && head.times_ms.is_sorted()
            && are_ms(&head.times_ms)
            && head.moments.len() <= MOMENTS
            && head.moments.is_sorted_by(|one, next| one.frame < next.frame)
            && head
                .moments
                .iter()
                .all(|moment| moment.frame < frames && is_text(&moment.text))
            && head.marks.len() <= ITEMS
            && head
                .marks
                .iter()
                .all(|mark| mark.from_ms <= mark.to_ms && are_ms(&[mark.from_ms, mark.to_ms])),
        "its list of frames contradicts itself",
    )?;
    let about = &head.about;
    require(
        is_text(&about.title)
            && about.elections.len() <= MAX_ELECTIONS
            && about.elections.iter().all(is_story)
            && about.lesson.as_ref().is_none_or(|lesson| {
                (1..=ITEMS).contains(&lesson.captions.len())
                    && lesson.captions.is_sorted_by_key(|caption| caption.frame)
                    && lesson
                        .captions
                        .iter()
                        .all(|caption| caption.frame < frames && is_caption(caption))
            }),
        IMPLAUSIBLE,
    )
}

/// Checks the sizes and values in `line`, so that applying it to `before` takes bounded work.
pub(super) fn check_line(line: &Line, before: &ClusterView) -> Result<(), Refusal> {
    let (seq, nodes, removed, inner_events) = match &line.feed.frame {
        LiveFrame::Snapshot { view } => (view.seq, &view.nodes, 0, view.trace.len()),
        LiveFrame::Change { seq, change, .. } => {
            (*seq, &change.nodes, change.removed.len(), change.trace.len())
        }
    };
    if nodes.len().max(before.nodes.len()) > NODES {
        return Err(Refusal::TooManyNodes);
    }
    require(
        are_counts(&[seq])
            && removed.max(line.feed.same_tail.len()) <= NODES
            && inner_events == 0
            && line.trace.len() <= TRACE_EVENTS
            && nodes.iter().all(is_node)
            && line.trace.iter().all(is_event),
        IMPLAUSIBLE,
    )
}

/// Limits the number of nodes in the trace, because each gets a lane in the timeline. The limit is above `NODES`,
/// because a trace also names removed nodes.
pub(super) fn check_lanes(lines: &[Line]) -> Result<(), Refusal> {
    let mut nodes = Vec::new();
    for event in lines.iter().flat_map(|line| &line.trace) {
        if !nodes.contains(&&event.node) {
            nodes.push(&event.node);
            require(nodes.len() <= 4 * NODES, IMPLAUSIBLE)?;
        }
    }
    Ok(())
}

/// Checks the rules that cannot be checked on a single line.
pub(super) fn check_frame(view: &ClusterView, checks: Option<&InvariantsReport>) -> Result<(), Refusal> {
    if view.nodes.len() > NODES {
        return Err(Refusal::TooManyNodes);
    }
    let events = &view.cluster_events;
    let lights = checks.map_or(&[][..], |checks| &checks.lights);
    require(
        are_ms(&[view.at_ms])
            && are_distinct(&view.nodes.iter().map(|node| &node.id).collect::<Vec<_>>())
            && events.len() <= MAX_CLUSTER_EVENTS
            && events.iter().is_sorted_by(|one, next| one.seq < next.seq)
            && events
                .iter()
                .all(|event| is_text(&event.text) && are_ms(&[event.at_ms]) && are_us(&[event.order]))
            && lights.len() <= Invariant::ALL.len()
            && (lights.iter().filter_map(|light| light.violation.as_ref()))
                .all(|found| found.nodes.len() <= NODES && is_text(&found.facts) && are_ms(&[found.at_ms])),
        IMPLAUSIBLE,
    )
}

fn is_node(node: &NodeView) -> bool {
    is_name(&node.id)
        && are_ms(node.status_at_ms.as_slice())
        && !matches!(node.process, ProcessState::Exited { at_ms, .. } if !are_ms(&[at_ms]))
        && node.status.as_ref().is_none_or(is_status)
}

fn is_status(status: &NodeStatus) -> bool {
    let clock = &status.clock;
    let of_nodes = [
        status.peers.len(),
        status.members.len(),
        clock.peers.len(),
        clock.falsetickers.len(),
    ];
    is_name(&status.id)
        && of_nodes.iter().all(|count| *count <= NODES)
        && status.voter_sets.len() <= 2
        && status.voter_sets.iter().all(|set| set.len() <= NODES)
        && status.tail.len() <= TAIL_ENTRIES
        && status.terms.len() <= STATUS_TERMS
        && status.warnings.len() <= ITEMS
        && status.warnings.iter().all(|text| is_text(text))
        && status
            .faults
            .as_ref()
            .is_none_or(|faults| faults.injected.len() <= ITEMS)
        && are_us(&[status.at_us, clock.cluster_us.unwrap_or(0)])
        && are_counts(&[
            status.term,
            status.first_log_index,
            status.last_log_index,
            status.flushed_index,
            status.commit_index,
            status.applied_index,
        ])
        && status.tail.iter().all(|mark| are_counts(&[mark.index]))
        && status
            .terms
            .iter()
            .all(|run| are_counts(&[run.first_index, run.last_index]))
}

fn is_event(event: &TraceEvent) -> bool {
    is_name(&event.node)
        && are_us(&[event.ts_us, event.corrected_us])
        && are_counts(&[
            event.seq,
            event.lamport,
            event.log_index.unwrap_or(0),
            event.first_index.unwrap_or(0),
        ])
        && [&event.detail, &event.topic, &event.peer]
            .into_iter()
            .flatten()
            .all(|text| is_text(text))
}

fn is_caption(caption: &Caption) -> bool {
    caption.told.len() <= ITEMS
        && caption.logs.len() <= NODES
        && caption
            .logs
            .iter()
            .all(|log| log.messages.len().max(log.cut_from.len()) <= ITEMS)
}

fn is_story(story: &ElectionStory) -> bool {
    are_us(&[story.result.at_us, story.silence_us, story.took_us])
        && (1..=ITEMS).contains(&story.steps.len())
        && (story.steps.iter())
            .all(|step| are_us(&[step.at_us]) && step.nodes.len().max(step.arrows.len()) <= ITEMS)
}

fn are_distinct(names: &[&String]) -> bool {
    (0..names.len()).all(|at| !names[..at].contains(&names[at]))
}

fn is_name(name: &str) -> bool {
    name.len() <= ITEMS
}

fn is_text(text: &str) -> bool {
    text.len() <= TEXT_BYTES
}

fn are_counts(numbers: &[u64]) -> bool {
    numbers.iter().all(|number| *number < 1 << 60)
}

/// Accepts about a thousand years on both sides of 1970, as does [`are_ms`].
fn are_us(times: &[i64]) -> bool {
    times.iter().all(|time| time.unsigned_abs() < 1 << 55)
}

fn are_ms(times: &[i64]) -> bool {
    times.iter().all(|time| time.unsigned_abs() < 1 << 45)
}

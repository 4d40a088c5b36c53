//! Compares the measured clock offsets with the actual ones, and checks whether the error bounds were correct.
//!
//! The actual offset is known only between nodes on the same machine: they read the same clock, and only injected
//! faults make them differ.

use std::{collections::VecDeque, fmt::Write};

use wiber_api::{view::NodeView, words::group_digits};
use wiber_protocol::status::ClockPeer;

/// Maximum number of estimates that the page keeps for each pair of nodes. Beyond that, the oldest estimate is dropped.
pub const MAX_SAMPLES: usize = 60;
/// The largest error that fits into the diagram, as a multiple of the error bound. Larger errors are drawn at the edge.
pub const MAX_DRAWN_ERROR: f64 = 1.6;
/// The dots are spread over this many rows, so that dots with equal errors do not hide each other.
const LANES: u64 = 5;

/// The error of one estimated clock offset.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Sample {
    /// The error of the estimated offset, as a multiple of the error bound. The bound was correct if this value is
    /// between −1 and 1.
    pub error: f64,
    /// The number of clock probes that the peer had answered when the estimate was made. It serves as the estimate's
    /// id.
    pub answer: u64,
}

impl Sample {
    pub fn is_inside(self) -> bool {
        self.error.abs() <= 1.0
    }

    /// Returns the error of the newest estimate of the peer's clock offset, or `None` if the actual offset is not
    /// known.
    pub fn from_peer(peer: &ClockPeer) -> Option<Self> {
        let (estimate_ms, bound_ms, truth_ms) = (peer.offset_ms?, peer.error_bound_ms?, peer.truth_ms?);
        let error_ms = estimate_ms - truth_ms;
        let error = if bound_ms > 0.0 {
            error_ms / bound_ms
        } else if error_ms == 0.0 {
            0.0
        } else {
            error_ms.signum() * f64::INFINITY
        };
        Some(Self {
            error,
            answer: peer.answered,
        })
    }
}

/// One node's estimates of another node's clock.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Pair {
    /// The name of the measuring node.
    pub by: String,
    /// The name of the node whose clock is measured.
    pub of: String,
    /// The number of estimates that were compared with the actual offset.
    pub checked: u64,
    /// The number of compared estimates that were within their error bound of the actual offset.
    pub inside: u64,
    /// The newest estimates that this page has received, oldest first, at most [`MAX_SAMPLES`].
    pub samples: VecDeque<Sample>,
}

impl Pair {
    pub fn name(&self) -> String {
        format!("{} of {}", self.by, self.of)
    }
}

/// The checked estimates for all pairs of nodes whose actual clock offset is known.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct BoundChecks {
    pub pairs: Vec<Pair>,
}

impl BoundChecks {
    /// Returns the checks in `before`, updated with any new clock estimates in `nodes`.
    pub fn from_nodes(nodes: &[NodeView], before: Option<&Self>) -> Self {
        let mut pairs = Vec::new();
        for node in nodes {
            for peer in node.status.iter().flat_map(|status| &status.clock.peers) {
                if peer.truth_checked == 0 {
                    continue;
                }
                let seen = before.and_then(|before| before.pair(&node.id, &peer.id));
                let mut samples = seen.map_or_default(|pair| pair.samples.clone());
                if let Some(sample) = Sample::from_peer(peer).filter(|_| node.live) {
                    add_sample(&mut samples, sample);
                }
                pairs.push(Pair {
                    by: node.id.clone(),
                    of: peer.id.clone(),
                    checked: peer.truth_checked,
                    inside: peer.truth_inside,
                    samples,
                });
            }
        }
        Self { pairs }
    }

    pub fn pair(&self, by: &str, of: &str) -> Option<&Pair> {
        self.pairs.iter().find(|pair| pair.by == by && pair.of == of)
    }

    /// Returns a sentence that says whether the error bounds of all checked estimates were correct.
    pub fn summary(&self) -> String {
        let checked: u64 = self.pairs.iter().map(|pair| pair.checked).sum();
        let inside: u64 = self.pairs.iter().map(|pair| pair.inside).sum();
        match (checked, checked.saturating_sub(inside)) {
            (0, _) => "The actual offset is known only between nodes on the same machine.".to_owned(),
            (_, 0) => format!(
                "Yes: in all {} estimates the actual offset was within the bound.",
                group_digits(checked)
            ),
            (_, outside) => format!(
                "No: in {} of {} estimates the actual offset was outside the bound.",
                group_digits(outside),
                group_digits(checked)
            ),
        }
    }
}

fn add_sample(samples: &mut VecDeque<Sample>, sample: Sample) {
    match samples.back() {
        Some(last) if last.answer == sample.answer => return,
        // The count of answered probes has gone down, which means that the node has restarted its measurements. Drop
        // the old estimates.
        Some(last) if last.answer > sample.answer => samples.clear(),
        _ => {}
    }
    if samples.len() == MAX_SAMPLES {
        samples.pop_front();
    }
    samples.push_back(sample);
}

/// Returns where a [`Sample::error`] is drawn, in percent of the diagram's width.
pub fn strip_x(error: f64) -> f64 {
    50.0 + 50.0 * (error / MAX_DRAWN_ERROR).clamp(-1.0, 1.0)
}

/// Returns an SVG path with one dot per estimate. If `inside` is true, draws the estimates that were within their error
/// bound. Otherwise draws the estimates that were outside it. The path fits a box of 100 by 100.
pub fn dots(samples: &VecDeque<Sample>, inside: bool) -> String {
    let mut path = String::new();
    for sample in samples.iter().filter(|sample| sample.is_inside() == inside) {
        #[expect(clippy::cast_precision_loss, reason = "one of a handful of lanes")]
        let y = 20.0 + 60.0 * (sample.answer * 2 % LANES) as f64 / (LANES - 1) as f64;
        // Writing to a string cannot fail.
        let _ = write!(path, "M{:.1} {y:.0}h0", strip_x(sample.error));
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::{clocks_agree, unsynchronised};

    fn set_answered_probes(nodes: &mut [NodeView], answered: u64) {
        for node in nodes {
            for peer in node.status.iter_mut().flat_map(|status| &mut status.clock.peers) {
                peer.answered = answered;
            }
        }
    }

    fn sample_answer_numbers(checks: &BoundChecks) -> Vec<u64> {
        let pair = checks.pair("n1", "n2").expect("its actual offset is known");
        pair.samples.iter().map(|sample| sample.answer).collect()
    }

    #[test]
    fn an_estimate_is_added_once_and_the_oldest_are_dropped() {
        let mut nodes = clocks_agree();
        let mut checks = BoundChecks::from_nodes(&nodes, None);
        assert_eq!(
            BoundChecks::from_nodes(&nodes, Some(&checks)),
            checks,
            "nothing new"
        );
        for count in 600..700 {
            set_answered_probes(&mut nodes, count);
            checks = BoundChecks::from_nodes(&nodes, Some(&checks));
        }
        let kept = sample_answer_numbers(&checks);
        assert_eq!(
            (kept.len(), kept[0], kept[MAX_SAMPLES - 1]),
            (MAX_SAMPLES, 640, 699)
        );
    }

    #[test]
    fn a_restart_of_the_measurements_drops_the_old_samples() {
        let mut nodes = clocks_agree();
        let before = BoundChecks::from_nodes(&nodes, None);
        set_answered_probes(&mut nodes, 3);
        assert_eq!(
            sample_answer_numbers(&BoundChecks::from_nodes(&nodes, Some(&before))),
            [3]
        );
    }

    #[test]
    fn the_summary_counts_every_estimate() {
        let mut nodes = clocks_agree();
        let summary = |nodes: &[NodeView]| BoundChecks::from_nodes(nodes, None).summary();
        assert_eq!(
            summary(&nodes),
            "Yes: in all 3,588 estimates the actual offset was within the bound."
        );
        if let Some(status) = &mut nodes[0].status {
            status.clock.peers[0].truth_inside -= 2;
        }
        assert!(summary(&nodes).starts_with("No: in 2 of 3,588"));
        assert!(summary(&unsynchronised()).starts_with("The actual offset is known only"));
    }

    #[test]
    fn an_error_is_measured_in_error_bounds() {
        let peer = |offset_ms, error_bound_ms| ClockPeer {
            offset_ms: Some(offset_ms),
            error_bound_ms: Some(error_bound_ms),
            truth_ms: Some(5.0),
            ..ClockPeer::default()
        };
        let sample = |peer: &ClockPeer| Sample::from_peer(peer).expect("the actual offset is known");
        assert!((sample(&peer(5.1, 0.2)).error - 0.5).abs() < 1e-9);
        assert!(sample(&peer(5.2, 0.201)).is_inside());
        assert!(!sample(&peer(4.7, 0.2)).is_inside());
        assert!(
            sample(&peer(5.0, 0.0)).is_inside(),
            "an exact estimate with a bound of zero"
        );
        assert_eq!(Sample::from_peer(&ClockPeer::default()), None);
    }

    #[test]
    fn dots_inside_and_outside_the_bound_are_separate_paths() {
        let samples = [(0.0, 1), (1.2, 2), (9.0, 3)].map(|(error, answer)| Sample { error, answer });
        assert_eq!(dots(&samples.into(), true), "M50.0 50h0");
        assert_eq!(dots(&samples.into(), false), "M87.5 80h0M100.0 35h0");
    }
}

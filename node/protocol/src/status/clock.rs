//! The clock section of a node's status: the machine's clock, cluster time and the Lamport clock
//! (`docs/topics/time.md`).

use serde::{Deserialize, Serialize};

/// The state of a node's clocks at the status's `at_us`. A measured value differs from the true value by at most its
/// error bound.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClockStatus {
    pub lamport: u64,
    /// The Lamport time at which this process started. It is 0 with a new data folder. Otherwise it is the upper bound
    /// that the previous process stored for its own Lamport times. `null` for nodes of older versions.
    #[serde(default)]
    pub lamport_start: Option<u64>,
    /// How many messages were received at a Lamport time that was not later than their sending time. This happens
    /// only after a peer sent an implausible Lamport time or this node's Lamport clock has failed.
    #[serde(default)]
    pub lamport_violations: u64,
    /// This machine's clock minus cluster time, in milliseconds. `null` while unsynchronised.
    pub offset_ms: Option<f64>,
    /// Maximum difference between this node's cluster time and that of a majority of nodes, in milliseconds. `null`
    /// while unsynchronised.
    pub error_bound_ms: Option<f64>,
    /// How much faster this machine's clock runs than the voters' clocks on average, in parts per million. `null` until
    /// it is measured.
    pub drift_ppm: Option<f64>,
    pub state: ClockState,
    /// The reason why the node is unsynchronised, or a warning about cluster time, as one sentence.
    #[serde(default)]
    pub reason: Option<String>,
    /// Cluster time at `at_us`, in microseconds since the Unix epoch. `null` before the node has a cluster time.
    #[serde(default)]
    pub cluster_us: Option<i64>,
    /// The clocks that contradict a majority of clocks. This node's own clock may be among them.
    #[serde(default)]
    pub falsetickers: Vec<Falseticker>,
    /// Maximum error of a machine clock, in milliseconds. A clock with a larger error counts as wrong.
    #[serde(default)]
    pub tolerance_ms: f64,
    /// The range in which the correct time lies according to the majority, as offsets from this machine's clock. `null`
    /// if no majority agrees.
    #[serde(default)]
    pub agreement: Option<OffsetRange>,
    /// This node's measurements of every other node's clock.
    #[serde(default)]
    pub peers: Vec<ClockPeer>,
    /// The injected error of this machine's clock, or `null` if there is none.
    #[serde(default)]
    pub injected: Option<InjectedFault>,
    /// Whether the admin port accepts `POST /faults/clock`.
    #[serde(default)]
    pub faults_allowed: bool,
    /// The number of times that this machine's clock jumped since the process started: it was set, or the machine
    /// slept.
    #[serde(default)]
    pub clock_steps: u64,
    /// The number of times that cluster time was set since the process started.
    #[serde(default)]
    pub cluster_steps: u64,
}

/// Whether cluster time is reliable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ClockState {
    /// Cluster time has no error bound. It is this machine's own clock or an old estimate.
    #[default]
    Unsynchronised,
    /// A majority of clocks agrees, and `error_bound_ms` is valid.
    Synchronised,
}

impl ClockState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unsynchronised => "unsynchronised",
            Self::Synchronised => "synchronised",
        }
    }
}

/// A clock that contradicts the majority.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Falseticker {
    pub id: String,
    /// How far this clock is ahead of the middle of the agreeing clocks, in milliseconds.
    pub off_ms: f64,
    /// The explanation of the contradiction, as one sentence.
    pub reason: String,
}

/// A range of clock offsets in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OffsetRange {
    pub from_ms: f64,
    pub to_ms: f64,
}

/// A node's measurements of another node's clock.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ClockPeer {
    pub id: String,
    pub state: ProbeState,
    /// The peer's machine clock minus this machine's clock at `at_us`, in milliseconds. `null` without a measurement.
    pub offset_ms: Option<f64>,
    pub error_bound_ms: Option<f64>,
    /// The peer's reading of cluster time minus this node's reading, in milliseconds.
    pub cluster_offset_ms: Option<f64>,
    /// The network round trip of the best recent probe, in milliseconds.
    pub delay_ms: Option<f64>,
    /// How much faster the peer's clock runs than this machine's clock, in parts per million, measured over the last
    /// minute.
    pub drift_ppm: Option<f64>,
    /// The error bound of `drift_ppm`.
    pub drift_bound_ppm: Option<f64>,
    /// The time since the peer's last answer, in milliseconds.
    pub age_ms: Option<u64>,
    /// The current interval between probes, in milliseconds.
    pub interval_ms: u64,
    pub sent: u64,
    pub answered: u64,
    /// The number of refused answers: they had impossible times or matched no request.
    pub refused: u64,
    /// The number of times that the measurements were discarded because the peer restarted, or because its clock jumped
    /// or changed its rate.
    pub restarts: u64,
    /// How strongly the peer is suspected to have failed (phi). At 3, only 1 in 1,000 live peers would be silent for so
    /// long.
    pub suspicion: Option<f64>,
    /// The true clock offset when the peer last answered, to check the measured one. `null` unless both nodes run on
    /// the same machine.
    pub truth_ms: Option<f64>,
    /// How many measurements of the peer's clock were checked against its true offset, `truth_ms`.
    pub truth_checked: u64,
    /// How many of the measurements in `truth_checked` matched the true offset within their error bound.
    pub truth_inside: u64,
}

/// The state of the measurements of a peer's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
#[serde(rename_all = "lowercase")]
pub enum ProbeState {
    /// The peer has not answered yet.
    #[default]
    Unknown,
    /// The peer answers, and its clock does not contradict a majority of clocks.
    Good,
    /// The peer answers, and its clock contradicts the majority.
    False,
    /// The peer has stopped answering.
    Silent,
}

impl ProbeState {
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Good => "good",
            Self::False => "false",
            Self::Silent => "silent",
        }
    }
}

/// The injected error of a node's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct InjectedFault {
    pub skew_ms: f64,
    pub drift_ppm: f64,
    /// The total error at `at_us`, in milliseconds: `skew_ms` plus the effect of the drift so far.
    pub offset_ms: f64,
}

/// The request body of `POST /faults/clock`, which injects a clock error. A missing field keeps its current value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClockFault {
    /// Sets the node's clock this many milliseconds ahead of the machine's clock, or behind if negative. This discards
    /// any error that an earlier drift has accumulated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skew_ms: Option<f64>,
    /// How much faster the node's clock runs than the machine's clock from now on, in parts per million.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drift_ppm: Option<f64>,
}

/// Maximum skew in milliseconds: ten days. A request with a larger skew is refused.
pub const MAX_SKEW_MS: f64 = 864_000_000.0;
/// Maximum drift in parts per million. A request with a larger drift is refused.
pub const MAX_DRIFT_PPM: f64 = 1_000.0;

impl ClockFault {
    /// Refuses a request that sets no value, or that sets a value beyond its limit.
    pub fn check(&self) -> Result<(), String> {
        if self.skew_ms.is_none() && self.drift_ppm.is_none() {
            return Err("set skew_ms, drift_ppm or both".to_owned());
        }
        check_magnitude("skew_ms", self.skew_ms, MAX_SKEW_MS)?;
        check_magnitude("drift_ppm", self.drift_ppm, MAX_DRIFT_PPM)
    }
}

fn check_magnitude(name: &str, value: Option<f64>, most: f64) -> Result<(), String> {
    match value {
        Some(value) if value.is_nan() || value.abs() > most => {
            Err(format!("{name} must be from -{most} to {most}, not {value}"))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_fault_beyond_its_limits_is_refused() {
        let fault = |skew_ms, drift_ppm| ClockFault { skew_ms, drift_ppm }.check();
        assert_eq!(fault(Some(-5_000.0), Some(30.0)), Ok(()));
        assert_eq!(fault(None, Some(0.0)), Ok(()));
        assert_eq!(fault(None, None).unwrap_err(), "set skew_ms, drift_ppm or both");
        let error = fault(None, Some(1_000.5)).unwrap_err();
        assert_eq!(error, "drift_ppm must be from -1000 to 1000, not 1000.5");
        assert!(
            fault(Some(f64::NAN), None)
                .unwrap_err()
                .starts_with("skew_ms must be")
        );
    }

    #[test]
    fn a_document_of_an_older_node_is_accepted() {
        let old = r#"{"lamport":7,"offset_ms":null,"error_bound_ms":null,"drift_ppm":null,"state":"unsynchronised"}"#;
        let clock: ClockStatus = serde_json::from_str(old).unwrap();
        assert_eq!((clock.lamport, clock.state), (7, ClockState::Unsynchronised));
    }
}

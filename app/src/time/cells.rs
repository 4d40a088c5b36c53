//! Pure functions that format the cells of the table of clock offsets. Each cell shows one node's measurement of
//! another node's clock.

use wiber_api::{
    node_state::Colour,
    words::{NBSP, age, group_digits, millis, offset_and_bound, offset_parts, signed},
};
use wiber_protocol::status::{ClockPeer, ProbeState};

/// One node's measurement of another node's clock, as text. An unknown offset is a dash. Other unknown
/// values are empty strings.
#[derive(Clone, Debug, PartialEq)]
pub struct Cell {
    pub state: ProbeState,
    /// The colour in which the offset is drawn.
    pub colour: Colour,
    /// The offset and its error bound in milliseconds: `+0.012` and `± 0.014`.
    pub offset: (String, String),
    /// The actual offset; empty if it is not known.
    pub truth: String,
    pub delay: String,
    pub drift: String,
    pub age: String,
    /// How strongly the measuring node suspects that the other node has failed.
    pub phi: String,
    /// The tooltip: the offset, the state of the measurement and the probe counters.
    pub title: String,
}

impl Default for Cell {
    fn default() -> Self {
        Self::from_peer(&ClockPeer::default(), false)
    }
}

impl Cell {
    pub fn from_peer(peer: &ClockPeer, is_outvoted: bool) -> Self {
        let written = |text: Option<String>| text.unwrap_or_default();
        Self {
            state: peer.state,
            colour: if is_outvoted || peer.state == ProbeState::False {
                Colour::Alarm
            } else {
                Colour::Plain
            },
            offset: peer.offset_ms.zip(peer.error_bound_ms).map_or_else(
                || ("–".to_owned(), String::new()),
                |(offset_ms, bound_ms)| offset_parts(offset_ms, bound_ms),
            ),
            // The actual offset has no error bound, because it is known exactly.
            truth: written(peer.truth_ms.map(|ms| format!("actual {}", signed(ms, 3)))),
            delay: written(peer.delay_ms.map(|ms| format!("rtt {}", millis(ms)))),
            drift: written(drift_text(peer.drift_ppm, peer.drift_bound_ppm)),
            age: written(peer.age_ms.map(|ms| format!("{} ago", age(ms)))),
            phi: written(phi(peer.suspicion)),
            title: title(peer),
        }
    }
}

/// Formats a clock drift with its error bound: `+0.1 ± 0.3 ppm`. Returns `None` if the drift is not known.
pub fn drift_text(drift_ppm: Option<f64>, bound_ppm: Option<f64>) -> Option<String> {
    let drift = signed(drift_ppm?, 1);
    Some(match bound_ppm {
        Some(bound) => format!("{drift} ±{NBSP}{bound:.1}{NBSP}ppm"),
        None => format!("{drift}{NBSP}ppm"),
    })
}

fn title(peer: &ClockPeer) -> String {
    let measured = peer.offset_ms.zip(peer.error_bound_ms).map_or_else(
        || "not measured".to_owned(),
        |(offset_ms, bound_ms)| offset_and_bound(offset_ms, bound_ms),
    );
    let mut title = format!(
        "{measured}, {}. {} probes sent, {} answered, {} answers rejected",
        state_word(peer.state),
        group_digits(peer.sent),
        group_digits(peer.answered),
        group_digits(peer.refused)
    );
    if peer.interval_ms > 0 {
        title = format!("{title}; one probe every {}", age(peer.interval_ms));
    }
    if peer.restarts > 0 {
        title = format!(
            "{title}; measurements restarted {} times",
            group_digits(peer.restarts)
        );
    }
    title
}

pub fn state_word(state: ProbeState) -> &'static str {
    match state {
        ProbeState::Unknown => "unknown",
        ProbeState::Good => "good",
        ProbeState::False => "false",
        ProbeState::Silent => "silent",
    }
}

pub fn state_colour(state: ProbeState) -> Colour {
    match state {
        ProbeState::Good => Colour::Plain,
        ProbeState::False => Colour::Alarm,
        ProbeState::Unknown | ProbeState::Silent => Colour::Quiet,
    }
}

/// Formats the suspicion level φ with one decimal. A higher φ means that a node has more likely failed.
pub fn phi(suspicion: Option<f64>) -> Option<String> {
    suspicion.map(|phi| {
        if phi >= 99.95 {
            "φ over 100".to_owned()
        } else {
            format!("φ {phi:.1}")
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::{one_wrong_clock, unsynchronised};

    fn plain(text: &str) -> String {
        text.replace(NBSP, " ")
    }

    #[test]
    fn a_measurement_is_shown_with_the_actual_offset_and_its_details() {
        let nodes = one_wrong_clock();
        let status = nodes[0].status.as_ref().expect("it is live");
        let cell = Cell::from_peer(&status.clock.peers[1], true);
        let (offset, bound) = cell.offset.clone();
        assert_eq!((offset.as_str(), plain(&bound)), ("+4,999.994", "± 0.011".into()));
        assert_eq!(cell.truth, "actual +5,000.000");
        assert_eq!(cell.delay, "rtt 0.021");
        assert_eq!(plain(&cell.drift), "−0.1 ± 0.3 ppm");
        assert_eq!(plain(&cell.age), "0.4 s ago");
        assert_eq!(state_word(cell.state), "false");
        assert!(cell.title.contains("598 answered"), "{}", cell.title);
    }

    #[test]
    fn unknown_values_are_empty() {
        let nodes = unsynchronised();
        let status = nodes[0].status.as_ref().expect("it is live");
        let cell = Cell::from_peer(&status.clock.peers[0], false);
        assert_eq!(cell.offset.0, "–");
        assert!(cell.truth.is_empty() && cell.phi.is_empty());
        assert!(cell.delay.is_empty() && cell.drift.is_empty() && cell.age.is_empty());
        assert!(cell.title.starts_with("not measured, unknown"), "{}", cell.title);
    }

    #[test]
    fn suspicion_has_one_decimal_and_an_upper_limit() {
        assert_eq!(phi(Some(0.24)).as_deref(), Some("φ 0.2"));
        assert_eq!(phi(Some(1e9)).as_deref(), Some("φ over 100"));
        assert_eq!(phi(None), None);
    }
}

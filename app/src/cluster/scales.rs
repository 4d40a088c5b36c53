//! The cells of a node's row that show its clock, its flush latency and its round trips. All rows use the same scales.

use leptos::prelude::*;
use wiber_api::{
    view::NodeView,
    words::{clock_difference, error_bound, group_digits, millis, offset_and_bound, signed},
};
use wiber_protocol::status::{ClockState, ClockStatus, Role};

use crate::{
    past::href_unless_recording,
    prefix::prefixed,
    reactive::{derived, memo},
    ui::{
        glossary::{Word, explained_text},
        percent,
    },
};

/// The latency at the left end of the latency scale, in milliseconds. The scale is logarithmic.
const LATENCY_MIN_MS: f64 = 0.01;
/// The latency scale covers this many powers of ten, from 0.01 ms to 100 ms.
const LATENCY_DECADES: f64 = 4.0;
/// Clock offsets up to this value, in milliseconds, are drawn on a linear scale, and larger ones on a logarithmic
/// scale.
const CLOCK_LINEAR_MS: f64 = 0.001;
/// The logarithmic part of the clock scale covers this many powers of ten, from 1 µs to 1 s.
const CLOCK_DECADES: f64 = 6.0;

/// Returns the position of a latency on the latency scale, in percent.
pub fn latency_x(ms: f64) -> f64 {
    let decades = (ms.max(LATENCY_MIN_MS) / LATENCY_MIN_MS).log10();
    (100.0 * decades / LATENCY_DECADES).min(100.0)
}

/// Returns the position of a clock offset on the clock scale, in percent. The scale never changes, so that clocks can
/// be compared.
pub fn clock_x(offset_ms: f64) -> f64 {
    let decades = (1.0 + offset_ms.abs() / CLOCK_LINEAR_MS)
        .log10()
        .min(CLOCK_DECADES);
    50.0 + 50.0 * offset_ms.signum() * decades / CLOCK_DECADES
}

/// Formats the offset of a clock from cluster time, with its error bound. Returns `None` if the offset was never
/// measured.
pub fn clock_offset_text(clock: &ClockStatus) -> Option<String> {
    Some(match (clock.offset_ms?, clock.error_bound_ms) {
        // An offset of a second or more is written in seconds, because the cell is narrow.
        (offset_ms, Some(bound_ms)) if offset_ms.abs() >= 1_000.0 => {
            let sign = if offset_ms < 0.0 { '−' } else { '+' };
            format!("{sign}{} {}", clock_difference(offset_ms), error_bound(bound_ms))
        }
        (offset_ms, Some(bound_ms)) => offset_and_bound(offset_ms, bound_ms),
        (offset_ms, None) => format!("{}\u{a0}ms, unbounded", signed(offset_ms, 3)),
    })
}

fn clock_agreement(clock: &ClockStatus, is_outvoted: bool) -> &'static str {
    match clock.state {
        _ if is_outvoted => "outvoted",
        ClockState::Synchronised => "agrees",
        ClockState::Unsynchronised => "not synchronised",
    }
}

#[component]
pub fn ClockAxis() -> impl IntoView {
    view! {
        <div class="scale-axis clock-axis">
            <span class="axis-name">{explained_text("[Lamport time]; [clock] error", &[Word::Lamport, Word::ClusterTime])}</span>
            <div class="clock-ticks" aria-hidden="true">
                {[(-1_000.0, "−s"), (-1.0, "−ms"), (0.0, "0"), (1.0, "ms"), (1_000.0, "s")]
                    .map(|(ms, text)| {
                        view! {
                            <span
                                class="axis-tick"
                                class:first={ms < -1.0}
                                class:last={ms > 1.0}
                                style:--x=percent(clock_x(ms))
                            >
                                {text}
                            </span>
                        }
                    })}
            </div>
        </div>
    }
}

#[component]
pub fn LatencyAxis() -> impl IntoView {
    view! {
        <div class="scale-axis latency-axis">
            <span class="axis-name">
                {explained_text("[disk] and network, [in ms]; [suspicion φ]", &[Word::Flush, Word::Percentile, Word::Phi])}
            </span>
            <div class="latency-ticks" aria-hidden="true">
                {[(0.01, "0.01"), (0.1, ""), (1.0, "1"), (10.0, ""), (100.0, "100")]
                    .map(|(ms, text)| {
                        view! {
                            <span class="axis-tick" style:--x=percent(latency_x(ms))>
                                {text}
                            </span>
                        }
                    })}
            </div>
        </div>
    }
}

/// Returns a note that explains why the node's Lamport time jumped at its restart, or `None` if it did not jump.
pub fn lamport_jump_note(clock: &wiber_protocol::status::ClockStatus) -> Option<String> {
    let start = group_digits(clock.lamport_start.filter(|start| *start > 0)?);
    Some(format!(
        "The Lamport time jumped to {start} at this node’s restart, so that no number is used twice. The other nodes then jump, too."
    ))
}

/// The cell with a node's Lamport time and the offset of its clock from cluster time. The cell shows no offset until
/// one has been measured.
#[component]
pub fn ClockCell(node: Memo<NodeView>, outvoted: Memo<Vec<String>>) -> impl IntoView {
    let clock = memo(move || node.read().live_status().map(|status| status.clock.clone()));
    let interval = memo(move || {
        clock.read().as_ref().and_then(|clock| {
            let (offset, bound) = (clock.offset_ms?, clock.error_bound_ms.unwrap_or(0.0));
            Some((clock_x(offset), clock_x(offset - bound), clock_x(offset + bound)))
        })
    });
    let agreement = derived(move || {
        let is_outvoted = node.with(|node| outvoted.with(|outvoted| outvoted.contains(&node.id)));
        clock.with(|clock| {
            clock
                .as_ref()
                .map_or("offline", |clock| clock_agreement(clock, is_outvoted))
        })
    });
    let jump = derived(move || clock.read().as_ref().and_then(lamport_jump_note));
    let word = derived(move || match agreement.get() {
        "outvoted" => "! wrong clock, outvoted",
        other => other,
    });
    view! {
        <div class="cell clock" data-clock-state=agreement>
            <span class="lab">"Lamport"</span>
            <span class="num lamport" title=jump hidden=move || clock.read().is_none()>{derived(move || clock.read().as_ref().map(|clock| group_digits(clock.lamport)))}</span>
            <span class="track" hidden=move || interval.get().is_none() aria-hidden="true">
                <i class="track-zero"></i>
                <i
                    class="track-span"
                    style:left=move || percent(interval.get().map_or(0.0, |interval| interval.1))
                    style:width=move || percent(interval.get().map_or(0.0, |interval| interval.2 - interval.1))
                ></i>
                <i class="track-dot" style:left=move || percent(interval.get().map_or(0.0, |interval| interval.0))></i>
            </span>
            <a class="clock-words" href=href_unless_recording(prefixed("/time"))>
                <span class="num">
                    {derived(move || clock.with(|clock| clock.as_ref().and_then(clock_offset_text)).unwrap_or_default())}
                </span>
                <span class="clock-verdict small">{word}</span>
            </a>
        </div>
    }
    .into_any()
}

/// One measurement in the latency cell: the flush latency, or the round trip to one peer.
#[derive(Clone, Debug, PartialEq)]
struct Latency {
    name: String,
    /// The latency that the cell's dot shows, in milliseconds: the median flush latency or the round trip.
    from_ms: Option<f64>,
    /// The 99th percentile of the flush latency, in milliseconds. The cell draws a line from the dot to this latency.
    /// `None` for a round trip.
    to_ms: Option<f64>,
    /// The text that is shown if there is no measured latency.
    instead: &'static str,
    alarm: bool,
    /// The failure detector's suspicion level φ for the peer. A higher value means that the peer has more likely
    /// failed.
    phi: Option<f64>,
}

fn latencies(node: &NodeView) -> Vec<Latency> {
    let Some(status) = node.live_status() else {
        return Vec::new();
    };
    let ms = |us: Option<u64>| us.map(|us| f64::from(u32::try_from(us).unwrap_or(u32::MAX)) / 1_000.0);
    let fsync = Latency {
        name: "fsync".into(),
        // For a slow disk, show the flush latency that was found to be slow, instead of the percentiles. The
        // percentiles cover 1,024 flushes, so they would still look healthy while the page says "slow disk".
        from_ms: ms(node.slow_flush_us.map(u64::from).or(status.storage.fsync_p50_us)),
        to_ms: ms(status.storage.fsync_p99_us).filter(|_| node.slow_flush_us.is_none()),
        instead: "none yet",
        alarm: false,
        phi: None,
    };
    let peers = status.peers.iter().map(|peer| Latency {
        name: format!("to {}", peer.id),
        from_ms: wiber_api::view::round_trip_ms(status, peer).filter(|_| peer.connected),
        to_ms: None,
        phi: peer.suspicion,
        instead: if peer.connected {
            "not measured"
        } else {
            "no connection"
        },
        // Only the leader must reach every node, so a lost connection between two followers raises no alarm.
        alarm: !peer.connected && status.role == Role::Leader,
    });
    std::iter::once(fsync).chain(peers).collect()
}

/// The cell that shows the round trip to each peer, and the flush latency (median and 99th percentile).
#[component]
pub fn LatencyCell(node: Memo<NodeView>, slow_disks: Memo<Vec<String>>) -> impl IntoView {
    let is_slow = memo(move || slow_disks.read().contains(&node.read().id));
    let lines = memo(move || node.with(latencies));
    let count = memo(move || lines.with(Vec::len));
    let line = move |place: usize| memo(move || lines.with(|lines| lines.get(place).cloned()));
    view! {
        <div class="cell latency" class:slow-disk=is_slow>
            {move || (0..count.get()).map(|place| view! { <LatencyLine line=line(place) /> }).collect_view()}
            <b class="disk-verdict alarm">{derived(move || if is_slow.get() { "! slow disk" } else { "" })}</b>
        </div>
    }
    .into_any()
}

#[component]
fn LatencyLine(line: Memo<Option<Latency>>) -> impl IntoView {
    let from = memo(move || line.get().and_then(|line| line.from_ms).map(latency_x));
    let to = memo(move || line.get().and_then(|line| line.to_ms).map(latency_x));
    let number = derived(move || {
        line.get().map(|line| match (line.from_ms, line.to_ms) {
            (Some(from), Some(to)) => format!("{} to {}", millis(from), millis(to)),
            (Some(from), None) => line.phi.map_or_else(
                || millis(from),
                |phi| format!("{:<5} φ {:.1}", millis(from), phi.abs()),
            ),
            (None, _) => line.instead.to_owned(),
        })
    });
    view! {
        <span class="latency-name">{derived(move || line.get().map(|line| line.name))}</span>
        <span class="track" aria-hidden="true">
            <i
                class="track-whisker"
                class:absent=move || to.get().is_none()
                style:left=move || percent(from.get().unwrap_or(0.0))
                style:width=move || percent((to.get().unwrap_or(0.0) - from.get().unwrap_or(0.0)).max(0.0))
            ></i>
            <i
                class="track-dot"
                class:absent=move || from.get().is_none()
                style:left=move || percent(from.get().unwrap_or(0.0))
            ></i>
        </span>
        <span class="num" class:alarm=move || line.get().is_some_and(|line| line.alarm)>
            {number}
        </span>
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wiber_api::fixture::{killed_node, live_node};

    #[test]
    fn latencies_beyond_the_scale_are_drawn_at_its_ends() {
        assert!(latency_x(0.0).abs() < 1e-9);
        assert!((latency_x(1.0) - 50.0).abs() < 1e-9);
        assert!((latency_x(9_000.0) - 100.0).abs() < 1e-9);
    }

    #[test]
    fn a_clock_has_an_offset_only_once_measured() {
        let clock = ClockStatus::default();
        assert_eq!(clock_offset_text(&clock), None);
        assert_eq!(clock_agreement(&clock, false), "not synchronised");
        let clock = ClockStatus {
            offset_ms: Some(-0.04),
            error_bound_ms: Some(0.28),
            state: ClockState::Synchronised,
            ..clock
        };
        assert_eq!(
            clock_offset_text(&clock).as_deref(),
            Some("−0.04 ±\u{a0}0.28\u{a0}ms")
        );
        let far = ClockStatus {
            offset_ms: Some(-5_000.002),
            ..clock.clone()
        };
        assert_eq!(
            clock_offset_text(&far).as_deref(),
            Some("−5.000\u{a0}s ±\u{a0}280\u{a0}µs")
        );
        assert_eq!(clock_agreement(&clock, false), "agrees");
        assert_eq!(clock_agreement(&clock, true), "outvoted");
    }

    #[test]
    fn the_clock_scale_separates_microseconds_and_hundreds_of_milliseconds() {
        assert!((clock_x(0.0) - 50.0).abs() < 1e-9);
        assert!(
            clock_x(0.014) - clock_x(-0.014) > 15.0,
            "an error bound of microseconds is drawn as an interval"
        );
        assert!(clock_x(250.0) < clock_x(500.0) && clock_x(500.0) < 99.0);
        assert!((clock_x(60_000.0) - 100.0).abs() < 1e-9);
        assert!(clock_x(-60_000.0).abs() < 1e-9);
    }

    #[test]
    fn a_lost_connection_shows_no_round_trip_even_if_one_was_measured() {
        let mut node = live_node("n1", Role::Leader, 7);
        if let Some(status) = &mut node.status {
            status.peers[0].rtt_ms = Some(0.3);
            status.peers[0].connected = false;
            status.peers[1].rtt_ms = Some(0.4);
            status.peers[1].last_ack_ms = Some(10);
        }
        let lines = latencies(&node);
        assert_eq!(
            (lines[1].from_ms, lines[1].instead, lines[1].alarm),
            (None, "no connection", true)
        );
        assert_eq!(lines[2].from_ms, Some(0.4));
        if let Some(status) = &mut node.status {
            status.role = Role::Follower;
            status.peers[1].last_ack_ms = None;
        }
        assert_eq!(latencies(&node)[2].from_ms, None, "a follower's requests are old");
        assert!(!latencies(&node)[1].alarm);
        assert!(latencies(&killed_node("n1", true)).is_empty());
    }
}

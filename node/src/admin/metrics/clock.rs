//! The clock metrics of `/metrics`.

use wiber_protocol::status::{ClockPeer, ClockState, ClockStatus};
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render_clock(page: &mut Page, clock: &ClockStatus) {
    let synchronised = u8::from(clock.state == ClockState::Synchronised);
    let help = "1 while a majority of clocks agrees, so that cluster time has a valid error bound.";
    page.write_single_metric(Kind::Gauge, "wiber_clock_synchronised", help, synchronised);
    if let Some(drift_ppm) = clock.drift_ppm {
        let help = "Rate of this machine's clock relative to cluster time, in parts per million. Positive if this clock is faster.";
        page.write_single_metric(Kind::Gauge, "wiber_clock_drift_ppm", help, drift_ppm);
    }
    let falsetickers = clock.falsetickers.len();
    let help = "Number of clocks that contradict a majority of clocks.";
    page.write_single_metric(Kind::Gauge, "wiber_clock_falsetickers", help, falsetickers);
    let totals = [
        (
            "wiber_clock_steps_total",
            "Times that this machine's clock was set since the process started.",
            clock.clock_steps,
        ),
        (
            "wiber_clock_cluster_steps_total",
            "Times that cluster time was set on this node.",
            clock.cluster_steps,
        ),
        (
            "wiber_lamport_violations_total",
            "Received messages whose Lamport time was not later than that of their sending. Above 0 only after an implausible time from a peer or a failure of this node's Lamport clock.",
            clock.lamport_violations,
        ),
    ];
    for (name, help, count) in totals {
        page.write_single_metric(Kind::Counter, name, help, count);
    }
    render_clock_peers(page, &clock.peers);
}

type PeerGauge = fn(&ClockPeer) -> Option<f64>;
type PeerCounter = fn(&ClockPeer) -> u64;

fn render_clock_peers(page: &mut Page, peers: &[ClockPeer]) {
    let gauges: [(&str, &str, PeerGauge); 2] = [
        (
            "wiber_clock_peer_drift_ppm",
            "Rate of the peer's clock relative to this machine's, in parts per million. Positive if the peer's is faster.",
            |peer| peer.drift_ppm,
        ),
        (
            "wiber_clock_peer_suspicion",
            "Suspicion that the peer has failed (phi), from the time since its last clock probe.",
            |peer| peer.suspicion,
        ),
    ];
    for (name, help, value) in gauges {
        page.gauge(name, help);
        for (peer, value) in peers.iter().filter_map(|peer| Some((peer, value(peer)?))) {
            page.sample(name, &[("peer", &peer.id)], value);
        }
    }
    let counters: [(&str, &str, PeerCounter); 6] = [
        (
            "wiber_clock_probes_total",
            "Clock probes sent to the peer.",
            |peer| peer.sent,
        ),
        (
            "wiber_clock_answers_total",
            "Clock probes that the peer answered.",
            |peer| peer.answered,
        ),
        (
            "wiber_clock_refused_total",
            "Refused answers of the peer: they had impossible times or matched no probe.",
            |peer| peer.refused,
        ),
        (
            "wiber_clock_restarts_total",
            "Times that all measurements of the peer were discarded because it restarted or its clock jumped.",
            |peer| peer.restarts,
        ),
        (
            "wiber_clock_truth_checked_total",
            "Measurements compared with the true offset, which is known only between nodes of one machine.",
            |peer| peer.truth_checked,
        ),
        (
            "wiber_clock_truth_inside_total",
            "Compared measurements whose error bound contained the true offset.",
            |peer| peer.truth_inside,
        ),
    ];
    for (name, help, count) in counters {
        page.counter(name, help);
        for peer in peers {
            page.sample(name, &[("peer", &peer.id)], count(peer));
        }
    }
}

//! The time-valued metrics of `/metrics`. By Prometheus convention, times are in seconds and counter names end in
//! `_total`.

use wiber_broker::observe::counters::Counters;
use wiber_protocol::status::{ClockPeer, NodeStatus, PeerStatus};
use wiber_telemetry::metrics::{Kind, Page};

/// A gauge that is a time.
struct TimeGauge<'a> {
    /// The name without its unit.
    name: &'static str,
    help: &'static str,
    /// The samples, as `(peer label, milliseconds)`. The label is `None` if the gauge is not per peer.
    values_ms: Vec<(Option<&'a str>, f64)>,
}

impl TimeGauge<'_> {
    fn render(&self, page: &mut Page) {
        let name = format!("{}_seconds", self.name);
        page.gauge(&name, self.help);
        for (peer, ms) in &self.values_ms {
            page.sample(&name, peer.map(|id| ("peer", id)).as_slice(), ms / 1000.0);
        }
    }
}

pub(super) fn render(page: &mut Page, status: &NodeStatus, counters: &Counters) {
    for time in time_gauges(status) {
        time.render(page);
    }
    let help = "The node's Lamport time.";
    page.write_single_metric(
        Kind::Counter,
        "wiber_logical_time_total",
        help,
        status.clock.lamport,
    );
    let histograms = [
        (
            "wiber_publish_duration_seconds",
            "Time from submitting a record of this node's clients until it is committed or times out.",
            &counters.publish_times,
        ),
        (
            "wiber_commit_duration_seconds",
            "Time from proposing a batch until it is committed and applied (leader only).",
            &counters.commit_times,
        ),
        (
            "wiber_flush_duration_seconds",
            "Duration of a flush of the log to disk.",
            &counters.flush_times,
        ),
    ];
    for (name, help, histogram) in histograms {
        page.write_metric_header(Kind::Histogram, name, help);
        histogram.render(page, name, &[]);
    }
}

#[expect(
    clippy::cast_precision_loss,
    reason = "milliseconds are exact for 285,000 years"
)]
fn time_gauges(status: &NodeStatus) -> [TimeGauge<'_>; 8] {
    let own = |ms: Option<f64>| ms.map(|ms| (None, ms)).into_iter().collect();
    let peers = |ms: fn(&PeerStatus) -> Option<f64>| {
        let peers = status.peers.iter();
        peers
            .filter_map(|peer| Some((Some(&*peer.id), ms(peer)?)))
            .collect()
    };
    let clocks = |ms: fn(&ClockPeer) -> Option<f64>| {
        let peers = status.clock.peers.iter();
        peers
            .filter_map(|peer| Some((Some(&*peer.id), ms(peer)?)))
            .collect()
    };
    [
        TimeGauge {
            name: "wiber_uptime",
            help: "Time since the process started.",
            values_ms: own(Some(status.uptime_ms as f64)),
        },
        TimeGauge {
            name: "wiber_peer_last_ack",
            help: "Time since the peer last acknowledged an append or a heartbeat (leader only).",
            values_ms: peers(|peer| Some(peer.last_ack_ms? as f64)),
        },
        TimeGauge {
            name: "wiber_peer_rtt",
            help: "Median round trip of recent heartbeats and votes.",
            values_ms: peers(|peer| peer.rtt_ms),
        },
        TimeGauge {
            name: "wiber_clock_offset",
            help: "This machine's clock minus cluster time.",
            values_ms: own(status.clock.offset_ms),
        },
        TimeGauge {
            name: "wiber_clock_error_bound",
            help: "Largest difference between this node's cluster time and that of a majority.",
            values_ms: own(status.clock.error_bound_ms),
        },
        TimeGauge {
            name: "wiber_clock_peer_offset",
            help: "The peer's clock minus this machine's clock.",
            values_ms: clocks(|peer| peer.offset_ms),
        },
        TimeGauge {
            name: "wiber_clock_peer_error_bound",
            help: "Error bound of wiber_clock_peer_offset_seconds.",
            values_ms: clocks(|peer| peer.error_bound_ms),
        },
        TimeGauge {
            name: "wiber_clock_peer_delay",
            help: "Round trip of the best recent clock probe.",
            values_ms: clocks(|peer| peer.delay_ms),
        },
    ]
}

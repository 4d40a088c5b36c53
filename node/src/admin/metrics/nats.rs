//! The metrics of the NATS port.

use std::sync::atomic::Ordering::Relaxed;

use wiber_broker::observe::counters::Counters;
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render(page: &mut Page, counters: &Counters) {
    let metrics = [
        (
            Kind::Gauge,
            "wiber_nats_connections_open",
            "Open connections of NATS clients.",
            &counters.nats_connections_open,
        ),
        (
            Kind::Counter,
            "wiber_nats_messages_total",
            "Messages that NATS clients published on this node.",
            &counters.nats_messages,
        ),
        (
            Kind::Counter,
            "wiber_nats_dropped_total",
            "NATS messages dropped: the connection to another node was closed or too slow, or a queue group had no member left.",
            &counters.nats_dropped,
        ),
        (
            Kind::Counter,
            "wiber_nats_slow_consumers_total",
            "NATS clients disconnected because they read too slowly.",
            &counters.nats_slow_consumers,
        ),
        (
            Kind::Counter,
            "wiber_nats_deliveries_total",
            "Messages of streams that consumers delivered to NATS clients on this node.",
            &counters.nats_deliveries,
        ),
    ];
    for (kind, name, help, value) in metrics {
        page.write_single_metric(kind, name, help, value.load(Relaxed));
    }
}

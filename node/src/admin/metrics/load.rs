//! The metrics that show whether one client delays the others: pauses, and output that waits to be sent.

use std::sync::atomic::Ordering::Relaxed;

use wiber_broker::{observe::counters::Counters, platform::pauses};
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render(page: &mut Page, counters: &Counters) {
    let (longest, long_pauses) = pauses::recent_pause_stats();
    page.write_single_metric(
        Kind::Gauge,
        "wiber_longest_pause_seconds",
        "The longest time in the last minute for which one task kept a thread or waited for a lock.",
        longest.as_secs_f64(),
    );
    page.write_single_metric(
        Kind::Counter,
        "wiber_long_pauses_total",
        "How often one task kept a thread for more than 20 ms.",
        long_pauses,
    );
    page.write_single_metric(
        Kind::Gauge,
        "wiber_output_bytes",
        "Memory of the output that waits for clients, on all ports.",
        counters.output_bytes.load(Relaxed),
    );
    page.write_single_metric(
        Kind::Counter,
        "wiber_slow_clients_total",
        "Clients that were disconnected because they did not read their output, on all ports.",
        counters.slow_clients.load(Relaxed),
    );
}

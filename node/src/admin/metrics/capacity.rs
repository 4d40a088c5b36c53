//! The metrics of the log's format, of cleaning, of the node's memory and of the cluster's limits.

use wiber_protocol::status::NodeStatus;
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render(page: &mut Page, status: &NodeStatus) {
    if let Some(format) = status.log_format {
        let help = "The format of the log. A version reads the formats up to its own.";
        page.write_single_metric(Kind::Gauge, "wiber_log_format", help, format);
    }
    if let Some(cleaning) = status.cleaning {
        let help = "Estimated bytes of the log that belong to stored records.";
        page.write_single_metric(Kind::Gauge, "wiber_log_live_bytes", help, cleaning.live_bytes);
        let help = "Estimated bytes of the log that are no longer needed.";
        page.write_single_metric(Kind::Gauge, "wiber_log_dead_bytes", help, cleaning.dead_bytes);
        let help = "Bytes that cleaning has written again since the log began.";
        page.write_single_metric(
            Kind::Counter,
            "wiber_log_copied_bytes_total",
            help,
            cleaning.copied_bytes,
        );
    }
    if let Some(disk) = status.storage.disk {
        page.write_single_metric(
            Kind::Gauge,
            "wiber_disk_size_bytes",
            "The size of the file system with the log.",
            disk.size_bytes,
        );
        page.write_single_metric(
            Kind::Gauge,
            "wiber_disk_free_bytes",
            "The free space of the file system with the log.",
            disk.free_bytes,
        );
        let seconds = disk
            .full_in_s
            .map_or("+Inf".to_owned(), |seconds| seconds.to_string());
        page.write_single_metric(
            Kind::Gauge,
            "wiber_disk_full_in_seconds",
            "The time until the node refuses messages, at the recent growth.",
            seconds,
        );
        page.write_single_metric(
            Kind::Gauge,
            "wiber_disk_filling",
            "1 if the disk will soon be full, or is full.",
            u8::from(status.storage.filling.is_some()),
        );
    }
    render_memory(page, status);
    // Keep ended jobs out of `wiber_limit_used`, which triggers an alert. Reaching their limit is normal, so they get
    // separate metrics.
    if let Some(ended) = status.ended_jobs {
        let help = "The ended jobs and results that the cluster keeps.";
        page.write_single_metric(Kind::Gauge, "wiber_ended_jobs", help, ended.used);
        let help = "The number of ended jobs beyond which the oldest go early.";
        page.write_single_metric(Kind::Gauge, "wiber_ended_jobs_max", help, ended.max);
    }
    if let Some(limits) = status.limits {
        page.gauge(
            "wiber_limit_used",
            "How much of a limit of the cluster is in use.",
        );
        for (name, limit) in limits.named().into_iter().chain(limits.fixed()) {
            page.sample("wiber_limit_used", &[("limit", name)], limit.used);
        }
        page.gauge("wiber_limit_max", "A limit of the cluster.");
        for (name, limit) in limits.named().into_iter().chain(limits.fixed()) {
            page.sample("wiber_limit_max", &[("limit", name)], limit.max);
        }
    }
}

fn render_memory(page: &mut Page, status: &NodeStatus) {
    if let Some(memory) = status.memory {
        let help = "The resident memory of this node, without the page cache.";
        page.write_single_metric(Kind::Gauge, "wiber_memory_own_bytes", help, memory.own_bytes);
        let help = "The size to which this node's own memory can grow before it reaches a limit.";
        page.write_single_metric(
            Kind::Gauge,
            "wiber_memory_allowed_bytes",
            help,
            memory.allowed_bytes,
        );
    }
    let help = "1 while the cluster refuses new topics and rows, because this node is short of memory.";
    let is_short = status.short_of_memory.contains(&status.id);
    page.write_single_metric(Kind::Gauge, "wiber_memory_short", help, u8::from(is_short));
}

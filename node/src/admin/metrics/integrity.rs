//! The metrics of damage in the log, of its repair and of the scrubber.

use wiber_protocol::status::StorageStatus;
use wiber_telemetry::metrics::{Kind, Page};

pub(super) fn render(page: &mut Page, storage: &StorageStatus) {
    let figures = [
        (
            Kind::Gauge,
            "wiber_log_damaged",
            "1 while the log or another file has damage that is not repaired yet.",
            u64::from(storage.damage.is_some()),
        ),
        (
            Kind::Counter,
            "wiber_log_repairs_total",
            "Damaged places in the log and other files that were repaired.",
            storage.repairs,
        ),
        (
            Kind::Counter,
            "wiber_log_scrubs_total",
            "Checks of the whole log by the scrubber.",
            storage.scrubs,
        ),
        (
            Kind::Counter,
            "wiber_log_scrubbed_bytes_total",
            "Bytes of the log that the scrubber has checked.",
            storage.scrubbed_bytes,
        ),
        (
            Kind::Gauge,
            "wiber_log_tail_in_doubt",
            "1 while the node may have lost acknowledged entries at the end of its log, which restricts its vote.",
            u64::from(storage.lost_tail.is_some()),
        ),
    ];
    for (kind, name, help, value) in figures {
        page.write_single_metric(kind, name, help, value);
    }
}

//! The body of an advisory: an event of a consumer, in the JSON of `nats-server`.

use serde_json::json;
use wiber_state::{Advisory, AdvisoryKind};

use super::times::time_text;

pub(crate) fn json(advisory: &Advisory, now_us: i64) -> String {
    let Advisory {
        kind,
        serial,
        consumer,
        grant,
        reason,
    } = advisory;
    let name = match kind {
        AdvisoryKind::MaxDeliveries => "advisory.v1.max_deliver",
        AdvisoryKind::Terminated => "advisory.v1.terminated",
        AdvisoryKind::Naked => "advisory.v1.nak",
        AdvisoryKind::Acknowledged(_) => "metric.v1.consumer_ack",
    };
    let mut event = json!({
        "type": format!("io.nats.jetstream.{name}"),
        "id": format!("{serial}-{}", grant.offset),
        "timestamp": time_text(Some(now_us)),
        "stream": *consumer.topic,
        "consumer": *consumer.name,
        "stream_seq": grant.offset,
        "deliveries": grant.attempt,
    });
    if *kind != AdvisoryKind::MaxDeliveries {
        event["consumer_seq"] = json!(grant.sequence);
    }
    if let AdvisoryKind::Acknowledged(ms) = kind {
        event["ack_time"] = json!(ms * 1_000_000);
    }
    if !reason.is_empty() {
        event["reason"] = json!(reason);
    }
    event.to_string()
}

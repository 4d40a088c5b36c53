//! Sends advisories and republished messages to the subscribers of core NATS.
//!
//! Every node learns of them by applying the log. Only the leader that wrote an entry sends its news, so that it arrives in
//! the log's order and at most once.

use std::sync::Arc;

use serde_json::json;
use wiber_broker::{Leader, Replica, platform::pauses::share_thread};
use wiber_protocol::record::Record;
use wiber_state::{Advisory, AdvisoryKind, News};

use super::{JetStream, headers, time_text};
use crate::nats::op::Message;

impl JetStream {
    /// Runs forever.
    pub(super) async fn spread_news(self: Arc<Self>, replica: Arc<Replica>) {
        // A restarted leader can continue its term, and applies entries again whose news it has sent.
        let replayed = replica.last_entry().map_or(0, |last| last.index);
        loop {
            let (entry, all) = replica.deliveries().news.next().await;
            let is_own = entry.index > replayed && replica.leader() == Leader::Own { term: entry.term };
            for news in all.iter().filter(|_| is_own) {
                match news {
                    News::Advisory(advisory) => self.advise(advisory),
                    News::Stored {
                        record,
                        offset,
                        previous,
                    } => self.republish(record, *offset, *previous),
                }
                share_thread().await;
            }
        }
    }

    /// Sends an advisory to its subscribers. A stream gets it as a leader task instead.
    pub(super) fn advise(&self, advisory: &Advisory) {
        let (subject, body) = (advisory.subject(), self.advisory_json(advisory));
        self.hub.router.lock().tell_subscribers(&Message {
            subject: &subject,
            reply: "",
            header_bytes: 0,
            body: body.as_bytes(),
        });
    }

    pub(super) fn advisory_json(&self, advisory: &Advisory) -> String {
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
            "timestamp": time_text(Some(self.now_us())),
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

    fn republish(&self, record: &Record, offset: u64, previous: u64) {
        let routes = self.routes();
        let Some(target) = routes.named(&record.topic) else {
            return;
        };
        let subject = target
            .republish
            .as_ref()
            .and_then(|transform| transform.apply(&headers::subject_of(record)));
        let Some(subject) = subject.filter(|subject| target.check_size(subject, 0, 0).is_ok()) else {
            return;
        };
        let mut body = headers::with_place(record, offset, &[("Nats-Last-Sequence", &previous)]);
        let mut header_bytes = body.len();
        if target.config.republishes_headers_only() {
            body = headers::with(body, &[("Nats-Msg-Size", &record.body.len())]);
            header_bytes = body.len();
        } else {
            body.extend_from_slice(&record.body);
        }
        self.answer(&subject, header_bytes, &body);
    }
}

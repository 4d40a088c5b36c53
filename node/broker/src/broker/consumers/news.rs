//! Sends advisories and republished messages to the subscribers of core NATS.
//!
//! Every node produces them when it applies a log entry, but only the leader that wrote the entry sends them. So
//! subscribers receive them in log order and at most once.

use wiber_protocol::record::Record;
use wiber_state::{Advisory, StreamEvent};

use super::{Broker, NatsPort};
use crate::{
    jetstream::{advisory, headers},
    platform::pauses::yield_if_slice_used,
    replica::{Replica, leader::Leader},
};

impl Broker {
    /// Sends the advisories and republished messages of each applied entry that this node has written as the leader.
    /// Runs forever.
    pub(super) async fn publish_stream_events(&self, replica: &Replica, port: &dyn NatsPort) {
        // Skip the entries that were already in the log at startup. A restarted leader can continue its term, so it
        // would otherwise send their events a second time.
        let replayed = replica.log.last().map_or(0, |last| last.index);
        loop {
            let (entry, all) = replica.deliveries.news.next().await;
            let is_own = entry.index > replayed && replica.leader() == Leader::Own { term: entry.term };
            for news in all.iter().filter(|_| is_own) {
                match news {
                    StreamEvent::Advisory(advisory) => self.send_advisory(port, advisory),
                    StreamEvent::Stored {
                        record,
                        offset,
                        previous,
                    } => self.republish(port, record, *offset, *previous),
                }
                yield_if_slice_used().await;
            }
        }
    }

    /// Sends an advisory to its core NATS subscribers. The leader stores the advisory in a stream separately.
    pub(super) fn send_advisory(&self, port: &dyn NatsPort, advisory: &Advisory) {
        let body = advisory::json(advisory, self.stamper.moment().corrected_us);
        port.advise(&advisory.subject(), body.as_bytes());
    }

    fn republish(&self, port: &dyn NatsPort, record: &Record, offset: u64, previous: u64) {
        let routes = self.routes();
        let Some(target) = routes.stream_by_name(&record.topic) else {
            return;
        };
        let subject = target
            .republish
            .as_ref()
            .and_then(|transform| transform.apply(&headers::subject_of(record)));
        let Some(subject) = subject.filter(|subject| target.check_size(subject, 0, 0).is_ok()) else {
            return;
        };
        let mut body = headers::with_stream_position(record, offset, &[("Nats-Last-Sequence", &previous)]);
        let mut header_bytes = body.len();
        if target.config.republishes_headers_only() {
            body = headers::with_headers(body, &[("Nats-Msg-Size", &record.body.len())]);
            header_bytes = body.len();
        } else {
            body.extend_from_slice(&record.body);
        }
        port.republish(&subject, header_bytes, &body);
    }
}

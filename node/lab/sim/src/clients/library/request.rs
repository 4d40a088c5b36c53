//! Simulated programs that use requests and replies of the client library. One program sends requests, and the others
//! are servers that reply.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use wiber_client::{GroupOptions, PublishError, RecordDetails, RequestError, ServeError, SubscribeStart};
use wiber_protocol::line::HEADER_CORRELATION_ID;

use super::Program;
use crate::{
    clients::Clients,
    count::Count,
    say,
    world::oracle::{Headers, IdSource, Publish, ReceivedRecord},
};

const TOPIC: &str = "ask.lib";
const GROUP: &str = "servers";

impl Clients {
    /// Sends one request after the other until one of them gets a reply. Returns at once if this simulation has no
    /// servers.
    pub async fn get_reply(&self) {
        if !self.has_servers() {
            return;
        }
        let program = self.program("lask", self.next_probe_number());
        let made = AtomicU64::new(0);
        while !program.send_one_request(&made).await {}
    }
}

impl Program {
    pub(super) async fn send_requests(self) {
        let made = AtomicU64::new(0);
        while !self.clients.is_winding_down() {
            tokio::time::sleep(self.dice.duration_between(5, 800)).await;
            self.send_one_request(&made).await;
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    /// Sends one request and checks its reply. Returns whether a reply arrived.
    async fn send_one_request(&self, made: &AtomicU64) -> bool {
        let key = format!("{}-{}", self.name, made.fetch_add(1, Relaxed));
        let text = format!("{key} what?");
        self.register_publish(Publish {
            topic: TOPIC.to_owned(),
            body: text.clone().into_bytes(),
            headers: Headers::OfRequest,
            ids: IdSource::Library,
        });
        let timeout_ms = self.dice.pick(&[300, 2_000, 6_000]);
        let reply = self
            .client
            .request(TOPIC, text.clone(), Duration::from_millis(timeout_ms))
            .await;
        say!(self.world(), self.name, "{key}: {reply:?}");
        self.clients.cluster.run_oracle_checks();
        match reply {
            Ok(reply) => {
                if !reply.text.ends_with(&format!(" to {text}")) {
                    self.fail(&format!("the request {text} got the reply {reply:?}"));
                }
                self.world().count(Count::Replied);
                self.oracle().check_received_record(
                    self.world(),
                    ReceivedRecord::from_record_line(reply),
                    &self.name,
                );
                return true;
            }
            Err(RequestError::NoReply) => self.world().count(Count::NoReply),
            Err(RequestError::NoInbox(_) | RequestError::NotPublished(PublishError::Unavailable(_))) => {
                self.oracle().record_refusal(self.world(), &key, &self.name);
            }
            Err(error) => self.fail(&format!("{text}: {error}")),
        }
        false
    }

    pub(super) async fn serve(self) {
        let options = GroupOptions::new()
            .start(SubscribeStart::Beginning)
            .ack_timeout(Duration::from_millis(self.dice.pick(&[300, 1_500])))
            .max_deliveries(20);
        let made = AtomicU64::new(0);
        loop {
            let answer = async |request: RecordDetails| self.answer(&request, &made);
            match self.client.serve(TOPIC, GROUP, options, answer).await {
                Err(ServeError::Reply(_) | ServeError::Ack(_)) => {}
                ended => self.fail(&format!("serving ended with {ended:?}")),
            }
        }
    }

    /// Returns a server's reply to a request. Sometimes returns `None` on purpose, so that the request gets no reply.
    fn answer(&self, request: &RecordDetails, made: &AtomicU64) -> Option<String> {
        self.ensure_oracle_knows(TOPIC, request.offset);
        let handed_out = self.report_delivery(TOPIC, GROUP, request.clone())?;
        say!(self.world(), self.name, "{handed_out:?}");
        if !self.clients.is_winding_down() && self.dice.permille(50) {
            return None;
        }
        let number = made.fetch_add(1, Relaxed);
        let text = format!("{}-{number} to {}", self.name, request.text);
        let header = |key: &str| request.headers.get(key).cloned().unwrap_or_default();
        self.register_publish(Publish {
            topic: header(wiber_protocol::line::HEADER_REPLY_TO),
            body: text.clone().into_bytes(),
            headers: Headers::These(vec![(
                HEADER_CORRELATION_ID.to_owned(),
                header(HEADER_CORRELATION_ID),
            )]),
            ids: IdSource::Library,
        });
        Some(text)
    }
}

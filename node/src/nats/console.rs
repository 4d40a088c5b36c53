//! The dashboard's operations on the NATS port: list the clients, follow subjects (a *tail*), and make a request.

use std::{cmp::Reverse, collections::BTreeMap, sync::Arc, time::Duration};

use axum::http::StatusCode;
use parking_lot::Mutex;
use rand::RngExt as _;
use tokio::time::{Instant, sleep, timeout};
use wiber_broker::{
    Report, Session,
    jetstream::config::is_subject,
    platform::runtime,
    streams::{AllowedPattern, Inbox},
};
use wiber_protocol::{
    clients::{
        ConnectedClient, MAX_LISTED_CLIENTS, MAX_LISTED_SUBSCRIPTIONS, NatsMessage, NatsMessages,
        NatsRequest, NatsTail,
    },
    pattern::Pattern,
};

use super::{
    Hub, Port,
    jetstream::Ingress,
    op::Message,
    outbox::Outbox,
    router::{ConnectionId, OBSERVER_GROUP_PREFIX, Options},
};

const MAX_TAILS: usize = 16;
/// Maximum number of messages that a tail (the dashboard's subscription) collects between two polls. At this limit, the
/// tail pauses until the next poll.
const TAIL_MESSAGES: u64 = 50;
/// A tail (the dashboard's subscription) ends about this long after it was last polled.
const TAIL_LIFETIME: Duration = Duration::from_secs(10);
const TAIL_TEXT_BYTES: usize = 400;
const REPLY_TEXT_BYTES: usize = 64 << 10;
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SUBJECT_BYTES: usize = 1_024;
const SUBSCRIPTION_ID: &str = "1";

type Refusal = (StatusCode, String);

/// A subscriber inside the node.
struct Listener {
    hub: Arc<Hub>,
    id: ConnectionId,
    outbox: Arc<Outbox>,
    received: u64,
    used_at: Instant,
}

/// The dashboard's subscriptions (tails), keyed by session and pattern.
#[derive(Default)]
pub(super) struct Tails(Mutex<BTreeMap<(u64, String), Listener>>);

fn pattern(text: &str) -> Result<Pattern, Refusal> {
    let is_word = text.len() <= MAX_SUBJECT_BYTES && !text.contains(char::is_whitespace);
    let pattern = Pattern::new(text).ok().filter(|_| is_word && is_subject(text));
    pattern.ok_or_else(|| {
        (
            StatusCode::UNPROCESSABLE_ENTITY,
            "a subject has up to 1,024 bytes, no white space, no empty part, and `>` only at its end"
                .to_owned(),
        )
    })
}

/// Parses and removes the first message from `output`, which holds the bytes that the router has written for a client.
fn take_message(output: &mut &[u8], text_bytes: usize) -> Option<NatsMessage> {
    let (line, rest) = output.split_at(memchr::memchr(b'\n', output)? + 1);
    let mut fields = str::from_utf8(line).ok()?.split_ascii_whitespace();
    let (verb, subject, bytes) = (fields.next()?, fields.next()?, fields.next_back()?.parse().ok()?);
    let header_bytes = if verb == "HMSG" {
        fields.next_back()?.parse().ok()?
    } else {
        0
    };
    let (headers, body) = rest.get(..bytes)?.split_at(header_bytes);
    *output = rest.get(bytes + "\r\n".len()..)?;
    let [headers, text] =
        [headers, body].map(|part| String::from_utf8_lossy(&part[..part.len().min(text_bytes)]).into_owned());
    Some(NatsMessage {
        subject: subject.to_owned(),
        headers,
        text,
        bytes: body.len() as u64,
    })
}

impl Listener {
    fn new(hub: &Arc<Hub>, pattern: AllowedPattern, queue: &str, most: u64) -> Result<Self, Refusal> {
        let (id, outbox) = hub.router.lock().add_client();
        let listener = Self {
            hub: hub.clone(),
            id,
            outbox,
            received: 0,
            used_at: Instant::now(),
        };
        let mut router = hub.router.lock();
        router.set_options(
            id,
            Options {
                headers: true,
                ..Options::default()
            },
        );
        let subscribed = router.subscribe(id, pattern, queue, SUBSCRIPTION_ID);
        router.unsubscribe(id, SUBSCRIPTION_ID, most);
        drop(router);
        subscribed.map(|()| listener).map_err(|_| {
            (
                StatusCode::SERVICE_UNAVAILABLE,
                "this node has too many subscriptions".to_owned(),
            )
        })
    }

    /// Removes and returns the collected messages. Then raises the subscription's message limit, so that it can collect
    /// another `TAIL_MESSAGES` messages.
    fn take(&mut self) -> NatsMessages {
        let mut router = self.hub.router.lock();
        let output = std::iter::from_fn(|| self.outbox.take())
            .collect::<Vec<_>>()
            .concat();
        let mut rest = &output[..];
        let messages: Vec<_> = std::iter::from_fn(|| take_message(&mut rest, TAIL_TEXT_BYTES)).collect();
        (self.received, self.used_at) = (self.received + messages.len() as u64, Instant::now());
        router.unsubscribe(self.id, SUBSCRIPTION_ID, self.received + TAIL_MESSAGES);
        NatsMessages {
            has_gap: messages.len() as u64 >= TAIL_MESSAGES || self.outbox.is_closed(),
            messages,
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.hub.router.lock().remove(self.id);
    }
}

impl Port {
    /// Returns the number of clients, and the busiest clients. The `Report` argument proves that the caller has the
    /// right to list them.
    pub(crate) fn connected_clients(&self, _: &Report) -> (usize, Vec<ConnectedClient>) {
        let router = self.hub.router.lock();
        let mut all: Vec<_> = router.clients().collect();
        all.sort_by_key(|client| Reverse((client.backlog, client.traffic.in_msgs + client.traffic.out_msgs)));
        let listed = all.iter().take(MAX_LISTED_CLIENTS).map(|client| {
            let profile = client.profile;
            let label = |wanted| {
                profile
                    .labels
                    .iter()
                    .find(|(name, _)| *name == wanted)
                    .map(|(_, text)| text.clone())
            };
            ConnectedClient {
                port: if profile.is_websocket { "websocket" } else { "nats" }.to_owned(),
                address: profile.address.to_string(),
                user: label("authorized_user"),
                name: label("name"),
                since_ms: profile.start_us / 1_000,
                subscriptions: client
                    .subjects()
                    .take(MAX_LISTED_SUBSCRIPTIONS)
                    .map(str::to_owned)
                    .collect(),
                subscription_count: client.subjects().len() as u64,
                sent: client.traffic.in_msgs,
                received: client.traffic.out_msgs,
                backlog_bytes: client.backlog as u64,
            }
        });
        (all.len(), listed.collect())
    }

    /// Returns the messages that matched the tail's pattern since the dashboard session last polled.
    pub(crate) fn tail(self: &Arc<Self>, tail: NatsTail, session: &Session) -> Result<NatsMessages, Refusal> {
        let refusal = |_| {
            (
                StatusCode::FORBIDDEN,
                format!("the user may not subscribe to {}", tail.pattern),
            )
        };
        let subjects = session
            .allow_subscription(pattern(&tail.pattern)?)
            .map_err(refusal)?;
        let (mut tails, key) = (self.tails.0.lock(), (tail.session, tail.pattern));
        let taken = if let Some(listener) = tails.get_mut(&key) {
            listener.take()
        } else if tails.len() < MAX_TAILS {
            runtime::spawn(self.clone().end_when_unused(key.clone()));
            NatsMessages {
                messages: Vec::new(),
                has_gap: true,
            }
        } else {
            return Err((
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{MAX_TAILS} tails are running; stop one, and wait 20 s"),
            ));
        };
        if taken.has_gap {
            let queue = format!("{OBSERVER_GROUP_PREFIX}{:x}", runtime::rng().random::<u64>());
            tails.insert(key, Listener::new(&self.hub, subjects, &queue, TAIL_MESSAGES)?);
        }
        Ok(taken)
    }

    async fn end_when_unused(self: Arc<Self>, key: (u64, String)) {
        loop {
            sleep(TAIL_LIFETIME).await;
            let mut tails = self.tails.0.lock();
            if tails
                .get(&key)
                .is_none_or(|listener| listener.used_at.elapsed() >= TAIL_LIFETIME)
            {
                return drop(tails.remove(&key));
            }
        }
    }

    /// Sends a request to subscribers, streams and the API of `JetStream`, and returns the first reply.
    pub(crate) async fn request(
        &self,
        NatsRequest { subject, text }: NatsRequest,
        session: Session,
    ) -> Result<NatsMessage, Refusal> {
        if !pattern(&subject)?.is_literal() || text.len() > session.max_message_bytes() {
            return Err((
                StatusCode::UNPROCESSABLE_ENTITY,
                "the subject has a wildcard, or the text exceeds `limits.max_message`".to_owned(),
            ));
        }
        let message = Message {
            subject: &subject,
            reply: "",
            header_bytes: 0,
            body: text.as_bytes(),
        };
        let refusal = |_| {
            (
                StatusCode::FORBIDDEN,
                format!("the user may not publish to {subject}"),
            )
        };
        let inbox = Inbox::random();
        let message = session
            .allow_message(message)
            .map_err(refusal)?
            .replying_to(&inbox);
        let listener = Listener::new(&self.hub, inbox.subscription(), "", 1)?;
        let mut ingress = Ingress::new(self.jetstream.clone(), &session);
        let has_subscribers = (self.hub.router.lock()).publish(listener.id, Options::default(), &message);
        if !ingress.try_handle_message(&message) && !has_subscribers {
            return Err((StatusCode::NOT_FOUND, format!("nobody subscribes to {subject}")));
        }
        let replied = async {
            ingress.submit().await;
            let mut output = Vec::new();
            loop {
                output.extend_from_slice(&listener.outbox.next().await);
                if let Some(reply) = take_message(&mut &output[..], REPLY_TEXT_BYTES) {
                    return reply;
                }
            }
        };
        timeout(REPLY_TIMEOUT, replied)
            .await
            .map_err(|_| (StatusCode::GATEWAY_TIMEOUT, "no reply came within 5 s".to_owned()))
    }
}

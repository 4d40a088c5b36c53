//! Serves one NATS client: reads its operations, and writes its outbox.

use std::{io, time::Duration};

use bytes::{Buf as _, BufMut as _, BytesMut};
use serde_json::{Map, Value};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::Notify,
    task::yield_now,
    time::{Instant, sleep_until, timeout},
};
use wiber_broker::{
    Session,
    jetstream::config::is_subject,
    streams::{AllowedMessage, AllowedPattern, DeniedSubject},
};
use wiber_net::tls::Credentials;
use wiber_protocol::pattern::Pattern;

use wiber_broker::jetstream::headers;

use super::{
    RegisteredConnection,
    greeting::GreetedClient,
    jetstream::Ingress,
    op::{self, Limits, Message, Op, Violation},
    outbox::Outbox,
    router::{Options, Router, TooManySubscriptions},
};
use crate::{
    security::{Caller, Login},
    socket::{
        IDLE_READ_BYTES, Input, LARGE_INPUT_TIMEOUT, Output, READ_BYTES, YIELD_AFTER_BYTES, next_read_bytes,
    },
};

/// The node sends `PING` at this interval, and closes the connection after [`MAX_PINGS`] without an answer.
const PING_INTERVAL: Duration = Duration::from_mins(2);
const MAX_PINGS: u32 = 2;
/// How long a client may take to read the remaining output when its connection closes.
pub(super) const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn serve(
    (mut input, mut output): (Input, Output),
    caller: Caller,
    greeted: &GreetedClient<'_>,
) {
    let GreetedClient {
        client,
        address,
        outbox,
        listens,
        port,
        ..
    } = greeted;
    let (node, jetstream) = (&port.node.session, &port.jetstream);
    let mut reader = Reader {
        client,
        outbox,
        listens,
        caller,
        has_logged_in: false,
        options: Options::default(),
        unanswered_pings: 0,
        ingress: Ingress::new(jetstream.clone(), node),
    };
    // The rest of the chunk that is being written.
    let mut chunk = bytes::Bytes::new();
    let is_open = tokio::select! {
        biased;
        () = outbox.closed() => {
            tracing::warn!(target: "nats", "disconnected the slow consumer at {address}: too many messages waited for it");
            false
        }
        _ = write(outbox, &mut chunk, &mut output) => false,
        never = greeted.send_info_updates() => never,
        // The node has fallen behind, so close the connection. Send no error line, because some clients would then give
        // up instead of connecting to another node.
        () = port.node.standing.await_refusal() => true,
        ended = reader.read(&mut input, node) => {
            if let Err(violation) = ended {
                outbox.push(&format!("-ERR '{violation}'\r\n"));
            }
            true
        }
    };
    client.hub.router.lock().remove(client.id);
    reader.ingress.submit().await;
    if !is_open {
        return;
    }
    let closing = async {
        for chunk in [chunk].into_iter().chain(std::iter::from_fn(|| outbox.take())) {
            output.write_all(&chunk).await?;
        }
        output.shutdown().await?;
        // Read and discard the remaining input. Closing a socket with unread data resets the connection, and the client
        // could then lose the error line.
        tokio::io::copy(&mut input, &mut tokio::io::sink()).await
    };
    // An error or a timeout needs no handling, because the connection ends here.
    drop(timeout(CLOSE_TIMEOUT, closing).await);
}

/// Writes the contents of the outbox to the client until the connection fails. If this future is cancelled, `chunk`
/// holds the unwritten rest of the current chunk.
async fn write(outbox: &Outbox, chunk: &mut bytes::Bytes, output: &mut Output) -> io::Result<()> {
    loop {
        output.write_all_buf(chunk).await?;
        // Frees the memory of the written chunk.
        *chunk = bytes::Bytes::new();
        output.flush().await?;
        *chunk = outbox.next().await;
    }
}

struct Reader<'a> {
    client: &'a RegisteredConnection<'a>,
    outbox: &'a Outbox,
    listens: &'a Notify,
    caller: Caller,
    /// Whether the client has logged in, which happens at its first operation. Until then, the session in `ingress` has
    /// no rights.
    has_logged_in: bool,
    options: Options,
    unanswered_pings: u32,
    ingress: Ingress,
}

impl Reader<'_> {
    /// Handles operations until the client closes the connection or violates the protocol.
    async fn read(&mut self, input: &mut Input, node: &Session) -> Result<(), Violation> {
        let limits = Limits::for_clients(node.max_message_bytes());
        let (mut received, mut read_bytes) = (BytesMut::new(), IDLE_READ_BYTES);
        let mut ping_at = Instant::now() + PING_INTERVAL;
        let (mut large_input, mut turn_bytes) = (None, 0);
        loop {
            while let Some((op, len)) = op::parse(&received, limits)? {
                let plain;
                let mut op = op;
                if let Op::Pub(message) = &mut op
                    && let Some(subject) = self.ingress.jetstream.without_domain(message.subject)
                {
                    plain = subject;
                    message.subject = &plain;
                }
                match op {
                    Op::Connect(json) => Box::pin(self.connect(json)).await?,
                    _ if !self.has_logged_in => Box::pin(self.log_in(Login::None)).await?,
                    _ => {}
                }
                if let Op::Pub(message) = op {
                    if let Some(message) = self.allow(message)?.filter(|message| !is_dry_run(message)) {
                        self.publish(&message).await;
                    }
                } else {
                    self.handle(op)?;
                }
                received.advance(len);
                if large_input.take().is_some() {
                    received = BytesMut::from(&received[..]);
                }
                if self.client.hub.router.lock().should_yield() {
                    yield_now().await;
                }
            }
            self.ingress.end_read().await;
            if turn_bytes >= YIELD_AFTER_BYTES {
                turn_bytes = 0;
                yield_now().await;
            }
            if received.is_empty() {
                received = BytesMut::new();
            } else if received.len() >= READ_BYTES && large_input.is_none() {
                // Log in before taking a permit for large input, so that an unauthenticated client cannot use up the
                // permits.
                Box::pin(self.log_in(Login::None)).await?;
                let permit = node
                    .input_budget()
                    .reserve_large_input(node.max_message_bytes())
                    .await;
                large_input = Some((permit, Instant::now() + LARGE_INPUT_TIMEOUT));
            }
            received.reserve(read_bytes);
            let mut space = (&mut received).limit(read_bytes);
            let late_at = large_input.as_ref().map(|(_, late_at)| *late_at);
            tokio::select! {
                biased;
                () = sleep_until(late_at.unwrap_or(ping_at)) => {
                    if late_at.is_some() || self.unanswered_pings == MAX_PINGS {
                        return Err(Violation::Stale);
                    }
                    self.unanswered_pings += 1;
                    self.outbox.push("PING\r\n");
                    ping_at = Instant::now() + PING_INTERVAL;
                }
                read = input.read_buf(&mut space) => match read {
                    Ok(0) | Err(_) => return Ok(()),
                    Ok(bytes) => {
                        turn_bytes = if bytes < read_bytes { 0 } else { turn_bytes + bytes };
                        read_bytes = next_read_bytes(read_bytes, bytes);
                    }
                },
            }
        }
    }

    /// Handles an operation other than a message.
    fn handle(&mut self, op: Op<'_>) -> Result<(), Violation> {
        let (mut router, id) = (self.client.hub.router.lock(), self.client.id);
        let answer = match op {
            Op::Ping | Op::Pong => {
                self.unanswered_pings = 0;
                if op == Op::Ping {
                    self.outbox.push("PONG\r\n");
                    if self.options.protocol > 0 {
                        self.listens.notify_one();
                    }
                }
                router.limit_backlog(self.outbox);
                return Ok(());
            }
            Op::Sub { subject, queue, sid } => self.subscription_pattern(subject).and_then(|pattern| {
                let subscribed = router.subscribe(id, pattern, queue, sid);
                self.client.hub.subscribed.notify_waiters();
                subscribed.map_err(|TooManySubscriptions| "maximum subscriptions exceeded".to_owned())
            }),
            Op::Unsub { sid, max } => {
                router.unsubscribe(id, sid, max);
                Ok(())
            }
            Op::Connect(_) => Ok(()),
            Op::Pub(_) | Op::Queue(_) | Op::To(_) | Op::Weight { .. } | Op::Node(_) => {
                return Err(Violation::Unknown);
            }
        };
        self.confirm(&router, answer.err());
        Ok(())
    }

    /// Answers an operation with `-ERR` if `refusal` is set. Otherwise answers `+OK`, but only if the client has set
    /// `verbose`.
    fn confirm(&self, router: &Router, refusal: Option<String>) {
        match refusal {
            Some(text) => self.outbox.push(&format!("-ERR '{text}'\r\n")),
            None if self.options.verbose => self.outbox.push("+OK\r\n"),
            None => {}
        }
        router.limit_backlog(self.outbox);
    }

    /// Checks a message, and sends the client an error or `+OK` where needed. Returns the message if it must be
    /// published.
    fn allow<'a>(&self, message: Message<'a>) -> Result<Option<AllowedMessage<'a>>, Violation> {
        let (Message { subject, reply, .. }, options) = (message, self.options);
        if message.header_bytes > 0 && !options.headers {
            return Err(Violation::Unknown);
        }
        let (allowed, is_valid) = (self.ingress.session().allow_message(message), is_subject(subject));
        // Lock the router only if the client might need an answer, which is rare.
        if allowed.is_err() || !is_valid || options.verbose || options.pedantic {
            let mut router = self.client.hub.router.lock();
            if options.pedantic && subject.split('.').any(|part| matches!(part, "" | "*" | ">")) {
                // Report the invalid subject, but still publish the message, as `nats-server` does.
                self.outbox.push("-ERR 'Invalid Publish Subject'\r\n");
            }
            let refusal = allowed.err().map(|denied| match denied {
                DeniedSubject::Subject => format!("Permissions Violation for Publish to \"{subject}\""),
                DeniedSubject::Reply => {
                    format!("Permissions Violation for Publish with Reply of \"{reply}\"")
                }
            });
            self.confirm(&router, refusal);
            if allowed.is_ok() && !is_valid && options.no_responders && options.headers && is_subject(reply) {
                router.send_no_responders(self.client.id, &message);
            }
        }
        Ok(allowed.ok().filter(|_| is_valid))
    }

    /// Passes a message to its subscribers and to `JetStream`.
    async fn publish(&mut self, message: &AllowedMessage<'_>) {
        if let Some(answered) = self.ingress.pending_routing_change(message.subject) {
            // Ignore the result. The channel never carries a value: its sender is dropped when the request has been
            // answered.
            drop(answered.await);
        }
        let (router, id, options) = (&self.client.hub.router, self.client.id, self.options);
        let has_subscribers = router.lock().publish(id, options, message);
        let is_unanswered =
            !self.ingress.try_handle_message(message) && !has_subscribers && !message.reply.is_empty();
        if is_unanswered {
            Box::pin(self.ingress.catch_up()).await;
            if !self.ingress.try_handle_message(message) && options.no_responders && options.headers {
                router.lock().send_no_responders(id, message);
            }
        }
        if self.ingress.is_full() {
            self.ingress.submit().await;
        }
    }

    /// Handles a `CONNECT`.
    async fn connect(&mut self, json: &str) -> Result<(), Violation> {
        let fields: Option<Map<String, Value>> =
            serde_json::from_str(json).map_err(|_| Violation::Unknown)?;
        let mut fields = fields.unwrap_or_default();
        fields.retain(|_, value| !value.is_null());
        let text = |name: &str| {
            fields
                .get(name)
                .and_then(Value::as_str)
                .filter(|text| !text.is_empty())
        };
        let login = match (text("user"), text("pass"), text("auth_token")) {
            (Some(user), Some(password), _) => Login::Password(Credentials::new(user, password).ok()),
            (_, _, Some(token)) => Login::Token(token.to_owned()),
            _ => Login::None,
        };
        self.log_in(login).await?;
        let mut labels: Vec<_> = ["name", "lang", "version"]
            .into_iter()
            .filter_map(|name| Some((name, text(name)?.to_owned())))
            .collect();
        if let Some(user) = self.ingress.session().user() {
            labels.push(("authorized_user", user.to_owned()));
        }
        self.options = serde_json::from_value(fields.into()).map_err(|_| Violation::Unknown)?;
        let mut router = self.client.hub.router.lock();
        router.set_options(self.client.id, self.options);
        if let Some(Some(profile)) = router.profile(self.client.id) {
            profile.labels = labels;
        }
        Ok(())
    }

    /// Opens the client's session. Calls after the first one do nothing.
    async fn log_in(&mut self, login: Login) -> Result<(), Violation> {
        if !self.has_logged_in {
            let session = self
                .caller
                .session(login)
                .await
                .map_err(|_| Violation::Unauthorized)?;
            self.ingress = Ingress::new(self.ingress.jetstream.clone(), &session);
            self.has_logged_in = true;
        }
        Ok(())
    }

    /// Returns the pattern of a `SUB`, or the text of the refusal.
    fn subscription_pattern(&self, subject: &str) -> Result<AllowedPattern, String> {
        let pattern = Pattern::new(subject).ok().filter(|_| is_subject(subject));
        let allowed = self
            .ingress
            .session()
            .allow_subscription(pattern.ok_or("Invalid Subject")?);
        allowed.map_err(|_| format!("Permissions Violation for Subscription to \"{subject}\""))
    }
}

/// Returns whether the message is a dry run, as sent by `nats trace`. A dry run only asks where the message would be
/// delivered.
fn is_dry_run(message: &Message<'_>) -> bool {
    let header = |name| headers::header_value(&message.body[..message.header_bytes], name);
    message.header_bytes > 0
        && header("Nats-Trace-Only").is_some_and(|only| {
            ["1", "true", "on"]
                .iter()
                .any(|yes| only.eq_ignore_ascii_case(yes.as_bytes()))
        })
        && header("Nats-Trace-Dest").is_some()
}

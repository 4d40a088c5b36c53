//! Reads a range of a stream's messages from the source.
//!
//! A temporary consumer is the fastest way to read. But in a work queue, or with interest retention, a consumer could delete
//! messages. For such streams, and if the source refuses to create a consumer, the messages are requested one by one.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context as _, bail};
use bytes::Bytes;
use data_encoding::BASE64;
use serde::Deserialize;
use serde_json::{Value, json};
use wiber_protocol::import::Message;

use super::{
    connection::{ReceivedMessage, Transient},
    source::{self, Refused, Source, Stream, Time},
};

const PULLED_MESSAGES: usize = 8_192;
const PULLED_BYTES: u64 = 4 << 20;
/// A pull counts as ended when the server has sent nothing for this long. This timeout is needed because the server
/// sends no final status if the messages exactly fill the pull's byte limit.
const PULL_SILENCE: Duration = Duration::from_secs(3);
/// Maximum total size of the answers to the requests in flight. Keep it below 64 MiB: the source disconnects a client
/// that has more than that waiting to be sent.
const MAX_REQUESTED_BYTES: u64 = 36 << 20;
const NO_MESSAGE_CODE: u16 = 10_037;

pub(super) struct Messages {
    stream: String,
    /// The sequences from `next` to `last` are still to be read.
    next: u64,
    last: u64,
    consumer: Option<String>,
    /// The number of messages that the consumer has delivered.
    delivered: u64,
    /// The number of requests to send at once.
    window: u64,
}

#[derive(Deserialize)]
struct GetMessageResponse {
    message: StoredMessage,
}

#[derive(Deserialize)]
struct StoredMessage {
    subject: String,
    seq: u64,
    time: Time,
    #[serde(default)]
    hdrs: String,
    #[serde(default)]
    data: String,
}

impl Messages {
    /// Starts reading the sequences from `next` to `last`. If `has_bodies` is false, the caller needs no bodies, and
    /// the source is allowed to omit them.
    pub(super) async fn open(
        source: &mut Source,
        stream: &Stream,
        (next, last): (u64, u64),
        has_bodies: bool,
    ) -> anyhow::Result<Self> {
        let mut consumer = None;
        if stream.config["retention"] == "limits" && next <= last {
            let minute_ns = 60_000_000_000_u64;
            let limit = stream.config["consumer_limits"]["inactive_threshold"]
                .as_u64()
                .filter(|ns| *ns > 0);
            let request = json!({ "stream_name": stream.name(), "config": {
                "deliver_policy": "by_start_sequence", "opt_start_seq": next, "ack_policy": "none", "headers_only": !has_bodies,
                "mem_storage": true, "num_replicas": 1, "inactive_threshold": minute_ns.min(limit.unwrap_or(minute_ns)),
            }});
            consumer = match source
                .request::<Value>(&format!("CONSUMER.CREATE.{}", stream.name()), request)
                .await
            {
                Err(error) if error.is::<Refused>() => None,
                created => created?["name"].as_str().map(str::to_owned),
            };
        }
        Ok(Self {
            stream: stream.name().to_owned(),
            next,
            last,
            consumer,
            delivered: 0,
            window: 1,
        })
    }

    /// Returns the next messages in their order, or `None` at the end of the range.
    pub(super) async fn next_batch(&mut self, source: &mut Source) -> anyhow::Result<Option<Vec<Message>>> {
        let mut messages = Vec::new();
        if self.next <= self.last {
            messages = self.pull(source).await?;
        }
        if messages.is_empty() {
            // The consumer has returned nothing, but it could be reading a lagging replica. Only the leader can confirm
            // that no message is left. So close the consumer, and request the remaining sequences one by one.
            self.close(source).await?;
            let size = |messages: &[Message]| messages.iter().map(|of| of.body.len() as u64).sum::<u64>();
            while self.next <= self.last
                && messages.len() < PULLED_MESSAGES / 4
                && size(&messages) < PULLED_BYTES
            {
                messages.extend(self.get_by_sequence(source).await?);
            }
        }
        self.next = self.next.max(messages.last().map_or(0, |last| last.sequence + 1));
        messages.retain(|message| message.sequence <= self.last);
        if messages.is_empty() {
            self.close(source).await?;
        }
        Ok(Some(messages).filter(|messages| !messages.is_empty()))
    }

    async fn close(&mut self, source: &mut Source) -> anyhow::Result<()> {
        let Some(name) = self.consumer.take() else {
            return Ok(());
        };
        match source
            .request::<Value>(&format!("CONSUMER.DELETE.{}.{name}", self.stream), Value::Null)
            .await
        {
            // Ignore a refusal, because the temporary consumer expires by itself.
            Err(error) if error.is::<Refused>() => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    async fn pull(&mut self, source: &mut Source) -> anyhow::Result<Vec<Message>> {
        let mut messages = Vec::new();
        let Some(name) = &self.consumer else {
            return Ok(messages);
        };
        let subject = format!("{}.CONSUMER.MSG.NEXT.{}.{name}", source.api, self.stream);
        let bytes = PULLED_BYTES.max(source.max_payload() + (64 << 10));
        let request = json!({ "batch": PULLED_MESSAGES, "max_bytes": bytes, "no_wait": true });
        let replies = source.connection.send(&subject, &[request.to_string()]).await?;
        while messages.len() < PULLED_MESSAGES
            && let Some(received) = source.connection.next_message(PULL_SILENCE).await?
        {
            if received.reply.starts_with("$JS.ACK.") {
                messages.push(self.parse_delivery(received)?);
            } else if received.subject.is_empty() || replies.contains(&received.subject) {
                break;
            }
        }
        Ok(messages)
    }

    fn parse_delivery(&mut self, received: ReceivedMessage) -> anyhow::Result<Message> {
        let parts: Vec<_> = received.reply.split('.').collect();
        // Skip to the numbers in the reply subject. Its short form has 9 parts. The long form has two more before the
        // numbers: a domain and an account.
        let numbers = parts
            .iter()
            .skip(if parts.len() == 9 { 5 } else { 7 })
            .map_while(|part| part.parse().ok());
        let [sequence, delivery, time_ns, ..] = numbers.collect::<Vec<u64>>()[..] else {
            bail!("cannot read the reply subject {}", received.reply);
        };
        self.delivered += 1;
        if delivery != self.delivered {
            bail!(Transient(
                "a message was lost on its way from the source".to_owned()
            ));
        }
        Ok(Message {
            sequence,
            time_us: (time_ns / 1_000).cast_signed(),
            subject: received.subject,
            headers: received.headers,
            body: received.body,
        })
    }

    /// Sends one request for each of the next `window` sequences. Each asks for the first message at or after its sequence.
    async fn get_by_sequence(&mut self, source: &mut Source) -> anyhow::Result<Vec<Message>> {
        let sequences = self.next..(self.next + self.window).min(self.last + 1);
        let requests: Vec<_> = sequences
            .clone()
            .map(|seq| json!({ "seq": seq, "next_by_subj": ">" }).to_string())
            .collect();
        let (mut found, mut next) = (BTreeMap::new(), sequences.end);
        for answer in source
            .request_all(&format!("STREAM.MSG.GET.{}", self.stream), &requests)
            .await?
        {
            match source::parse::<GetMessageResponse>(&answer) {
                Ok(GetMessageResponse { message }) => drop(found.insert(message.seq, message)),
                Err(error)
                    if error
                        .downcast_ref::<Refused>()
                        .is_some_and(|of| of.err_code == NO_MESSAGE_CODE) =>
                {
                    next = u64::MAX;
                }
                Err(error) => return Err(error),
            }
        }
        self.next = next.max(found.keys().next_back().map_or(0, |last| last + 1));
        // Choose how many requests to send next (the window) by how many distinct messages were found. Where messages
        // were deleted, all requests return the same next message, so a large window would be wasted.
        let most = (MAX_REQUESTED_BYTES / source.max_payload().max(1)).clamp(1, 256);
        self.window = (2 * found.len() as u64).clamp(1, most);
        let decode = |text: &str| {
            BASE64
                .decode(text.as_bytes())
                .map(Bytes::from)
                .context("cannot read a message")
        };
        let convert = |stored: StoredMessage| {
            Ok(Message {
                sequence: stored.seq,
                time_us: stored.time.0,
                headers: decode(&stored.hdrs)?,
                body: decode(&stored.data)?,
                subject: stored.subject,
            })
        };
        found.into_values().map(convert).collect()
    }
}

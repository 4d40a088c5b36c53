//! Asks the source for its streams and consumers, through the API of `JetStream`.

use anyhow::{Context as _, bail};
use chrono::DateTime;
use serde::{Deserialize, Deserializer, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{
    FromNatsOptions,
    connection::{Connection, ReceivedMessage, TIMEOUT, Transient},
};

/// The source has refused a request.
#[derive(Debug, Deserialize, thiserror::Error)]
#[error("the source answers: {description}")]
pub(super) struct Refused {
    code: u16,
    #[serde(default)]
    pub err_code: u16,
    description: String,
}

pub(super) struct Source {
    pub connection: Connection,
    /// The prefix of the `JetStream` API's subjects.
    pub api: String,
    dropped: Vec<String>,
}

/// Microseconds since the Unix epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Time(pub i64);

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let time = DateTime::parse_from_rfc3339(&String::deserialize(deserializer)?);
        Ok(Self(time.map_err(serde::de::Error::custom)?.timestamp_micros()))
    }
}

#[derive(Deserialize)]
pub(super) struct Stream {
    pub config: Value,
    pub created: Time,
    pub state: State,
}

#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct State {
    pub messages: u64,
    bytes: u64,
    pub first_seq: u64,
    pub last_seq: u64,
    pub last_ts: Time,
    pub num_deleted: u64,
    pub deleted: Vec<u64>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Deserialize)]
pub(super) struct SequencePair {
    pub consumer_seq: u64,
    pub stream_seq: u64,
}

#[derive(PartialEq, Eq, Deserialize)]
pub(super) struct Consumer {
    pub name: String,
    pub config: Value,
    pub created: Time,
    pub delivered: SequencePair,
    pub ack_floor: SequencePair,
    pub num_ack_pending: u64,
    pub num_redelivered: u64,
}

pub(super) struct Consumers {
    pub durable: Vec<Consumer>,
    /// The names of the temporary consumers that expect acknowledgements.
    pub temporary: Vec<String>,
}

impl Stream {
    pub(super) fn name(&self) -> &str {
        self.config["name"].as_str().unwrap_or_default()
    }

    /// Returns whether messages expire.
    pub(super) fn has_expiry(&self) -> bool {
        self.config["max_age"].as_u64() > Some(0) || self.config["allow_msg_ttl"] == true
    }

    /// Returns an error text if the stream's messages would exceed its `max_bytes` in Wiber. That can happen to a
    /// memory stream, because Wiber counts each message with the larger overhead of a file stream.
    pub(super) fn size_limit_problem(&self) -> Option<String> {
        const EXTRA_BYTES_PER_MESSAGE: u64 = 18;
        let (most, needed) = (
            self.config["max_bytes"].as_u64()?,
            self.state.bytes + EXTRA_BYTES_PER_MESSAGE * self.state.messages,
        );
        (self.config["storage"] == "memory" && needed > most)
            .then(|| format!("max_bytes is {most}, but Wiber counts up to {needed} bytes for these messages"))
    }
}

/// Reads the answer to a request.
pub(super) fn parse<T: DeserializeOwned>(answer: &ReceivedMessage) -> anyhow::Result<T> {
    #[derive(Deserialize)]
    struct Failure {
        error: Option<Refused>,
    }
    let refused = if answer.subject.is_empty() {
        Some(Refused {
            code: 403,
            err_code: 0,
            description: String::from_utf8_lossy(&answer.body).into_owned(),
        })
    } else if answer.status() == Some("503") {
        bail!(Transient(
            "JetStream does not answer: is it on for this account, or has it a domain (--nats-domain)?"
                .to_owned()
        ));
    } else {
        serde_json::from_slice::<Failure>(&answer.body)?.error
    };
    match refused {
        Some(refused) if refused.code == 503 => bail!(Transient(refused.to_string())),
        Some(refused) => bail!(refused),
        None => serde_json::from_slice(&answer.body).context("cannot read the source's answer"),
    }
}

impl Source {
    pub(super) fn new(connection: Connection, options: &FromNatsOptions) -> Self {
        let domain = options.nats_domain.as_ref().map(|domain| format!("{domain}."));
        Self {
            connection,
            api: format!("$JS.{}API", domain.unwrap_or_default()),
            dropped: options.drop_setting.clone(),
        }
    }

    pub(super) fn max_payload(&self) -> u64 {
        self.connection.info.max_payload
    }

    /// Sends all requests without waiting for answers in between. Returns the answers in no particular order.
    pub(super) async fn request_all(
        &mut self,
        call: &str,
        bodies: &[String],
    ) -> anyhow::Result<Vec<ReceivedMessage>> {
        let replies = self
            .connection
            .send(&format!("{}.{call}", self.api), bodies)
            .await?;
        let mut answers = Vec::new();
        while answers.len() < replies.len() {
            let silent = || Transient(format!("the source does not answer {call}"));
            let answer = self.connection.next_message(TIMEOUT).await?.ok_or_else(silent)?;
            // Ignore other answers, because they belong to requests that have ended.
            if answer.subject.is_empty() || replies.contains(&answer.subject) {
                answers.push(answer);
            }
        }
        Ok(answers)
    }

    pub(super) async fn request<T: DeserializeOwned>(
        &mut self,
        call: &str,
        body: Value,
    ) -> anyhow::Result<T> {
        let body = if body.is_null() {
            String::new()
        } else {
            body.to_string()
        };
        parse(&self.request_all(call, &[body]).await?[0])
    }

    async fn list<T: DeserializeOwned>(&mut self, call: &str, key: &str) -> anyhow::Result<Vec<T>> {
        let mut all = Vec::new();
        loop {
            let mut page: Value = self.request(call, json!({ "offset": all.len() })).await?;
            if let Some(missing) = page["missing"].as_array().filter(|missing| !missing.is_empty()) {
                bail!(Transient(format!(
                    "the source cannot describe {}",
                    json!(missing)
                )));
            }
            let items: Option<Vec<T>> = serde_json::from_value(page[key].take())?;
            let is_empty = items.as_ref().is_none_or(Vec::is_empty);
            all.extend(items.into_iter().flatten());
            if is_empty || Some(all.len() as u64) >= page["total"].as_u64() {
                return Ok(all);
            }
        }
    }

    /// Returns the names of the streams to copy. An empty `wanted` means all streams. In `wanted`, a bucket or an object
    /// store may be named without its prefix `KV_` or `OBJ_`.
    pub(super) async fn stream_names(&mut self, wanted: Vec<String>) -> anyhow::Result<Vec<String>> {
        let all: Vec<String> = self.list("STREAM.NAMES", "streams").await?;
        anyhow::ensure!(!all.is_empty(), "this account of the source has no streams");
        let find = |name: String| {
            let mut forms = ["", "KV_", "OBJ_"]
                .into_iter()
                .map(|prefix| format!("{prefix}{name}"));
            forms
                .find(|form| all.contains(form))
                .with_context(|| format!("the source has no stream {name}"))
        };
        if wanted.is_empty() {
            Ok(all)
        } else {
            wanted.into_iter().map(find).collect()
        }
    }

    fn drop_settings(&self, config: &mut Value) {
        if let Some(fields) = config.as_object_mut() {
            // Dropping the setting `mirror` also drops `mirror_direct`.
            let is_dropped = |key: &str| {
                self.dropped
                    .iter()
                    .any(|name| name == key.replace("mirror_direct", "mirror").as_str() || name == key)
            };
            fields.retain(|key, _| !is_dropped(key));
        }
    }

    /// Requests a stream's configuration and state. If `lists_deleted` is true, the state lists the deleted sequences
    /// between the first and the last message.
    pub(super) async fn stream(&mut self, name: &str, lists_deleted: bool) -> anyhow::Result<Stream> {
        let request = json!({ "deleted_details": lists_deleted });
        let mut stream: Stream = self.request(&format!("STREAM.INFO.{name}"), request).await?;
        self.drop_settings(&mut stream.config);
        Ok(stream)
    }

    pub(super) async fn consumers(&mut self, stream: &str) -> anyhow::Result<Consumers> {
        let mut all: Vec<Consumer> = self.list(&format!("CONSUMER.LIST.{stream}"), "consumers").await?;
        all.sort_by(|a, b| a.name.cmp(&b.name));
        let is_temporary =
            |consumer: &mut Consumer| consumer.config["durable_name"].as_str().is_none_or(str::is_empty);
        let temporary = all
            .extract_if(.., is_temporary)
            .filter(|of| of.config["ack_policy"] != "none")
            .map(|of| of.name)
            .collect();
        for consumer in &mut all {
            self.drop_settings(&mut consumer.config);
        }
        Ok(Consumers {
            durable: all,
            temporary,
        })
    }
}

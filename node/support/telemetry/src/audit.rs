//! Audit lines: one log line for each request that deletes or reconfigures something.
//!
//! An [`Entry`] is created for a request before the request is checked, and writes its line when it is dropped. So a
//! request that is abandoned half-way is logged too. Every request that might have taken effect is logged. A client can
//! easily cause many refusals, so only a limited number of refusals are logged in each period. The rest are only
//! counted.
//!
//! A line must not contain a message's key, lane, id, header or body. There are two reasons: users without access to
//! messages might read the log, and erasing a message does not erase log lines.

use std::{
    borrow::Cow,
    collections::BTreeMap,
    fmt::Display,
    net::{IpAddr, SocketAddr},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use serde::Deserialize as _;
use serde_json::Value;
use wiber_protocol::{status::FaultKind, text::HIDDEN};

use crate::log::truncate_text;

/// The log target of audit lines.
pub const TARGET: &str = crate::log::AUDIT_TARGET;
/// The first directive of every log filter. It keeps audit logging on, unless the user's filter explicitly sets a level
/// for `audit`.
pub const AUDIT_FILTER: &str = "audit=info";
/// The time between two calls of [`Audit::end_period`].
pub const PERIOD: Duration = Duration::from_mins(1);
/// Maximum number of logged refusals per client and period. Further refusals are only counted.
const REFUSALS_PER_CLIENT: u64 = 20;
/// Maximum number of clients whose refusals are counted separately in a period. Further clients share one count.
const MAX_CLIENTS: usize = 32;
/// The prefixes of the NATS subjects that are safe to log. These subjects contain only the name of a stream or a
/// consumer.
const SHOWN_SUBJECTS: [&str; 4] = [
    "$JS.API.STREAM.",
    "$JS.API.CONSUMER.DELETE.",
    "$JS.API.CONSUMER.PAUSE.",
    "$JS.API.CONSUMER.RESET.",
];

/// The names of the fields whose values can contain a part of a message, or a secret.
const SECRET_NAMES: &str = "data filter_subject filter_subjects find headers key keys lane message_id password subject text ticket token unique";

/// Who has sent a request, and from where.
#[derive(Clone, Debug, Default)]
pub struct Actor {
    /// The user name with which the client has logged in at a node.
    pub user: Option<String>,
    /// The role at the gateway.
    pub role: Option<&'static str>,
    pub from: Option<SocketAddr>,
    /// The client's address as a proxy reports it. This text is not verified.
    pub forwarded_for: Option<String>,
}

/// Identifies a client for counting its refusals: `(user, role, IP address)`.
type Client = (Option<String>, Option<&'static str>, Option<IpAddr>);

/// The audit log of one process.
#[derive(Debug, Default)]
pub struct Audit(Mutex<Refusals>);

/// The refusals of the current period.
#[derive(Debug, Default)]
struct Refusals {
    by_client: BTreeMap<Client, u64>,
    of_others: u64,
}

impl Refusals {
    /// Counts a refusal. Returns whether the refusal should be logged.
    fn count_refusal(&mut self, actor: &Actor) -> bool {
        let client = (actor.user.clone(), actor.role, actor.from.map(|from| from.ip()));
        if self.by_client.len() == MAX_CLIENTS && !self.by_client.contains_key(&client) {
            self.of_others += 1;
            return false;
        }
        let count = self.by_client.entry(client).or_default();
        *count += 1;
        *count <= REFUSALS_PER_CLIENT
    }
}

impl Audit {
    /// Creates the audit entry for a request. `action` becomes the message of the log line, so never pass text from a
    /// client.
    pub fn begin(
        self: &Arc<Self>,
        actor: Actor,
        action: impl Into<Cow<'static, str>>,
        object: &str,
    ) -> Entry {
        Entry {
            audit: self.clone(),
            actor,
            action: action.into(),
            object: truncate_text(object),
            details: None,
            outcome: Outcome::Unknown,
            is_routine: false,
        }
    }

    /// Logs the number of refused requests that got no line of their own, and resets the counts for the next period.
    pub fn end_period(&self) {
        let Refusals { by_client, of_others } = std::mem::take(&mut *self.refusals());
        for ((user, role, from), count) in by_client {
            if let refusals @ 1.. = count.saturating_sub(REFUSALS_PER_CLIENT) {
                let (user, from) = (user.as_deref(), from.map(|from| from.to_canonical().to_string()));
                tracing::warn!(target: TARGET, user, role, from, refusals, "further requests of this client were refused");
            }
        }
        if of_others > 0 {
            tracing::warn!(target: TARGET, refusals = of_others, "requests of further clients were refused");
        }
    }

    fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// How a request has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded. Contains the number of messages that it deleted or marked, if the request counts them.
    Done(Option<u64>),
    /// Nothing was changed, for this reason.
    Refused(String),
    /// The outcome is unknown. The request might have taken effect, or might still take effect later.
    Unknown,
    /// Write no audit line. Either the request will be retried, or it turned out to change nothing permanent.
    Void,
}

impl Outcome {
    pub fn refused(reason: impl Display) -> Self {
        Self::Refused(truncate_text(&reason.to_string()))
    }
}

/// The audit line of a request in progress. If [`Self::end`] is never called, the outcome is logged as unknown.
#[derive(Debug)]
pub struct Entry {
    audit: Arc<Audit>,
    pub actor: Actor,
    action: Cow<'static, str>,
    object: String,
    details: Option<String>,
    outcome: Outcome,
    is_routine: bool,
}

impl Entry {
    /// Sets the details of the request that the line shows, such as the new settings.
    pub fn describe(&mut self, details: &str) {
        self.details = (!details.is_empty()).then(|| truncate_text(details));
    }

    /// Marks the request as one that changes nothing permanent. It is then logged only if it is refused.
    pub fn mark_routine(&mut self) {
        self.is_routine = true;
    }

    pub fn end(mut self, outcome: Outcome) {
        self.outcome = outcome;
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let (outcome, messages, reason) = match &self.outcome {
            Outcome::Done(messages) if !self.is_routine => ("done", *messages, None),
            Outcome::Unknown if !self.is_routine => ("unknown", None, None),
            Outcome::Refused(reason) if self.audit.refusals().count_refusal(&self.actor) => {
                ("refused", None, Some(reason.as_str()))
            }
            _ => return,
        };
        let actor = &self.actor;
        let from = actor
            .from
            .map(|from| SocketAddr::new(from.ip().to_canonical(), from.port()).to_string());
        tracing::info!(
            target: TARGET,
            object = self.object.as_str(),
            user = actor.user.as_deref(),
            role = actor.role,
            from,
            forwarded_for = actor.forwarded_for.as_deref(),
            outcome,
            messages,
            details = self.details.as_deref(),
            reason,
            "{}",
            self.action
        );
    }
}

/// Formats named values as `name=value`, for [`Entry::describe`]. Omits values that could contain a secret or a part of
/// a message.
pub fn format_fields<'a>(values: impl IntoIterator<Item = (&'a str, &'a Value)>) -> String {
    let shown = values.into_iter().map(|(name, value)| match value {
        Value::String(text)
            if name == "subject" && SHOWN_SUBJECTS.iter().any(|start| text.starts_with(start)) =>
        {
            format!("{name}={text}")
        }
        _ if is_secret(name, value) => format!("{name}={HIDDEN}"),
        Value::String(text) if !text.contains([' ', '=']) => format!("{name}={text}"),
        _ => format!("{name}={value}"),
    });
    shown.collect::<Vec<_>>().join(" ")
}

/// Returns whether a value, or any value nested in it, must be left out of the audit log.
fn is_secret(name: &str, value: &Value) -> bool {
    // Check each part of the name, because an HTML form names a nested value as `outer[inner]`.
    let is_named = |part| SECRET_NAMES.split(' ').any(|secret| secret == part);
    match value {
        _ if name.split(['[', ']']).any(is_named) => true,
        // A field named `kind` is safe to log only if it holds a `FaultKind`. Otherwise it holds text from a job's
        // error, which is secret.
        _ if name == "kind" => FaultKind::deserialize(value).is_err(),
        Value::Object(inner) => inner.iter().any(|(name, value)| is_secret(name, value)),
        Value::Array(items) => items.iter().any(|item| is_secret(name, item)),
        _ => false,
    }
}

/// Like [`format_fields`], for the keys of a JSON object. Returns `None` for other bytes.
pub fn format_json_fields(bytes: &[u8]) -> Option<String> {
    let object: serde_json::Map<String, Value> = serde_json::from_slice(bytes).ok()?;
    Some(format_fields(
        object.iter().map(|(name, value)| (name.as_str(), value)),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_one_client_nor_many_get_unlimited_refusals() {
        let at = |host, port| Actor {
            from: Some(SocketAddr::from(([10, 0, 0, host], port))),
            ..Actor::default()
        };
        let mut refusals = Refusals::default();
        assert_eq!(
            (0..1_000)
                .filter(|port| refusals.count_refusal(&at(0, *port)))
                .count(),
            20
        );
        assert_eq!(
            (1..=200)
                .filter(|host| refusals.count_refusal(&at(*host, 1)))
                .count(),
            31
        );
        assert_eq!(
            refusals.by_client.values().sum::<u64>() + refusals.of_others,
            1_200
        );
    }

    #[test]
    fn secrets_and_parts_of_messages_are_left_out() {
        let listed =
            format_json_fields(br#"{"before":7,"key":"ada","note":"a key=b","subject":"$KV.people.ada"}"#);
        assert_eq!(listed.unwrap(), r#"before=7 key=… note="a key=b" subject=…"#);
        let inner = br#"{"a":[{"lane":"ada"}],"b[keys]":"ada","filter_subject":"ada","find":"ada","kind":"ada","lanes":1}"#;
        assert_eq!(
            format_json_fields(inner).unwrap(),
            "a=… b[keys]=… filter_subject=… find=… kind=… lanes=1"
        );
        assert_eq!(format_json_fields(br#"{"kind":"cut"}"#).unwrap(), "kind=cut");
        assert_eq!(format_json_fields(br#"{"unique":"ada"}"#).unwrap(), "unique=…");
        let deletion = format_json_fields(br#"{"subject":"$JS.API.CONSUMER.DELETE.S.c"}"#);
        assert_eq!(deletion.unwrap(), "subject=$JS.API.CONSUMER.DELETE.S.c");
    }
}

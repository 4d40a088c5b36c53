//! The accepted values for each key of the configuration file.

use serde::{Deserialize, Deserializer};
use serde_yaml::Value;

use super::{MAX_NODE_ID_BYTES, MAX_PORT};
use crate::{address, ids::ClusterId, line::check_pattern, quantity, record::LARGEST_BODY_BYTES};

const EXPECTED_BOOL: &str = "`true` or `false`";
const EXPECTED_COUNT: &str = "a whole number above 0 without quotes, such as 100000";
const EXPECTED_PATTERNS: &str = r#"a list of topics or patterns in quotes, such as ["orders.*", "logs.>"]"#;

/// The accepted values of each key, for error messages. `[]` stands for any item of a list.
#[rustfmt::skip]
pub(super) const EXPECTED: [(&str, &str); 44] = [
    ("nodes", "a list of nodes, at least one, each `{ id, host, port }`"),
    ("nodes[]", "a node `{ id, host, port }`, if needed with `listen`, `advertise`, `nats`, `nats_monitor` and `nats_websocket`"),
    ("nodes[].id", "a string of 1 to 32 of the characters A-Z a-z 0-9 _ - (a number needs quotes)"),
    ("nodes[].host", "a host name or address without a port and without white space"),
    ("nodes[].listen", "an address of this machine without a port, or 0.0.0.0 for all"),
    ("nodes[].advertise", "a host name or address without a port and without white space"),
    ("nodes[].port", "a port from 1 to 64535 without quotes (port + 1000 must fit, too)"),
    ("nodes[].nats", "a port from 1 to 65535 without quotes, such as 4222"),
    ("nodes[].nats_monitor", "a port from 1 to 65535 without quotes, such as 8222"),
    ("nodes[].nats_websocket", "a port from 1 to 65535 without quotes, such as 9222"),
    ("nats", "a mapping with `optional`, `origins`, `domain` or `no_auth_user`; the ports belong to each node"),
    ("nats.optional", EXPECTED_BOOL),
    ("nats.domain", "a string of 1 to 32 of the characters A-Z a-z 0-9 _ -, other than API, ACK, FC and EVENT"),
    ("nats.no_auth_user", "the name of one of the `users`"),
    ("nats.origins", r#"a list of origins without a path, such as ["https://shop.example.org", "http://localhost:5173"], or ["*"]"#),
    ("retention", "a mapping with `max_age` or `max_bytes`"),
    ("retention.max_age", "an age with its unit, such as 30m, 12h or 7d (ms, s, m, h, d)"),
    ("retention.max_bytes", "a size with its unit, such as 500MB or 10GiB (B, KB, MB, GB, TB, KiB, MiB, GiB, TiB)"),
    ("limits", "a mapping with `max_message`, `max_topics`, `max_tracked_records`, `max_delayed_records` or `max_ended_jobs`"),
    ("limits.max_topics", EXPECTED_COUNT),
    ("limits.max_tracked_records", EXPECTED_COUNT),
    ("limits.max_delayed_records", EXPECTED_COUNT),
    ("limits.max_ended_jobs", EXPECTED_COUNT),
    ("limits.max_message", "a size of at most 8MiB with its unit, such as 64KiB (B, KB, MB, KiB, MiB)"),
    ("network", "`lan` or `wan`"),
    ("tls", "a mapping `{ dir }`, if needed with `automatic`, `optional` and `trust_loopback`"),
    ("tls.automatic", EXPECTED_BOOL),
    ("tls.dir", "the folder with the certificates"),
    ("tls.optional", EXPECTED_BOOL),
    ("tls.trust_loopback", EXPECTED_BOOL),
    ("users", "a list of users, each `{ name, password_hash }` with rights"),
    ("users[]", "a user `{ name, password_hash }`, with any of `publish`, `subscribe`, `manage`, `monitor` and `token`"),
    ("users[].name", "a string of 1 to 32 of the characters A-Z a-z 0-9 _ - (a number needs quotes)"),
    ("users[].password_hash", "`sha256:` and 64 digits 0-9 a-f, as `wiber certs --user NAME` prints it, or the hash that it prints with `--password-stdin`"),
    ("users[].next_password_hash", "a hash as in `password_hash`; `wiber certs --user NAME --renew` prints one"),
    ("users[].publish", EXPECTED_PATTERNS),
    ("users[].subscribe", EXPECTED_PATTERNS),
    ("users[].manage", EXPECTED_PATTERNS),
    ("users[].monitor", EXPECTED_BOOL),
    ("users[].token", EXPECTED_BOOL),
    ("insecure", EXPECTED_BOOL),
    ("trust_loopback", EXPECTED_BOOL),
    ("aliases", "a list of host names or addresses without a port"),
    ("cluster_id", "the 32 digits 0-9 a-f that `wiber status` prints, in quotes"),
];

/// Returns whether `value` is accepted for the key `place`, which must be one of [`EXPECTED`].
pub(super) fn is_valid_value(place: &str, value: &Value) -> bool {
    let text = value.as_str().unwrap_or_default();
    match place {
        _ if matches!(value, Value::Tagged(_)) => false,
        "nodes" => value.as_sequence().is_some_and(|nodes| !nodes.is_empty()),
        "nodes[].id" | "users[].name" | "nats.no_auth_user" => is_node_id(text),
        "nats.domain" => is_node_id(text) && !matches!(text, "API" | "ACK" | "FC" | "EVENT"),
        "nodes[].host" | "nodes[].listen" | "nodes[].advertise" => address::host(text).is_some(),
        "nodes[].port" => (1..=MAX_PORT.into()).contains(&value.as_u64().unwrap_or_default()),
        "nats.origins" => value
            .as_sequence()
            .is_some_and(|items| items.iter().all(|item| item.as_str().is_some_and(is_origin))),
        "nodes[].nats" | "nodes[].nats_monitor" | "nodes[].nats_websocket" => {
            (1..=u16::MAX.into()).contains(&value.as_u64().unwrap_or_default())
        }
        "retention.max_age" => parse_age_ms(text).is_some(),
        "retention.max_bytes" => parse_size_bytes(text).is_some(),
        "network" => matches!(text, "lan" | "wan"),
        "limits.max_message" => parse_size_bytes(text).is_some_and(|size| size <= LARGEST_BODY_BYTES as u64),
        "limits.max_topics"
        | "limits.max_tracked_records"
        | "limits.max_delayed_records"
        | "limits.max_ended_jobs" => value.as_u64().is_some_and(|count| count > 0),
        "cluster_id" => text.parse::<ClusterId>().is_ok(),
        "tls.dir" => !text.is_empty(),
        "tls.optional" | "tls.trust_loopback" | "users[].monitor" | "users[].token" | "nats.optional"
        | "insecure" | "trust_loopback" | "tls.automatic" => value.is_bool(),
        "users" => value.is_sequence(),
        "aliases" => value.as_sequence().is_some_and(|items| {
            items.iter().all(|item| {
                item.as_str()
                    .is_some_and(|text| address::host(text) == Some(text))
            })
        }),
        "users[].password_hash" | "users[].next_password_hash" => is_password_hash(text),
        "users[].publish" | "users[].subscribe" | "users[].manage" => {
            let is_pattern = |item: &Value| item.as_str().is_some_and(|text| check_pattern(text).is_ok());
            value
                .as_sequence()
                .is_some_and(|items| items.iter().all(is_pattern))
        }
        _ => value.is_mapping(),
    }
}

fn is_origin(text: &str) -> bool {
    let host = text.trim_end_matches('/').split_once("://").map(|(_, host)| host);
    text == "*" || host.is_some_and(|host| !host.is_empty() && !host.contains(['/', '*', ' ', '?', '#']))
}

fn is_password_hash(text: &str) -> bool {
    let is_hex = |digits: &str, len| {
        digits.len() == len
            && digits
                .bytes()
                .all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'))
    };
    match text.split(':').collect::<Vec<_>>()[..] {
        ["sha256", hash] => is_hex(hash, 64),
        ["pbkdf2-sha256", rounds, salt, hash] => {
            matches!(rounds.parse(), Ok(1..=10_000_000_u32)) && is_hex(salt, 32) && is_hex(hash, 64)
        }
        _ => false,
    }
}

/// Returns whether `text` is a valid name of a node.
pub fn is_node_id(text: &str) -> bool {
    let is_valid = |c: char| c.is_ascii_alphanumeric() || c == '_' || c == '-';
    (1..=MAX_NODE_ID_BYTES).contains(&text.len()) && text.chars().all(is_valid)
}

/// Parses an age above 0. A number without a unit is refused, because the node would have to guess the unit.
fn parse_age_ms(text: &str) -> Option<u64> {
    let ms = quantity::time_span(text)?.as_millis().try_into().ok()?;
    (ms > 0).then_some(ms)
}

/// Parses a size above 0 with its unit.
fn parse_size_bytes(text: &str) -> Option<u64> {
    quantity::size(text).filter(|bytes| *bytes > 0)
}

/// Converts an age such as `12h` to milliseconds, or a size such as `10GiB` to bytes. An invalid text becomes `None`,
/// which [`is_valid_value`] refuses later.
pub(super) fn quantity<'de, D: Deserializer<'de>>(value: D) -> Result<Option<u64>, D::Error> {
    let text = String::deserialize(value)?;
    Ok(parse_age_ms(&text).or_else(|| parse_size_bytes(&text)))
}

/// Deserializes a size in bytes. An invalid value becomes 0, which [`is_valid_value`] refuses later.
pub(super) fn message_size<'de, D: Deserializer<'de>>(value: D) -> Result<usize, D::Error> {
    let size = quantity(value)?.and_then(|size| size.try_into().ok());
    Ok(size.unwrap_or_default())
}

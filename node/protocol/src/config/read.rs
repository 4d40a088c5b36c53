//! Parses and checks a configuration file. Every error names the line of the wrong value or key.

use std::mem::discriminant;

use serde::{Deserialize, de::IgnoredAny};
use serde_yaml::{Deserializer, Value};

use super::{
    ConfigFile, NodeEntry, encoding,
    fault::LineFault,
    rules::{EXPECTED, is_valid_value},
};
use crate::text::without_logins;

/// Maximum size of a configuration file, in bytes. This is enough for some hundred nodes. In a larger file, finding the
/// line of an error would take too long.
const MAX_FILE_BYTES: usize = 64 << 10;

pub(super) fn read_config(bytes: &[u8]) -> Result<ConfigFile, LineFault> {
    if bytes.len() > MAX_FILE_BYTES {
        let reason = "the file is larger than 64 KiB; is this the configuration of a cluster?";
        return Err(LineFault(1, reason.to_owned()));
    }
    let text = &encoding::decode_text(bytes)?;
    let fault = |at: usize, reason: &str| Err(LineFault(text[..at].split('\n').count(), reason.to_owned()));
    // Search for control characters before parsing, because `serde_yaml` reports them without a line.
    let control = |c: char| c.is_control() && !matches!(c, '\t' | '\n' | '\r' | '\u{85}');
    if let Some(at) = text.find(control) {
        return fault(at, "contains a control character; save the file as UTF-8 text");
    }
    let mut lines = text.split(['\n', '\r']).map(str::trim);
    if lines.all(|line| line.is_empty() || line.starts_with('#')) {
        return fault(0, "the file is empty, expected a mapping with the list `nodes`");
    }
    parse(text).map_err(|LineFault(line, reason)| {
        // Clamp the line number, because the parser may report a line after the end of the file.
        let line = line.clamp(1, text.lines().count());
        // Remove logins from the reason and escape its control characters, because the reason may quote the file.
        let reason = without_logins(&reason);
        let escaped = reason.chars().map(|c| {
            if c.is_control() {
                c.escape_default().to_string()
            } else {
                c.to_string()
            }
        });
        let hint = encoding::hint(text.lines().nth(line - 1).unwrap_or_default());
        LineFault(line, escaped.collect::<String>() + hint)
    })
}

fn parse(text: &str) -> Result<ConfigFile, LineFault> {
    // Check the syntax first. Otherwise a syntax error could be reported as a missing key in an earlier line.
    for document in Deserializer::from_str(text) {
        if let Err(e) = IgnoredAny::deserialize(document) {
            let LineFault(line, mut reason) = e.into();
            let broken = text.lines().nth(line - 1).unwrap_or_default();
            if broken.trim_start_matches(' ').starts_with('\t') {
                reason += "; indent with spaces, not with tabs";
            }
            return Err(LineFault(line, reason));
        }
    }
    let mut documents = Deserializer::from_str(text);
    let mut config =
        match ConfigFile::deserialize(documents.next().expect("even an empty file is a document")) {
            // Search for the line of a duplicate key, because the parser reports the wrong line.
            Err(e) if e.to_string().contains("duplicate field") => {
                let doubled = |e: serde_yaml::Error| e.to_string().contains("duplicate entry");
                let line = first_failing_line(text, |part| part.is_err_and(doubled));
                return Err(LineFault(line, LineFault::from(e).1));
            }
            config => config?,
        };
    if let Some(Err(e)) = documents.next().map(AlwaysFails::deserialize) {
        let reason = "expected one YAML document, not a second one";
        return Err(LineFault(LineFault::from(e).0, reason.to_owned()));
    }
    config.nodes.iter_mut().for_each(remove_brackets);
    check(text, &config)?;
    Ok(config)
}

/// Turns `[::1]` into `::1`, because sockets take an IPv6 address without brackets.
fn remove_brackets(node: &mut NodeEntry) {
    for host in node
        .listen
        .iter_mut()
        .chain(&mut node.advertise)
        .chain([&mut node.host])
    {
        if let Some(bare) = crate::address::host(host) {
            *host = bare.to_owned();
        }
    }
}

/// A type that no YAML document can be parsed as. Parse a document as this type to get an error that contains the
/// document's line number.
#[derive(Deserialize)]
enum AlwaysFails {}

/// Checks the values, and refuses duplicate node ids and ports that two nodes on one host would both use.
fn check(text: &str, config: &ConfigFile) -> Result<(), LineFault> {
    let (nodes, users) = (&config.nodes, config.users.as_deref().unwrap_or_default());
    let tree = Value::Mapping(serde_yaml::from_str(text)?);
    let fault = |path: &str, reason: &str| {
        let kind = |tree: &Value| value_at(tree, path).map(discriminant);
        let line = first_failing_line(text, |part| part.is_ok_and(|part| kind(&part) == kind(&tree)));
        Err(LineFault(line, format!("{path}: {reason}")))
    };
    for at in 0..nodes.len().max(users.len()).max(1) {
        for (place, expected) in EXPECTED {
            let path = place.replace("[]", &format!("[{at}]"));
            if let Some(value) = value_at(&tree, &path).filter(|value| !is_valid_value(place, value)) {
                if place.ends_with("password_hash")
                    || (place == "users[].name" && value.as_str().is_some_and(|name| name.contains(':')))
                {
                    // Do not quote the value in the error. It could be a plain password, which must not appear in a
                    // log.
                    return fault(&path, &format!("expected {expected}"));
                }
                let value = serde_yaml::to_string(value)?;
                let reason = format!("invalid value `{}`, expected {expected}", value.trim_end());
                return fault(&path, &reason);
            }
        }
    }
    if config.users.is_some() && config.tls.is_none() && !config.insecure {
        let reason = "needs `tls:`, because passwords would be readable on the network and anybody could pose as a \
                      node; `wiber certs` makes the certificates, or `insecure: true` accepts this";
        return fault("users", reason);
    }
    if let Some(name) = config
        .nats
        .no_auth_user
        .as_ref()
        .filter(|name| users.iter().all(|user| user.name != **name))
    {
        return fault("nats.no_auth_user", &format!("`users` has no `{name}`"));
    }
    for (at, user) in users.iter().enumerate() {
        if user.password_hash.is_empty() && !config.tls.as_ref().is_some_and(|tls| tls.automatic) {
            let reason =
                "needs `password_hash`, which `wiber certs --user NAME` prints, or `tls.automatic: true`";
            return fault(&format!("users[{at}]"), reason);
        }
        if users[..at].iter().any(|other| other.name == user.name) {
            return fault(
                &format!("users[{at}].name"),
                &format!("duplicate name `{}`", user.name),
            );
        }
    }
    for (at, node) in nodes.iter().enumerate() {
        for other in &nodes[..at] {
            let (id, other_id) = (&node.id, &other.id);
            if id.eq_ignore_ascii_case(other_id) {
                let reason =
                    format!("duplicate id `{id}` (case is ignored): `{other_id}` has the same data folder");
                return fault(&format!("nodes[{at}].id"), &reason);
            }
            if let Some(port) = node.spec().shared_port(&other.spec()) {
                let reason = format!(
                    "nodes `{other_id}` and `{id}` would both use port {port} of host {}: each node uses port, \
                     port + 100, port + 200 and port + 1000",
                    node.spec().host
                );
                return fault(&format!("nodes[{at}]"), &reason);
            }
        }
        for (key, port) in node.nats_ports() {
            let mut neighbours = nodes
                .iter()
                .filter(|other| other.spec().is_on_same_host(&node.spec()));
            let uses_port = |other: &&NodeEntry| {
                other.spec().ports().contains(&port)
                    || other
                        .nats_ports()
                        .any(|(name, used)| used == port && (other.id != node.id || name != key))
            };
            if let Some(NodeEntry { id, .. }) = neighbours.find(uses_port) {
                let reason = format!("node `{id}` uses port {port} on the same host; choose another port");
                return fault(&format!("nodes[{at}].{key}"), &reason);
            }
        }
    }
    Ok(())
}

/// Returns the value at a path such as `nodes[1].id`.
fn value_at<'a>(tree: &'a Value, path: &str) -> Option<&'a Value> {
    let mut steps = path.split(['.', '[', ']']).filter(|step| !step.is_empty());
    steps.try_fold(tree, |value, step| match step.parse::<usize>() {
        Ok(at) => value.get(at),
        // Search the keys by hand, because `Value::get` does not find a key with a YAML tag, such as `!tag id`.
        Err(_) => value
            .as_mapping()?
            .iter()
            .find(|(key, _)| key.as_str() == Some(step))
            .map(|(_, value)| value),
    })
}

/// Finds the line that causes an error, by parsing more and more lines of `text` until `shows` recognises the error in
/// the result. Returns that line's number, or 1 if the error never appears.
fn first_failing_line(text: &str, shows: impl Fn(serde_yaml::Result<Value>) -> bool) -> usize {
    let mut part = String::new();
    let mut contains_error = |line: &str| {
        part += line;
        // The first lines may end inside brackets, and then do not parse. So also try them with closing brackets added.
        let mut ends = ["", "}", "}]", "}}", "}]}"].iter();
        ends.any(|end| shows(serde_yaml::from_str(&format!("{part}{end}"))))
    };
    text.split_inclusive('\n')
        .position(&mut contains_error)
        .map_or(1, |at| at + 1)
}

//! Parses hosts and addresses of nodes as people write them.

use std::net::Ipv6Addr;

/// The client port to use if an address names no port. The first node of a default cluster listens on this port.
pub const DEFAULT_PORT: u16 = 9101;

/// The error for a text that is not the address of a node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{address}` is not of the form HOST:PORT: {reason}")]
pub struct AddressError {
    address: String,
    reason: &'static str,
}

/// Parses one or more addresses, separated by commas, semicolons or white space. The id of each node is its address.
pub fn parse_list(text: &str) -> Result<Vec<NodeSpec>, AddressError> {
    let error = |address: &str, reason| AddressError {
        address: address.to_owned(),
        reason,
    };
    // Refuse a text that looks as if it contains a password. Hide the whole text in the error, not only one address: a
    // password with a separator in it would span several addresses.
    if text.contains(['@', '?', '=']) {
        return Err(error(
            crate::text::HIDDEN,
            "an address has no login; name the user and the password apart from it",
        ));
    }
    let words = text.split(|c: char| c == ',' || c == ';' || c.is_whitespace());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if words.is_empty() {
        return Err(error(text, "it is empty"));
    }
    // Refuse a bare port in a list, as in `box 9102` or `box:9101,9102`. It would otherwise be read as a node on this
    // machine.
    if words.len() > 1 && words.iter().any(|word| is_number(word.trim_start_matches(':'))) {
        return Err(error(text, "in a list, each port needs its host"));
    }
    let node = |word| {
        let (host, port) = parse(word).map_err(|reason| error(word, reason))?;
        Ok(NodeSpec {
            id: host_and_port(host, port),
            host: host.to_owned(),
            port,
        })
    };
    words.into_iter().map(node).collect()
}

/// Parses `host:port`. A missing host is this machine, and a missing port is [`DEFAULT_PORT`].
pub(crate) fn parse(address: &str) -> Result<(&str, u16), &'static str> {
    let address = match address.split_once("://") {
        None => address,
        Some(("tcp" | "wiber", rest)) => rest.trim_end_matches('/'),
        Some(_) => {
            return Err("name the client port of a node, such as 127.0.0.1:9101, not a URL of the gateway");
        }
    };
    let (name, port) = match address.rsplit_once(':') {
        None if is_number(address) => ("127.0.0.1", address),
        Some(("", port)) => ("127.0.0.1", port),
        Some((name, port)) if let Some(name) = host(name) => (name, port),
        _ => {
            let name = host(address).ok_or("the host is neither a host name nor an IP address")?;
            return Ok((name, DEFAULT_PORT));
        }
    };
    match port.parse() {
        Ok(port @ 1..) => Ok((name, port)),
        _ => Err("the port is not a number from 1 to 65535"),
    }
}

/// Validates a host name or an IP address. Returns it in the form that the system's resolver expects, without brackets
/// around an IPv6 address.
pub fn host(text: &str) -> Option<&str> {
    let is_name = |name: &str| {
        let is_allowed = |c: char| c.is_alphanumeric() || "-._".contains(c);
        !name.is_empty() && name.chars().all(is_allowed)
    };
    let in_brackets = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let host = in_brackets.unwrap_or(text);
    let is_valid = match host.split_once('%') {
        Some((address, zone)) => address.parse::<Ipv6Addr>().is_ok() && is_name(zone),
        None => is_name(host) || host.parse::<Ipv6Addr>().is_ok(),
    };
    (is_valid && host.len() <= MAX_HOST_BYTES).then_some(host)
}

/// Returns the text `host:port`, with brackets around an IPv6 address.
pub fn host_and_port(host: &str, port: u16) -> String {
    if host.contains(':') {
        format!("[{host}]:{port}")
    } else {
        format!("{host}:{port}")
    }
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Maximum length of a host name, in bytes (RFC 1035, section 2.3.4).
pub const MAX_HOST_BYTES: usize = 253;

/// The name and the address of a configured node, as other machines see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeSpec {
    /// The node's name, `[A-Za-z0-9_-]{1,32}`. Two names must not differ only in case, because the names are also
    /// folder names, and some file systems ignore case.
    pub id: String,
    /// The host name or IP address that other machines use to connect to the node.
    pub host: String,
    /// The port of the client line protocol, 1 to [`MAX_PORT`].
    pub port: u16,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_read_in_their_usual_forms() {
        for (text, expected) in [
            ("box:1", "box:1"),
            ("box", "box:9101"),
            ("9102", "127.0.0.1:9102"),
            (":9102", "127.0.0.1:9102"),
            ("tcp://box:1/", "box:1"),
            ("[::1]:2", "[::1]:2"),
            ("::1:9102", "[::1]:9102"),
            ("[::1]", "[::1]:9101"),
            ("::1", "[::1]:9101"),
            ("fd00::2", "[fd00::2]:9101"),
            ("[fe80::1%eth0]:2", "[fe80::1%eth0]:2"),
            (" a:1, b:2;c:3 d:4,\r\n", "a:1 b:2 c:3 d:4"),
        ] {
            let ids: Vec<_> = parse_list(text)
                .unwrap()
                .into_iter()
                .map(|node| node.id)
                .collect();
            assert_eq!(ids.join(" "), expected);
        }
    }

    #[test]
    fn a_wrong_address_is_refused_with_its_reason() {
        for (text, reason) in [
            (" ,", "empty"),
            ("box:", "the port"),
            ("box:0", "the port"),
            ("box:99999", "the port"),
            ("box 9102", "needs its host"),
            ("box:9101,9102", "needs its host"),
            ("http://box:8080/", "gateway"),
            ("[::1:2", "the host"),
            ("wiber://shop:se,cret@box:1", "`…` is not"),
            ("config/cluster.yaml", "the host"),
        ] {
            let error = parse_list(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}

//! Detects HTTP requests on the port of the line protocol.
//!
//! A web page can make a browser send an HTTP request to this port, with commands in the request's body. The node must
//! not execute these commands. So the node closes a connection whose first line is an HTTP request.

/// Returns whether the first line of a connection is HTTP or TLS.
///
/// Also detects requests with an unknown HTTP method, because a web page that uses DNS rebinding can send any method.
pub fn looks_like_http(line: &[u8]) -> bool {
    const METHODS: [&str; 10] = [
        "GET", "POST", "HEAD", "OPTIONS", "PUT", "DELETE", "PATCH", "CONNECT", "TRACE", "PRI",
    ];
    const TLS_HANDSHAKE: u8 = 0x16;
    if line.first() == Some(&TLS_HANDSHAKE) {
        return true;
    }
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    let (method, target, version) = (words.next(), words.next(), words.next());
    let (Some(method), Some(target)) = (method, target) else {
        return false;
    };
    let is_path = target.starts_with('/') || target.contains("://") || target == "*";
    let has_version = version
        .and_then(|version| version.get(..5))
        .is_some_and(|prefix| prefix.eq_ignore_ascii_case("HTTP/"));
    let is_known = METHODS.iter().any(|known| method.eq_ignore_ascii_case(known));
    (is_known && (is_path || has_version)) || (is_path && has_version && words.next().is_none())
}

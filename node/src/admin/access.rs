//! Refuses HTTP requests for a host name that this node does not have.
//!
//! This prevents DNS rebinding: a web site points its own host name at this node's address, so that its pages can read
//! the node's answers. Such requests have the site's name in the `Host` header. An IP address in the header is safe,
//! because a web site can redirect only its own name.

use std::{net::IpAddr, sync::Arc};

use axum::{
    extract::{Request, State},
    http::{HeaderMap, StatusCode, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use wiber_net::names::bare;

pub(super) async fn check_host_header(
    State(host_names): State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    // Accept any host name for a health probe. Probes use the names of services and load balancers, and their answers
    // are public anyway.
    let is_probe = super::login::is_probe(&request);
    let asked = request.uri().host().or_else(|| host_header(request.headers()));
    match asked {
        Some(name) if is_probe || is_accepted_host(name, &host_names) => next.run(request).await,
        Some(_) => (
            StatusCode::FORBIDDEN,
            "this node has another host name; use its IP address, localhost or its host in cluster.yaml, or add this name to `aliases` there\n",
        )
            .into_response(),
        None => (StatusCode::BAD_REQUEST, "send exactly one valid Host header\n").into_response(),
    }
}

/// Like [`check_host_header`], but also accepts host names that can exist only in a private network.
pub(super) async fn check_service_host(
    host_names: State<Arc<[String]>>,
    request: Request,
    next: Next,
) -> Response {
    let is_private = |name: &str| {
        name.trim_end_matches('.')
            .rsplit_once('.')
            .is_none_or(|(_, last)| matches!(last, "svc" | "local" | "internal" | "consul"))
    };
    if host_header(request.headers())
        .map(without_port)
        .is_some_and(is_private)
    {
        next.run(request).await
    } else {
        check_host_header(host_names, request, next).await
    }
}

fn host_header(headers: &HeaderMap) -> Option<&str> {
    let mut values = headers.get_all(header::HOST).iter();
    let only = values.next().filter(|_| values.next().is_none());
    only.and_then(|value| value.to_str().ok())
}

/// Returns whether a request with the `Host` header `asked` is accepted. The header is a host, with or without a port.
fn is_accepted_host(asked: &str, host_names: &[String]) -> bool {
    let name = without_port(asked);
    let literal = name
        .strip_prefix('[')
        .and_then(|rest| rest.strip_suffix(']'))
        .unwrap_or(name);
    let name = bare(literal);
    name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || host_names
            .iter()
            .any(|host| name.eq_ignore_ascii_case(bare(host)))
}

fn without_port(asked: &str) -> &str {
    match asked.rsplit_once(':') {
        Some((name, port)) if !name.ends_with(':') && port.bytes().all(|digit| digit.is_ascii_digit()) => {
            name
        }
        _ => asked,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ip_addresses_and_own_names_are_accepted() {
        let names = ["box7.lan".to_owned(), "box7".to_owned()];
        for own in [
            "127.0.0.1:9201",
            "127.0.0.1",
            "localhost:9201",
            "LOCALHOST",
            "[::1]:9201",
            "[::1]",
            "::1",
            "192.168.1.7:80",
            "box7.lan:9201",
            "Box7.lan",
            "box7:9201",
        ] {
            assert!(is_accepted_host(own, &names), "{own}");
        }
        for foreign in [
            "",
            ":9201",
            "evil.example",
            "evil.example:9201",
            "localhost.evil.example",
            "127.0.0.1.evil.example",
            "box7.lan.evil.example",
            "box7.lan:x",
            "127.0.0.1:9201:80",
        ] {
            assert!(!is_accepted_host(foreign, &names), "{foreign}");
        }
    }
}

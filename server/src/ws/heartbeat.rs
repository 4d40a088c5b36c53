//! The parameter `heartbeat` of sockets and event streams. A browser hides pings and SSE comments from the page's
//! scripts. So the page needs a heartbeat frame to distinguish a quiet topic from a dead connection. Existing clients
//! do not expect that frame, so it is sent only if the client sets this parameter.

use axum::{extract::FromRequestParts, http::request::Parts};
use schemars::JsonSchema;

use super::{Sockets, frame::Frame, json};
use crate::{
    openapi::{Describe, Operation},
    request::{ApiError, QueryOf, from_params},
};

/// This extractor removes its parameter from the query. It must come before the route's [`QueryOf`].
#[derive(Clone, Copy, JsonSchema)]
pub(super) struct Heartbeat {
    /// Whether the gateway sends the event `heartbeat` every 15 s. With heartbeats on, a client should reconnect after
    /// 40 s without any event.
    pub heartbeat: bool,
}

from_params!(Heartbeat { heartbeat: flag() } with IGNORES_UNKNOWN);

impl Heartbeat {
    pub(super) fn apply_to(self, sockets: Sockets) -> Sockets {
        if self.heartbeat {
            sockets.with_heartbeat(json(&Frame::Heartbeat))
        } else {
            sockets
        }
    }
}

impl<S: Send + Sync> FromRequestParts<S> for Heartbeat {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let pairs = parts.uri.query().unwrap_or_default().split('&');
        let (own, others): (Vec<_>, Vec<_>) =
            pairs.partition(|pair| pair.split('=').next() == Some("heartbeat"));
        if own.is_empty() {
            return Ok(Self { heartbeat: false });
        }
        let rest = format!("{}?{}", parts.uri.path(), others.join("&"));
        let QueryOf(heartbeat) = QueryOf::from_request_parts(parts, state).await?;
        parts.uri = rest
            .parse()
            .expect("a target stays valid without one of its parameters");
        Ok(heartbeat)
    }
}

impl Describe for Heartbeat {
    fn describe(operation: &mut Operation<'_>) {
        QueryOf::<Self>::describe(operation);
    }
}

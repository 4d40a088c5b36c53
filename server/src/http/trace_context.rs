//! Copies a request's HTTP headers `traceparent` and `tracestate` into its messages, so that the trace continues in the
//! handlers of these messages.

use std::convert::Infallible;

use axum::{
    extract::FromRequestParts,
    http::{HeaderMap, request::Parts},
};
use wiber_client::Publish;

use crate::{openapi::Describe, request::GatewayState};

/// The headers of a request that is part of a trace.
pub(super) struct TraceContext(Option<HeaderMap>);

impl FromRequestParts<GatewayState> for TraceContext {
    type Rejection = Infallible;

    async fn from_request_parts(request: &mut Parts, _: &GatewayState) -> Result<Self, Infallible> {
        let is_traced = request.headers.contains_key("traceparent");
        Ok(Self(is_traced.then(|| request.headers.clone())))
    }
}

impl Describe for TraceContext {}

impl TraceContext {
    pub(super) fn add_to(&self, message: Publish) -> Publish {
        message.traced(|name| {
            // Join the values of all headers of this name, because HTTP lets a sender split a list into several
            // headers.
            let parts = self
                .0
                .as_ref()?
                .get_all(name)
                .iter()
                .map(|value| value.to_str().ok());
            Some(parts.collect::<Option<Vec<_>>>()?.join(","))
        })
    }
}

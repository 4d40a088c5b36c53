//! Axum extractors for the path and the query of a request. They answer invalid values with an [`ApiError`].

use std::sync::Arc;

use axum::{
    extract::{FromRequestParts, Path, Query},
    http::request::Parts,
};
use serde::de::DeserializeOwned;

use super::{
    error::ApiError,
    params::{FromParams, Params},
};

/// The arguments of a server function, attached to the request as an extension. They are used instead of the request's
/// query and body. Their names are already checked.
#[derive(Clone)]
pub(crate) struct Arguments(pub(crate) Arc<Params>);

/// The variables of a request's path.
pub(crate) struct PathOf<T>(pub(crate) T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for PathOf<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        let path = Path::from_request_parts(parts, state).await;
        // All path variables are strings, so the only possible error is invalid UTF-8.
        path.map(|Path(value)| Self(value))
            .map_err(|_| ApiError::invalid("The %-encoded bytes in the path are not valid UTF-8."))
    }
}

/// Refuses a query or a form that is not valid UTF-8 after percent-decoding. The parser would silently replace the
/// invalid bytes, so two different ids or keys could become equal.
pub(crate) fn require_utf8(form: &[u8]) -> Result<(), ApiError> {
    let decoded = percent_encoding::percent_decode(form).decode_utf8();
    decoded
        .map(drop)
        .map_err(|_| ApiError::invalid("The %-encoded bytes in the parameters are not valid UTF-8."))
}

/// The parameters of a request's query.
pub(crate) struct QueryOf<T>(pub(crate) T);

impl<T: FromParams, S: Send + Sync> FromRequestParts<S> for QueryOf<T> {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, ApiError> {
        if let Some(Arguments(arguments)) = parts.extensions.get() {
            return T::from_params(arguments).map(Self);
        }
        require_utf8(parts.uri.query().unwrap_or_default().as_bytes())?;
        let pairs = Query::from_request_parts(parts, state).await;
        let Query(pairs) =
            pairs.map_err(|_| ApiError::invalid("The query is not a list of `name=value`."))?;
        Params::from_query(pairs).read().map(Self)
    }
}

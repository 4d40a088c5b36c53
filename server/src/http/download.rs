//! An answer that the browser saves as a file.

use std::sync::Arc;

use axum::{
    body::Body,
    http::header,
    response::{IntoResponse, Response},
};
use futures_util::{Stream, StreamExt as _};
use wiber_api::words::percent_encode;

use crate::{
    connections::{Connection, Waiting},
    openapi::{Describe, Operation},
    request::ApiError,
};

pub(super) struct Download {
    name: String,
    body: Body,
}

impl Download {
    /// An error among the `parts` aborts the connection, so that the client cannot mistake a partial file for a complete
    /// one.
    pub(super) fn new(
        connection: &Arc<Connection>,
        name: String,
        parts: impl Stream<Item = anyhow::Result<Vec<u8>>> + Send + 'static,
    ) -> Result<Self, ApiError> {
        let place = connection.acquire_waiting_slot(Waiting::Download)?;
        let parts = parts.inspect(move |_| {
            let _kept_to_the_end = &place;
        });
        Ok(Self {
            name,
            body: Body::from_stream(parts),
        })
    }
}

impl IntoResponse for Download {
    fn into_response(self) -> Response {
        let disposition = format!("attachment; filename*=UTF-8''{}", percent_encode(&self.name));
        (
            [
                (header::CONTENT_TYPE, "application/octet-stream"),
                (header::CONTENT_DISPOSITION, &disposition),
            ],
            self.body,
        )
            .into_response()
    }
}

impl Describe for Download {
    fn describe(operation: &mut Operation<'_>) {
        operation.add_answer(
            "application/octet-stream",
            &serde_json::json!({"type": "string", "format": "binary"}),
        );
    }
}

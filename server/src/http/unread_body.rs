//! Reads and discards the rest of a request's body after an early answer, such as 413 or 401.
//!
//! Many clients send the whole body before they read the answer. If the gateway closed the connection meanwhile, they
//! would report a broken pipe instead of the status (RFC 9112, section 9.6).

use std::{
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use axum::{
    body::{Body, Bytes, HttpBody},
    http::{Request, header},
};
use http_body_util::BodyExt as _;
use hyper::body::{Frame, Incoming, SizeHint};
use tokio::{runtime::Handle, time::timeout};

/// The connection is closed if the rest of the body takes longer than this.
const DISCARD_TIMEOUT: Duration = Duration::from_secs(15);
/// The connection is closed if the client sends nothing for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Wraps the request's body, so that dropping the body discards its rest in the background.
pub(super) fn discard_on_drop(request: Request<Incoming>) -> Request<Body> {
    let is_sending = !request.headers().contains_key(header::EXPECT);
    request.map(|body| {
        Body::new(DiscardOnDrop {
            body: Body::new(body),
            is_sending,
        })
    })
}

struct DiscardOnDrop {
    body: Body,
    /// Whether the client is sending the body. With `Expect: 100-continue`, the client starts sending only when the
    /// gateway first reads the body.
    is_sending: bool,
}

impl HttpBody for DiscardOnDrop {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        let polled = Pin::new(&mut self.body).poll_frame(context);
        self.is_sending = !matches!(polled, Poll::Ready(None | Some(Err(_))));
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for DiscardOnDrop {
    fn drop(&mut self) {
        if self.is_sending
            && !self.body.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            let mut body = std::mem::take(&mut self.body);
            // At most one discard task runs per connection, because the connection's next request can only start after
            // this body.
            runtime.spawn(timeout(DISCARD_TIMEOUT, async move {
                while let Ok(Some(Ok(_))) = timeout(IDLE_TIMEOUT, body.frame()).await {}
            }));
        }
    }
}

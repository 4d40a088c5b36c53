//! Requests and replies, built from ordinary messages with two headers.
//!
//! One header of a request names the topic for the reply. The other header is an id, which the reply repeats.
//!
//! A client receives its replies on an inbox topic. All clients share 256 inbox topics, `_inbox.00` to `_inbox.ff`,
//! because the number of topics in a cluster is limited. Each client recognises its own replies by the id. Clients that
//! log in as a user share 16 topics instead, `_inbox.<user>.0` to `_inbox.<user>.f`. Access rights can then keep other
//! users from reading the replies.

mod inbox;
mod serve;

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout_at};
use wiber_protocol::line::{HEADER_CORRELATION_ID, HEADER_REPLY_TO, RecordDetails};

pub(crate) use self::inbox::Inbox;
pub use self::serve::ServeError;
use crate::{Client, Publish, PublishError, Published};

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The request was certainly not published.
    #[error(transparent)]
    NotPublished(PublishError),
    /// The request was published, or may have been, but no reply arrived in time.
    #[error("no reply came in time")]
    NoReply,
    /// The client could not subscribe to its inbox, so it did not publish the request.
    #[error("cannot subscribe to the inbox for replies: {0}")]
    NoInbox(String),
}

/// Why a reply failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// The record is not a request: it lacks the header with the reply topic, or the header with the request's id.
    #[error("a record without reply-to and correlation-id is no request")]
    NoRequest,
    /// The reply was not published, or it is unknown whether it was.
    #[error(transparent)]
    Publish(#[from] PublishError),
}

impl Client {
    /// Publishes `body` to `topic` as a request, and waits for the first reply, for up to `timeout`. A failover during
    /// this time delays the reply but does not lose it.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(client: &wiber_client::Client) -> Result<(), wiber_client::RequestError> {
    /// let reply = client.request("prices", "apples", Duration::from_secs(5)).await?;
    /// println!("apples cost {}", reply.text);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`RequestError`].
    pub async fn request(
        &self,
        topic: &str,
        body: impl Into<Bytes>,
        timeout: Duration,
    ) -> Result<RecordDetails, RequestError> {
        let until = Instant::now() + timeout;
        // Subscribe before publishing. Otherwise a fast reply would be missed.
        let inbox = self.inbox.open(&self.inner, until).await?;
        let id = self.inner.make_id();
        let mut waiting = inbox.wait_for(&id);
        let publish = Publish::new(topic, body)
            .id(&id)
            .header(HEADER_REPLY_TO, &inbox.topic)
            .header(HEADER_CORRELATION_ID, &id)
            .deadline(until.saturating_duration_since(Instant::now()));
        tokio::select! {
            biased;
            // Also wait for the reply here, because it may arrive before the cluster acknowledges the publish of the
            // request.
            reply = waiting.reply() => return Ok(reply),
            published = self.send(&publish) => match published {
                Ok(_) | Err(PublishError::Unknown(_)) => {}
                Err(error) => return Err(RequestError::NotPublished(error)),
            },
        }
        timeout_at(until, waiting.reply())
            .await
            .map_err(|_| RequestError::NoReply)
    }

    /// Publishes a reply to a request.
    ///
    /// # Errors
    /// See [`ReplyError`].
    pub async fn reply(
        &self,
        request: &RecordDetails,
        body: impl Into<Bytes>,
    ) -> Result<Published, ReplyError> {
        let header = |key: &str| request.headers.get(key).ok_or(ReplyError::NoRequest);
        let reply = Publish::new(header(HEADER_REPLY_TO)?, body)
            .header(HEADER_CORRELATION_ID, header(HEADER_CORRELATION_ID)?);
        Ok(self.send(&reply).await?)
    }
}

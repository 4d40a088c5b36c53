//! Answers requests as a member of a consumer group.

use std::collections::HashSet;

use bytes::Bytes;
use futures_util::{StreamExt as _, future::OptionFuture, stream::FuturesUnordered};
use wiber_protocol::{
    denial,
    line::{LineError, RecordDetails},
};

use super::ReplyError;
use crate::{
    AckError, Client, DEFAULT_MAX_RUN, Detailed, GroupOptions, Lease, MemberEvent, MemberHandle,
    PublishError, Refusal, group::pause_meter::PauseMeter,
};

/// Why [`Client::serve`] ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServeError {
    /// A name or an option for joining the group is invalid.
    #[error(transparent)]
    Refused(#[from] LineError),
    /// The group was deleted or cannot be joined.
    #[error("{0}")]
    Ended(String),
    /// A reply was not published, or it is unknown whether it was. The request will be delivered again.
    #[error("cannot reply: {0}")]
    Reply(ReplyError),
    /// A request was answered but could not be acknowledged. It may be delivered again.
    #[error("cannot acknowledge a request: {0}")]
    Ack(#[from] AckError),
}

fn request_identity(request: &RecordDetails) -> (u64, String) {
    (request.offset, request.id.clone())
}

/// Runs the future `answer`, and meanwhile extends the request's deadline if there is a lease.
async fn run_with_lease<T>(lease: Option<Lease>, answer: impl Future<Output = T>) -> T {
    match lease {
        Some(lease) => lease.during_at_most(DEFAULT_MAX_RUN, answer).await,
        None => answer.await,
    }
}

impl Client {
    /// Answers the requests on a topic as a member of a consumer group. The group delivers each request to one of its
    /// members.
    ///
    /// `answer` returns the reply, or `None` to reject the request. A rejected request is delivered again. Up to
    /// [`GroupOptions::max_in_flight`] answers are computed concurrently. For a record that is not a request, `answer`
    /// is called as well, and its reply is dropped.
    ///
    /// A request is acknowledged only after its reply is stored. If a member fails before that, another member answers
    /// the request. While an answer is computed, its deadline is extended for up to [`DEFAULT_MAX_RUN`].
    ///
    /// Runs until an error. Unfinished answers are then cancelled, and their requests will be delivered again.
    ///
    /// ```no_run
    /// # async fn example(client: wiber_client::Client) {
    /// use wiber_client::{GroupOptions, RecordDetails};
    ///
    /// let shout = async |request: RecordDetails| Some(request.text.to_uppercase());
    /// tokio::spawn(async move { client.serve("shout", "shouters", GroupOptions::new(), shout).await });
    /// # }
    /// ```
    ///
    /// # Errors
    /// See [`ServeError`].
    pub async fn serve<B: Into<Bytes>, R: Future<Output = Option<B>>>(
        &self,
        topic: &str,
        group: &str,
        options: GroupOptions,
        mut answer: impl FnMut(RecordDetails) -> R,
    ) -> Result<(), ServeError> {
        let mut member = self.join(topic, group, options)?;
        let handle = member.handle();
        let most = options.in_flight();
        let mut answers = FuturesUnordered::new();
        // The `(offset, id)` of each request whose answer is being computed. The offset alone is not enough: if the
        // cluster is replaced by a new one, the same offset can belong to a different request.
        let mut computing = HashSet::new();
        let mut pulse = PauseMeter::new();
        loop {
            let event = tokio::select! {
                biased;
                Some((key, answered)) = answers.next() => {
                    answered?;
                    computing.remove(&key);
                    continue;
                }
                // Limit the concurrent answers here, because the node's limit is not enough. After a reconnect, the
                // node does not count the answers that are still being computed.
                event = member.next_detailed(), if answers.len() < most => event,
                () = pulse.await_next_beat() => {
                    pulse.beat();
                    continue;
                }
            };
            match event {
                // The request was delivered again after a reconnect. Its answer is already being computed.
                Some(Detailed::Record(request)) if computing.contains(&request_identity(&request)) => {}
                Some(Detailed::Record(request)) => {
                    let lease = handle.lease(&request);
                    let confirmed = {
                        let confirming = lease.as_ref().map(|lease| lease.confirm(pulse.beat()));
                        let mut confirming = std::pin::pin!(OptionFuture::from(confirming));
                        loop {
                            tokio::select! {
                                biased;
                                confirmed = &mut confirming => break confirmed,
                                Some((key, answered)) = answers.next() => {
                                    answered?;
                                    computing.remove(&key);
                                }
                            }
                        }
                    };
                    if let Some(Err(lost)) = confirmed {
                        tracing::debug!("offset {} is not answered: {lost}", request.offset);
                        continue;
                    }
                    computing.insert(request_identity(&request));
                    let body = answer((*request).clone());
                    answers.push(self.answer_one(&handle, request, run_with_lease(lease, body)));
                }
                Some(Detailed::Other(MemberEvent::Ended { reason })) => {
                    return Err(ServeError::Ended(reason));
                }
                Some(_) => {}
                None => return Err(ServeError::Ended("the group was deleted".to_owned())),
            }
        }
    }

    async fn answer_one<B: Into<Bytes>>(
        &self,
        handle: &MemberHandle,
        request: Box<RecordDetails>,
        body: impl Future<Output = Option<B>>,
    ) -> ((u64, String), Result<(), ServeError>) {
        (
            request_identity(&request),
            self.try_answer(handle, &request, body).await,
        )
    }

    async fn try_answer<B: Into<Bytes>>(
        &self,
        handle: &MemberHandle,
        request: &RecordDetails,
        body: impl Future<Output = Option<B>>,
    ) -> Result<(), ServeError> {
        let Some(body) = body.await else {
            handle.nack(request).await;
            return Ok(());
        };
        match self.reply(request, body).await {
            Ok(_) | Err(ReplyError::NoRequest) => {}
            // Do not stop this member if the reply is rejected. The requester chooses the reply's topic, so one request
            // with a forbidden, full or new topic could otherwise stop the server.
            Err(ReplyError::Publish(PublishError::Rejected(reason)))
                if denial::is_of_command(&reason)
                    || matches!(Refusal::of(&reason), Some(Refusal::TopicFull | Refusal::NoMemory)) =>
            {
                tracing::warn!(
                    "cannot reply to request {} of {}: {reason}",
                    request.offset,
                    request.topic
                );
                handle.nack(request).await;
                return Ok(());
            }
            Err(error) => return Err(ServeError::Reply(error)),
        }
        match handle.ack(request).await {
            // `NotDelivered` means that nothing is left to acknowledge. Either the group was rewound or recreated, or
            // the cluster was replaced.
            Ok(()) | Err(AckError::NotDelivered { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

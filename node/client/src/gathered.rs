//! Combines many calls into one command. There is no timer: the calls that arrive while a command awaits its answer form the
//! next command.

use std::{
    slice,
    sync::{Arc, OnceLock, Weak},
};

use tokio::{
    sync::{mpsc, oneshot},
    time::timeout,
};
use wiber_protocol::{chat::conversation::MAX_AT_ONCE, line::LineError};

use crate::{Inner, ReadError, own_connection::OwnConnection};

/// Maximum number of queued requests, each of at most 500 bytes. Further calls wait until the queue has space.
const MAX_QUEUED_REQUESTS: usize = 4 * MAX_AT_ONCE;

/// A kind of request that can be batched, so that one command carries many requests.
pub(crate) trait Batchable: Sized + Send + Sync + 'static {
    type Answer: Send;

    fn line(requests: &[Self]) -> Result<Vec<u8>, LineError>;
    fn answers(line: &str) -> Option<Vec<Self::Answer>>;
}

type Call<R> = (R, oneshot::Sender<Result<<R as Batchable>::Answer, ReadError>>);

/// The queue of one kind of request. Its task starts with the first call, and ends with the client.
#[derive(Debug)]
pub(crate) struct RequestBatcher<R: Batchable>(OnceLock<mpsc::Sender<Call<R>>>);

impl<R: Batchable> RequestBatcher<R> {
    pub(crate) fn new() -> Self {
        Self(OnceLock::new())
    }

    pub(crate) async fn ask(&self, inner: &Arc<Inner>, request: R) -> Result<R::Answer, ReadError> {
        // Validate the request on its own, so that an invalid request cannot fail the whole batch.
        R::line(slice::from_ref(&request))?;
        let queue = self.0.get_or_init(|| {
            let (queue, calls) = mpsc::channel(MAX_QUEUED_REQUESTS);
            inner.runtime.spawn(serve(Arc::downgrade(inner), calls));
            queue
        });
        let (answer, answered) = oneshot::channel();
        let asking = async {
            queue.send((request, answer)).await.ok()?;
            answered.await.ok()
        };
        let answer = timeout(inner.options.read_timeout * 2, asking)
            .await
            .ok()
            .flatten();
        answer.unwrap_or_else(|| {
            Err(ReadError::Unavailable(
                "earlier requests were not answered in time".to_owned(),
            ))
        })
    }
}

async fn serve<R: Batchable>(client: Weak<Inner>, mut queue: mpsc::Receiver<Call<R>>) {
    let (mut connection, mut calls) = (OwnConnection::default(), Vec::new());
    while queue.recv_many(&mut calls, MAX_AT_ONCE).await > 0
        && let Some(inner) = client.upgrade()
    {
        let (requests, callers): (Vec<_>, Vec<_>) = calls.drain(..).unzip();
        let mut together = send_requests(&mut connection, &inner, &requests)
            .await
            .map(Vec::into_iter);
        for (request, caller) in requests.iter().zip(callers) {
            let answer = match &mut together {
                Ok(answers) => Ok(answers.next().expect("each request has an answer")),
                // Resend this request alone, because another request in the batch might have caused the refusal. The
                // exception is `not_marked`: that error concerns the whole cluster, so it would only recur.
                Err(ReadError::Rejected(why))
                    if !why.starts_with("ERR not_marked") && requests.len() > 1 && !caller.is_closed() =>
                {
                    let alone = send_requests(&mut connection, &inner, slice::from_ref(request)).await;
                    alone.map(|mut answers| answers.remove(0))
                }
                Err(error) => Err(error.clone()),
            };
            // Ignore a failed send, because the caller may have stopped waiting.
            drop(caller.send(answer));
        }
    }
}

async fn send_requests<R: Batchable>(
    connection: &mut OwnConnection,
    inner: &Inner,
    requests: &[R],
) -> Result<Vec<R::Answer>, ReadError> {
    let parse = |line: &str| R::answers(line).filter(|answers| answers.len() == requests.len());
    connection.ask(inner, &R::line(requests)?, parse).await
}

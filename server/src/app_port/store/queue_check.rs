//! Asks an up-to-date node whether a topic is a queue. New questions are batched while earlier ones are answered, so many
//! users cause only a few strong reads.

use tokio::sync::{mpsc, oneshot};
use wiber_client::{Client, ReadError};

/// Maximum number of topics that are checked in one request. It is also the capacity of the queue of checks. When that
/// is full, callers wait.
const MAX_BATCH_TOPICS: usize = 512;

type Question = (String, oneshot::Sender<Result<bool, ReadError>>);

/// A handle to the task that checks whether topics are queues. Dropping the handle ends the task.
pub(super) struct QueueCheck(mpsc::Sender<Question>);

impl QueueCheck {
    pub(super) fn start(client: Client) -> Self {
        let (questions, mut waiting) = mpsc::channel::<Question>(MAX_BATCH_TOPICS);
        tokio::spawn(async move {
            let mut asked = Vec::new();
            while waiting.recv_many(&mut asked, MAX_BATCH_TOPICS).await > 0 {
                let (topics, callers): (Vec<_>, Vec<_>) = asked.drain(..).unzip();
                let answers = client.are_queues(&topics).await;
                for (place, caller) in callers.into_iter().enumerate() {
                    // Ignore a failed send. It means that the caller's socket has closed.
                    drop(caller.send(answers.as_ref().map(|all| all[place]).map_err(Clone::clone)));
                }
            }
        });
        Self(questions)
    }

    pub(super) async fn is_queue(&self, topic: &str) -> Result<bool, ReadError> {
        let ended = || ReadError::Unavailable("the gateway is shutting down".to_owned());
        let (caller, answer) = oneshot::channel();
        self.0
            .send((topic.to_owned(), caller))
            .await
            .map_err(|_| ended())?;
        answer.await.map_err(|_| ended())?
    }
}

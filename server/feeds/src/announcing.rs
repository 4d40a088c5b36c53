//! Keeps asking the nodes to add a job to a queue for each message of a conversation or a room.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wiber_client::{Client, QueueChanges, WorkError, calls::CallError};
use wiber_protocol::chat::calls::{Declined, Request, Response};

/// The pause after some jobs were added, so that the next ones share a commit.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The pauses after a failure, before and after the first success. The first is short, because earlier messages get no job.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const JOBS_AT_ONCE: u64 = 512;

async fn announce(client: &Client, queue: &str, limit: u64, with_events: bool) -> Result<bool, CallError> {
    let queue = queue.to_owned();
    let request = if with_events {
        Request::AnnounceEvents { queue, limit }
    } else {
        Request::Announce { queue, limit }
    };
    let until = Instant::now() + CALL_TIMEOUT;
    Box::pin(client.call(request, until, &mut 0, Response::changed)).await
}

/// Calls `tell` with the result of each attempt. After the first `Ok`, the queue has its position. Never returns.
pub async fn announce_messages(
    client: &Client,
    queue: &str,
    wants_events: bool,
    mut tell: impl FnMut(Result<(), CallError>) + Send,
) {
    let mut limit = 0;
    loop {
        let mut result = announce(client, queue, limit, wants_events).await;
        if result == Err(CallError::Declined(Declined::NoQueue)) {
            match Box::pin(client.declare_queue(queue, QueueChanges::default())).await {
                Ok(_) => continue,
                Err(WorkError::Unknown(reason) | WorkError::Unavailable(reason)) => {
                    result = Err(CallError::Unavailable(reason));
                }
                Err(WorkError::Rejected(line)) => result = Err(CallError::rejected(line)),
                Err(error) => result = Err(CallError::rejected(format!("cannot declare the queue: {error}"))),
            }
        }
        let pause;
        (limit, pause) = match result {
            Ok(_) => (JOBS_AT_ONCE, BATCH_INTERVAL),
            Err(CallError::Unavailable(_) | CallError::Unknown(_)) if limit == 0 => (0, FIRST_RETRY_PAUSE),
            // A refused job takes room in the log, too. So a full queue is offered only one.
            Err(_) => (limit.min(1), RETRY_PAUSE),
        };
        tell(result.map(drop));
        sleep(pause).await;
    }
}

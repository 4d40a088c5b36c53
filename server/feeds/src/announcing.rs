//! Keeps asking the nodes to add a job to a queue for each message of a conversation or a room.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use wiber_client::{Client, QueueChanges, WorkError, calls::CallError};
use wiber_protocol::chat::calls::{Call, Declined, Reply};

/// The pause after some jobs were added, so that the next ones share a commit.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The pauses after a failure, before and after the first success. The first is short, because earlier messages get no job.
const FIRST_RETRY_PAUSE: Duration = Duration::from_millis(50);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The pause while the cluster has an older log format. Messages that follow the switch sooner get no job.
const SWITCH_PAUSE: Duration = Duration::from_millis(200);
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const JOBS_AT_ONCE: u64 = 512;

/// Calls `tell` with the result of each attempt. After the first `Ok`, the queue has its position. Never returns.
pub async fn announce_messages(
    client: &Client,
    queue: &str,
    mut tell: impl FnMut(Result<(), CallError>) + Send,
) {
    let mut limit = 0;
    loop {
        let call = Call::Announce {
            queue: queue.to_owned(),
            limit,
        };
        let mut result =
            Box::pin(client.call(call, Instant::now() + CALL_TIMEOUT, &mut 0, Reply::changed)).await;
        if result == Err(CallError::Declined(Declined::NoQueue)) {
            match Box::pin(client.declare_queue(queue, QueueChanges::default())).await {
                Ok(_) => continue,
                Err(WorkError::Unknown(reason) | WorkError::Unavailable(reason)) => {
                    result = Err(CallError::Unavailable(reason));
                }
                Err(WorkError::Rejected(line)) => result = Err(CallError::Rejected(line)),
                Err(error) => result = Err(CallError::Rejected(format!("cannot declare the queue: {error}"))),
            }
        }
        let pause;
        (limit, pause) = match result {
            Ok(_) => (JOBS_AT_ONCE, BATCH_INTERVAL),
            Err(CallError::Unavailable(_) | CallError::Unknown(_)) if limit == 0 => (0, FIRST_RETRY_PAUSE),
            Err(CallError::Declined(Declined::NeedsFormat)) => (0, SWITCH_PAUSE),
            // A refused job takes room in the log, too. So a full queue is offered only one.
            Err(_) => (limit.min(1), RETRY_PAUSE),
        };
        tell(result.map(drop));
        sleep(pause).await;
    }
}

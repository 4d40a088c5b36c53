//! Runs the connection that tells the client when jobs end. All waits of a client share this connection.
//!
//! A node forgets the waits when the connection closes, so a background task resends the open waits to the next node.
//! The task also switches nodes if the current node is silent or no longer receives the newest log entries.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError},
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    sync::{Notify, oneshot},
    time::sleep,
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    denial,
    job::JobRecord,
    line::{JobReply, JobRequest},
};

use super::{JobHandle, requests::encode_request};
use crate::{
    Inner, WorkError, backoff::Backoff, connection_error::ConnectionError, dialer::ConnectionPurpose,
    link::TASK_ENDED_MESSAGE, reasons::Reasons, wire::Wire,
};

/// Maximum number of unanswered commands. At this limit, further waits are sent only after the node has answered some
/// commands.
const MAX_UNANSWERED: usize = 1024;
/// The connection is closed after this long without anyone waiting for a job.
const IDLE_TIME: Duration = Duration::from_secs(30);

/// The result of a wait for a job. `None` means that the cluster does not know the job.
type WaitResult = Result<Option<Box<JobRecord>>, WorkError>;

/// Whether a waiter needs the job's details, or only its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WantedDetails {
    Record,
    State,
}

/// The open waits of a client, and the task that serves them. This must not be a field of [`Inner`]: the task keeps
/// `Inner` alive, so neither would ever be dropped.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    shared: Arc<Shared>,
    task: OnceLock<AbortOnDropHandle<Infallible>>,
}

#[derive(Debug, Default)]
struct Shared {
    table: Mutex<WaitTable>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct WaitTable {
    /// The open waits, by tag. The map needs no size limit: each entry belongs to a caller that is still waiting, and
    /// the node refuses waits beyond its own limit.
    open: BTreeMap<u64, Wait>,
    last_tag: u64,
    /// All open waits with a tag up to `sent_tag` have been sent on the current connection.
    sent_tag: u64,
    /// The waits that were sent on the current connection, but whose callers have stopped waiting.
    abandoned: BTreeSet<u64>,
}

#[derive(Debug)]
struct Wait {
    queue: String,
    line: Bytes,
    wanted: WantedDetails,
    caller: oneshot::Sender<WaitResult>,
}

impl Waits {
    pub(super) async fn wait(&self, handle: &JobHandle, wanted: WantedDetails) -> WaitResult {
        let (caller, ended) = oneshot::channel();
        let _registered = {
            let mut table = self.shared.table();
            table.last_tag += 1;
            let (tag, queue) = (table.last_tag, handle.queue.clone());
            let line = encode_request(&JobRequest::Wait {
                queue: queue.clone(),
                job: handle.job.clone(),
                tag,
                is_ahead: handle.is_ahead,
            })?;
            table.open.insert(
                tag,
                Wait {
                    queue,
                    line,
                    wanted,
                    caller,
                },
            );
            WaitGuard(&self.shared, tag)
        };
        self.task.get_or_init(|| {
            let client = Arc::clone(&handle.client.inner);
            let task = Task {
                shared: Arc::clone(&self.shared),
                backoff: client.backoff(),
                reasons: Reasons::default(),
                client,
            };
            AbortOnDropHandle::new(tokio::spawn(task.run()))
        });
        self.shared.changed.notify_one();
        ended
            .await
            .unwrap_or_else(|_| Err(WorkError::Unavailable(TASK_ENDED_MESSAGE.to_owned())))
    }
}

/// A guard that removes the wait with this tag when its caller stops waiting.
struct WaitGuard<'a>(&'a Shared, u64);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        let (mut table, tag) = (self.0.table(), self.1);
        if table.open.remove(&tag).is_some() && tag <= table.sent_tag {
            table.abandoned.insert(tag);
            self.0.changed.notify_one();
        }
    }
}

impl Shared {
    fn table(&self) -> MutexGuard<'_, WaitTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn complete_wait(&self, tag: u64, mut ended: WaitResult) {
        let Some(wait) = self.table().open.remove(&tag) else {
            return;
        };
        if let (WantedDetails::State, Ok(Some(record))) = (wait.wanted, &mut ended) {
            let whole = std::mem::take(&mut **record);
            (record.id, record.serial, record.state) = (whole.id, whole.serial, whole.state);
        }
        // Ignore a failed send, because the caller may have just stopped waiting.
        let _ = wait.caller.send(ended);
    }

    /// Queues the commands that were not sent on this connection yet, and adds their tags to `unanswered`. Returns whether
    /// any wait is open.
    fn send(&self, wire: &mut Wire, unanswered: &mut VecDeque<u64>) -> Result<bool, ConnectionError> {
        let table = &mut *self.table();
        while unanswered.len() < MAX_UNANSWERED {
            if let Some(tag) = table.abandoned.pop_first() {
                wire.queue_with(|line| JobRequest::Unwait { tag }.write(line))?;
                unanswered.push_back(tag);
            } else if let Some((tag, wait)) = table.open.range(table.sent_tag + 1..).next() {
                wire.queue_line(&wait.line);
                unanswered.push_back(*tag);
                table.sent_tag = *tag;
            } else {
                break;
            }
        }
        Ok(!table.open.is_empty())
    }
}

struct Task {
    client: Arc<Inner>,
    shared: Arc<Shared>,
    backoff: Backoff,
    /// The reasons for all connection failures since a node last accepted a wait.
    reasons: Reasons,
}

impl Task {
    async fn run(mut self) -> Infallible {
        let mut node = self.client.preferred_node();
        loop {
            let queue = {
                let mut table = self.shared.table();
                table.sent_tag = 0;
                table.abandoned.clear();
                table.open.values().next().map(|wait| wait.queue.clone())
            };
            let Some(queue) = queue else {
                self.shared.changed.notified().await;
                node = self.client.preferred_node();
                continue;
            };
            let Err(reason) = self.serve(node, &queue).await else {
                continue;
            };
            tracing::debug!(
                "the connection for waits has ended: {}",
                self.client.prefix_node_name(node, &reason.to_string())
            );
            if let Some(denial) = self
                .reasons
                .record_disconnect(node, &reason, self.client.nodes.count())
            {
                self.reasons.clear();
                let tags: Vec<_> = self.shared.table().open.keys().copied().collect();
                for tag in tags {
                    self.shared
                        .complete_wait(tag, Err(WorkError::Rejected(denial.clone())));
                }
            }
            // Prefer another node, so that the reads that follow a wait do not try the failed node first.
            if self.client.preferred_node() == node {
                self.client.set_preferred_node(self.client.next_node_after(node));
            }
            node = self.client.next_node_after(node);
            sleep(self.backoff.next()).await;
        }
    }

    /// Sends the waits to `node` and handles its notifications, until the node fails or no wait is left. To check that
    /// the node is up to date, sends it a read of `queue`.
    async fn serve(&mut self, node: usize, queue: &str) -> Result<(), ConnectionError> {
        let client = Arc::clone(&self.client);
        let mut wire = Wire::connect(&client, &client.nodes.get(node), ConnectionPurpose::Reads).await?;
        let mut behind = pin!(client.await_newer_node(node, queue, None, false));
        let mut unanswered = VecDeque::new();
        loop {
            let is_needed = self.shared.send(&mut wire, &mut unanswered)?;
            tokio::select! {
                biased;
                line = wire.next() => self.handle_line(str::from_utf8(&line?)?, &mut unanswered)?,
                (reason, _) = &mut behind => return Err(ConnectionError::Refused(reason.to_string())),
                () = self.shared.changed.notified() => {}
                () = sleep(IDLE_TIME), if !is_needed => return Ok(()),
            }
        }
    }

    fn handle_line(&mut self, line: &str, unanswered: &mut VecDeque<u64>) -> Result<(), ConnectionError> {
        match JobReply::parse(line) {
            Some(JobReply::Ended(tag, record)) => self.shared.complete_wait(tag, Ok(record)),
            Some(JobReply::Waiting(tag) | JobReply::Unwaited(tag)) if unanswered.front() == Some(&tag) => {
                unanswered.pop_front();
                self.backoff.reset();
                self.reasons.clear();
            }
            _ => {
                let refusal = WorkError::from_refusal_line(line).filter(|_| !denial::is_of_connection(line));
                let (tag, refusal) = unanswered
                    .pop_front()
                    .zip(refusal)
                    .ok_or_else(|| ConnectionError::from_answer(line))?;
                self.shared.complete_wait(tag, Err(refusal));
            }
        }
        Ok(())
    }
}

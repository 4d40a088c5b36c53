//! The connection that carries [calls](wiber_protocol::chat::calls) to one node. Answers arrive in any order.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    pin::pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::BytesMut;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until, timeout},
};
use wiber_protocol::{
    chat::calls::{ACCEPTED, Answer, Cause, REQUEST, Request, Response, take_frame},
    config::NodeSpec,
    line::MAX_ANSWER_LINE_BYTES,
    revocation::{ConnectionName, REVOKED_REASON},
};

use crate::{
    connection_error::ConnectionError,
    dialer::{ClusterId, ConnectionPurpose, Dialer, OpenError, OpenedConnection},
    link::TASK_ENDED_MESSAGE,
    reasons::{Failure, Reason},
    sender::Sender,
};

/// Callers wait while this many calls are queued. The queue stops while `MAX_UNSENT_BYTES` wait for the socket.
const MAX_QUEUED: usize = 1_024;
const MAX_UNSENT_BYTES: usize = 1 << 20;
const READ_BYTES: usize = 64 << 10;
const MAX_GREETING_BYTES: usize = 1 << 10;
/// A leader that was not reached is tried again after this time.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

type Outcome = Result<(Answer, Option<ClusterId>), Failure>;
type Queued = (Arc<Attempt>, oneshot::Sender<Outcome>);

/// One attempt of a call. Either the link's task sends it, or its caller withdraws it, whichever comes first.
#[derive(Debug)]
pub(crate) struct Attempt {
    call: Arc<Request>,
    is_taken: AtomicBool,
}

impl Attempt {
    pub(crate) fn new(call: Arc<Request>) -> Arc<Self> {
        Arc::new(Self {
            call,
            is_taken: false.into(),
        })
    }

    /// Returns false if the other side has taken the attempt already.
    pub(crate) fn take(&self) -> bool {
        !self.is_taken.swap(true, Relaxed)
    }
}

#[derive(Debug, Default)]
struct Status {
    name: Option<ConnectionName>,
    /// Whether the connection is open, and no call has timed out since the last answer.
    is_working: bool,
    probed_at: Option<Instant>,
}

#[derive(Clone, Debug, Default)]
struct SharedStatus(Arc<Mutex<Status>>);

impl SharedStatus {
    fn lock(&self) -> MutexGuard<'_, Status> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Dropping the link ends its task.
#[derive(Debug)]
pub(crate) struct CallLink {
    /// `None` only asks the task to connect.
    requests: mpsc::Sender<Option<Queued>>,
    status: SharedStatus,
}

impl CallLink {
    pub(crate) fn start(node: &NodeSpec, dialer: &Arc<Dialer>, runtime: &tokio::runtime::Handle) -> Self {
        let ((requests, queue), status) = (mpsc::channel(MAX_QUEUED), SharedStatus::default());
        let task = Task {
            node: node.clone(),
            dialer: dialer.clone(),
            queue,
            status: status.clone(),
            waiting: BTreeMap::new(),
        };
        runtime.spawn(task.run());
        Self { requests, status }
    }

    /// Sends a call and waits for its answer, without a timeout.
    pub(crate) async fn ask(&self, attempt: Arc<Attempt>) -> Outcome {
        let (caller, answer) = oneshot::channel();
        let asking = async {
            self.requests.send(Some((attempt, caller))).await.ok()?;
            answer.await.ok()
        };
        asking
            .await
            .unwrap_or_else(|| Err(Failure::Lost(TASK_ENDED_MESSAGE.to_owned())))
    }

    /// Returns whether the node answers. If not, tries to connect in the background.
    pub(crate) fn probe(&self) -> bool {
        let mut status = self.status.lock();
        if !status.is_working && status.probed_at.is_none_or(|at| at.elapsed() > RETRY_PAUSE) {
            status.probed_at = Some(Instant::now());
            // If the queue is full, the task connects anyway.
            drop(self.requests.try_send(None));
        }
        status.is_working
    }

    /// Notes that a call got no answer in time. Returns the name of the connection that may still carry it.
    pub(crate) fn note_timeout(&self) -> Option<ConnectionName> {
        let mut status = self.status.lock();
        status.is_working = false;
        status.name
    }
}

struct Task {
    node: NodeSpec,
    dialer: Arc<Dialer>,
    queue: mpsc::Receiver<Option<Queued>>,
    status: SharedStatus,
    /// The unanswered calls by their numbers, and whether each is a change.
    waiting: BTreeMap<u64, (oneshot::Sender<Outcome>, bool)>,
}

impl Task {
    async fn run(mut self) {
        while let Some(first) = self.queue.recv().await {
            match self.open().await {
                Ok(opened) => {
                    let name = opened.name;
                    *self.status.lock() = Status {
                        name,
                        is_working: true,
                        probed_at: None,
                    };
                    let Err(error) = self.exchange(opened, first).await;
                    *self.status.lock() = Status::default();
                    for (caller, is_change) in std::mem::take(&mut self.waiting).into_values() {
                        self.dialer.lost.mark_lost(name.filter(|_| is_change));
                        // Here and below, a failed send means that the caller no longer waits.
                        drop(caller.send(Err(Failure::Lost(error.to_string()))));
                    }
                }
                Err(error) => {
                    let reason = match error {
                        OpenError::Unavailable(line) => Reason::from_error_line(&line),
                        OpenError::Failed(error) => error.not_sent_reason(),
                    };
                    let queued = std::iter::from_fn(|| self.queue.try_recv().ok());
                    for (_, caller) in queued.chain([first]).flatten() {
                        drop(caller.send(Err(Failure::NotSent(reason.clone()))));
                    }
                }
            }
        }
    }

    async fn open(&self) -> Result<OpenedConnection, OpenError> {
        let mut opened = self.dialer.open(&self.node, ConnectionPurpose::Changes).await?;
        let mut line = Vec::new();
        let greeting = async {
            opened.outgoing.write_all(REQUEST).await?;
            opened.outgoing.flush().await?;
            while !line.ends_with(b"\n") && line.len() < MAX_GREETING_BYTES {
                line.push(opened.incoming.read_u8().await?);
            }
            Ok(())
        };
        match timeout(self.dialer.options.attempt_timeout, greeting).await {
            Ok(Ok(())) if line == ACCEPTED => Ok(opened),
            Ok(Ok(())) => Err(OpenError::Unavailable(
                String::from_utf8_lossy(&line).trim_end().to_owned(),
            )),
            Ok(Err(error)) => Err(OpenError::Failed(ConnectionError::Receive(error))),
            Err(_) => Err(OpenError::Failed(ConnectionError::Timeout)),
        }
    }

    async fn exchange(
        &mut self,
        mut opened: OpenedConnection,
        mut next: Option<Queued>,
    ) -> Result<Infallible, ConnectionError> {
        let mut left = pin!(self.dialer.await_cluster_change(opened.cluster.clone()));
        let (mut sender, mut received, mut frame) =
            (Sender::new(opened.outgoing), BytesMut::new(), BytesMut::new());
        let (patience, mut alive_at, mut number) =
            (self.dialer.options.attempt_timeout * 2, Instant::now(), 0);
        let mut stall_check = pin!(sleep_until(alive_at + patience));
        loop {
            while let Some((attempt, caller)) = next.take() {
                if self.waiting.is_empty() {
                    alive_at = Instant::now();
                }
                if !caller.is_closed() && attempt.take() {
                    number += 1;
                    frame.clear();
                    attempt.call.put_frame(&mut frame, number);
                    sender.queue(&frame);
                    self.waiting.insert(number, (caller, attempt.call.is_change()));
                }
                if sender.unsent_bytes() < MAX_UNSENT_BYTES {
                    next = self.queue.try_recv().ok().flatten();
                }
            }
            received.reserve(READ_BYTES);
            tokio::select! {
                biased;
                sent = sender.send_some(), if !sender.is_flushed() => sent?,
                read = opened.incoming.read_buf(&mut received) => {
                    if read.map_err(ConnectionError::Receive)? == 0 {
                        return Err(ConnectionError::Closed);
                    }
                    alive_at = Instant::now();
                    self.hand_out(&mut received, opened.cluster.as_ref(), opened.name)?;
                }
                () = &mut left => return Err(ConnectionError::ClusterReplaced),
                request = self.queue.recv(), if sender.unsent_bytes() < MAX_UNSENT_BYTES => {
                    next = request.ok_or(ConnectionError::ClientDropped)?;
                }
                () = &mut stall_check, if !self.waiting.is_empty() => {
                    if alive_at.elapsed() >= patience {
                        return Err(ConnectionError::NoAnswer(patience));
                    }
                    stall_check.as_mut().reset(alive_at + patience);
                }
            }
        }
    }

    /// Gives the complete answers in `received` to their callers.
    fn hand_out(
        &mut self,
        received: &mut BytesMut,
        cluster: Option<&ClusterId>,
        name: Option<ConnectionName>,
    ) -> Result<(), ConnectionError> {
        let invalid = |error| ConnectionError::Unexpected(format!("an invalid answer: {error}"));
        self.status.lock().is_working = true;
        let mut is_revoked = false;
        while let Some((number, frame)) = take_frame(received, MAX_ANSWER_LINE_BYTES).map_err(invalid)? {
            let answer = Answer::from_frame(frame).map_err(invalid)?;
            if let Response::Failed(failure) = &answer.response {
                self.dialer
                    .lost
                    .mark_lost(name.filter(|_| failure.cause == Cause::Unconfirmed));
                // A connection that is lost will be revoked, and can then change nothing.
                is_revoked |= matches!(failure.cause, Cause::Unconfirmed | Cause::Revoked);
            }
            if let Some((caller, _)) = self.waiting.remove(&number) {
                drop(caller.send(Ok((answer, cluster.cloned()))));
            }
        }
        if is_revoked {
            return Err(ConnectionError::Refused(REVOKED_REASON.to_owned()));
        }
        Ok(())
    }
}

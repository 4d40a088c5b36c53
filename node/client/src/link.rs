//! A persistent connection to one node. Commands are sent without waiting for earlier answers, and the node answers
//! them in order.
//!
//! The connection is opened for the first command and then kept open. If it fails, each waiting caller learns whether
//! its command was sent.
//!
//! A `BATCH` with its messages counts as one command.
//!
//! If a change gets no answer but could still take effect, its connection is recorded as
//! [lost](crate::lost). After the client has revoked that connection, it sends no further commands on it.
//! The client replaces the connection once the earlier commands have been answered.

use std::{
    collections::VecDeque,
    pin::pin,
    sync::{
        Arc, Mutex, PoisonError,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{
    io::AsyncReadExt as _,
    sync::{mpsc, oneshot},
    time::{Instant, sleep_until},
};
use wiber_protocol::{
    config::NodeSpec,
    denial,
    line::{
        GroupDetails, Line, LineSplitter, MAX_ANSWER_LINE_BYTES, MAX_BATCH_RECORDS, MAX_READ_BYTES,
        RecordDetails, RecordLineError, Reply, TopicDetails,
    },
    revocation::{ConnectionName, REVOKED_REASON},
};

use crate::{
    connection_error::ConnectionError,
    dialer::{ClusterId, ConnectionPurpose, Dialer, OpenError, OpenedConnection},
    lost::COMMIT_TIMEOUT_ANSWER,
    outside::Incoming,
    reasons::{Failure, Reason},
    sender::Sender,
};

/// Maximum number of requests in the queue of the connection's task. When the queue is full, callers wait.
const MAX_QUEUED: usize = 256;
/// No new request is sent while this many commands are unanswered.
const MAX_IN_FLIGHT: usize = 1024;
/// No new request is sent while this many bytes wait to be written to the socket.
const MAX_UNSENT_BYTES: usize = 1 << 20;
/// Maximum size of an answer in bytes. The client closes the connection if an answer is longer. A node's answer may
/// exceed [`MAX_READ_BYTES`] by one line.
const MAX_ANSWER_BYTES: usize = MAX_READ_BYTES + MAX_ANSWER_LINE_BYTES;
const READ_CHUNK_BYTES: usize = 64 << 10;

/// A complete answer: the listed records, topics or groups, and the last line.
#[derive(Debug, Default)]
pub(crate) struct Answer {
    pub(crate) records: Vec<RecordDetails>,
    pub(crate) topics: Vec<TopicDetails>,
    pub(crate) groups: Vec<GroupDetails>,
    /// The answers to the messages of a batch.
    pub(crate) parts: Vec<String>,
    pub(crate) reply: String,
    /// The node's cluster id, if the node reports it.
    pub(crate) cluster: Option<ClusterId>,
}

impl Answer {
    fn from_line(reply: &str) -> Self {
        Self {
            reply: reply.to_owned(),
            ..Self::default()
        }
    }

    /// Adds a record, topic or group to the answer. Returns false for any other line, which is the last line of the
    /// answer.
    fn add_listed_line(&mut self, line: &str) -> Result<bool, RecordLineError> {
        if line.starts_with("RECORD ") {
            self.records.push(RecordDetails::parse(line)?);
        } else if let Some(topic) = TopicDetails::parse(line) {
            self.topics.push(topic?);
        } else if let Some(group) = GroupDetails::parse(line) {
            self.groups.push(group?);
        } else {
            return Ok(false);
        }
        Ok(true)
    }
}

/// Receives the answer to one command.
pub(crate) type AnswerReceiver = oneshot::Receiver<Result<Answer, Failure>>;

#[derive(Debug)]
struct Request {
    /// One or more complete commands; a publish includes its body.
    commands: Bytes,
    /// One channel for each command, in the same order. It returns the command's answer to the caller.
    answers: Vec<oneshot::Sender<Result<Answer, Failure>>>,
    /// If set, the commands are not sent to a node of another cluster.
    only_in: Option<ClusterId>,
}

impl Request {
    fn first_line_bytes(&self) -> usize {
        self.commands.iter().take_while(|byte| **byte != b'\n').count() + 1
    }

    /// Returns whether the command is a `BATCH` or a `DONE --with`. The answer to these commands has one line per
    /// message.
    fn is_batch(&self) -> bool {
        let mut options = self.commands[..self.first_line_bytes() - 1]
            .split(|byte| *byte == b' ')
            .skip(3)
            .step_by(2);
        self.commands.starts_with(b"BATCH ")
            || (self.commands.starts_with(b"DONE ") && options.any(|word| word == b"--with"))
    }

    /// Answers all commands without sending them.
    fn answer_without_sending(self, result: impl Fn() -> Result<Answer, Failure>) {
        for answer in self.answers {
            let _ = answer.send(result());
        }
    }
}

pub(crate) const TASK_ENDED_MESSAGE: &str = "the connection's task has ended";

/// Sends commands over the persistent connection to one node. The connection belongs to a task, and callers share this
/// handle.
#[derive(Debug)]
pub(crate) struct Link {
    requests: mpsc::Sender<Request>,
    /// A running count of the records, topics and groups received. It includes those of an answer that is still
    /// incomplete.
    pub(crate) records: Arc<AtomicUsize>,
    name: Arc<OpenConnectionName>,
}

/// The name of a link's current connection. `None` while the link has no open connection.
#[derive(Debug, Default)]
struct OpenConnectionName(Mutex<Option<ConnectionName>>);

impl OpenConnectionName {
    fn set(&self, name: Option<ConnectionName>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = name;
    }
}

impl Link {
    /// Starts the task that owns the connection to `node`. The task ends when the link is dropped.
    pub(crate) fn open(node: &NodeSpec, dialer: &Arc<Dialer>, used: ConnectionPurpose) -> Self {
        Self::open_with_stall_timeout(node, dialer, used, dialer.options.attempt_timeout * 2)
    }

    /// Like [`Self::open`], but with a custom `stall_timeout`: how long the node can stay silent before the connection
    /// is closed.
    pub(crate) fn open_with_stall_timeout(
        node: &NodeSpec,
        dialer: &Arc<Dialer>,
        used: ConnectionPurpose,
        stall_timeout: Duration,
    ) -> Self {
        let (requests, queue) = mpsc::channel(MAX_QUEUED);
        let (records, name) = (
            Arc::<AtomicUsize>::default(),
            Arc::<OpenConnectionName>::default(),
        );
        let link = LinkTask {
            used,
            name: name.clone(),
            records: records.clone(),
            dialer: Arc::clone(dialer),
            node: node.clone(),
            stall_timeout,
            queue,
        };
        tokio::spawn(link.run());
        Self {
            requests,
            records,
            name,
        }
    }

    /// Returns the name of the open connection. With it, the client can revoke the connection, so that its commands
    /// cannot take effect later.
    ///
    /// To give up on a command, it is enough to revoke this connection. Any earlier connection that carried the command
    /// is already recorded as lost, and no later one will carry it.
    pub(crate) fn name(&self) -> Option<ConnectionName> {
        *self.name.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends one command and waits for its complete answer, without a timeout.
    /// With `only_in`, fails if the node is in another cluster.
    pub(crate) async fn ask(&self, command: Bytes, only_in: Option<ClusterId>) -> Result<Answer, Failure> {
        let mut answers = self.queue(command, 1, only_in).await?;
        let answered = answers.pop().expect("one answer for one command");
        answered
            .await
            .unwrap_or_else(|_| Err(Failure::Lost(TASK_ENDED_MESSAGE.to_owned())))
    }

    /// Sends `count` commands on one connection. Returns a receiver for each answer. If the connection is lost, the
    /// node may have received only the first commands.
    pub(crate) async fn ask_all(
        &self,
        commands: Bytes,
        count: usize,
    ) -> Result<Vec<AnswerReceiver>, Failure> {
        self.queue(commands, count, None).await
    }

    async fn queue(
        &self,
        commands: Bytes,
        count: usize,
        only_in: Option<ClusterId>,
    ) -> Result<Vec<AnswerReceiver>, Failure> {
        let (answers, answered) = (0..count).map(|_| oneshot::channel()).unzip();
        match self
            .requests
            .send(Request {
                commands,
                answers,
                only_in,
            })
            .await
        {
            Ok(()) => Ok(answered),
            Err(_) => Err(Failure::NotSent(Reason::Unreached(TASK_ENDED_MESSAGE.to_owned()))),
        }
    }
}

struct LinkTask {
    used: ConnectionPurpose,
    name: Arc<OpenConnectionName>,
    records: Arc<AtomicUsize>,
    dialer: Arc<Dialer>,
    node: NodeSpec,
    /// The connection is closed if a command waits for its answer and no byte arrives for this long.
    stall_timeout: Duration,
    queue: mpsc::Receiver<Request>,
}

impl LinkTask {
    async fn run(mut self) {
        while let Some(first) = self.queue.recv().await {
            match self.dialer.open(&self.node, self.used).await {
                Ok(opened) => {
                    let left = self.dialer.await_cluster_change(opened.cluster.clone());
                    self.name.set(opened.name);
                    let mut connection = Connection::new(opened);
                    connection.send(first);
                    let reason = connection.serve(&mut self, left).await;
                    let NodeSpec { host, port, .. } = &self.node;
                    tracing::debug!(host, port, %reason, "connection ended");
                    if connection.waiting.iter().any(|waiting| !waiting.is_revocation) {
                        self.dialer.lost.mark_lost(connection.name);
                    }
                    self.name.set(None);
                    connection.fail(&reason);
                }
                Err(reason) => {
                    // Also fail the queued requests now. Otherwise each of them would wait for another attempt to
                    // connect.
                    let rest = std::iter::from_fn(|| self.queue.try_recv().ok());
                    for request in std::iter::once(first).chain(rest) {
                        request.answer_without_sending(|| match &reason {
                            OpenError::Unavailable(reply) => Ok(Answer::from_line(reply)),
                            OpenError::Failed(error) => Err(Failure::NotSent(error.not_sent_reason())),
                        });
                    }
                }
            }
        }
    }
}

/// An unanswered command.
struct UnansweredCommand {
    /// Returns the answer to the caller.
    answer: oneshot::Sender<Result<Answer, Failure>>,
    is_batch: bool,
    /// Whether the command is a `REVOKE`. Unlike other commands, it does no harm if it arrives late. So if it gets no
    /// answer, its own connection need not be revoked.
    is_revocation: bool,
}

/// The state of an open connection.
struct Connection {
    cluster: Option<ClusterId>,
    name: Option<ConnectionName>,
    is_revoked: bool,
    incoming: Incoming,
    sender: Sender,
    lines: LineSplitter,
    /// The unanswered commands, oldest first.
    waiting: VecDeque<UnansweredCommand>,
    /// While the answer to a batch arrives, the number of its messages that are still unanswered.
    missing_parts: u64,
    /// The lines received so far of an incomplete answer.
    arriving: Answer,
    arrived_bytes: usize,
    /// `stall_timeout` is measured from this time: the last arrival of bytes, or the start of the wait for an answer,
    /// whichever is later.
    alive_at: Instant,
}

impl Connection {
    fn new(
        OpenedConnection {
            incoming,
            outgoing,
            cluster,
            name,
        }: OpenedConnection,
    ) -> Self {
        Self {
            cluster,
            name,
            is_revoked: false,
            incoming,
            sender: Sender::new(outgoing),
            lines: LineSplitter::new(MAX_ANSWER_LINE_BYTES),
            waiting: VecDeque::new(),
            missing_parts: 0,
            arriving: Answer::default(),
            arrived_bytes: 0,
            alive_at: Instant::now(),
        }
    }

    fn send(&mut self, request: Request) {
        if request.answers.iter().all(oneshot::Sender::is_closed) {
            return;
        }
        if request.only_in.is_some() && self.cluster.is_some() && request.only_in != self.cluster {
            return request.answer_without_sending(|| {
                Err(Failure::NotSent(
                    ConnectionError::ClusterReplaced.not_sent_reason(),
                ))
            });
        }
        if self.waiting.is_empty() {
            self.alive_at = Instant::now();
        }
        let is_batch = request.is_batch();
        self.sender.queue(&request.commands);
        let is_revocation = request.commands.starts_with(b"REVOKE ");
        let answers = request.answers.into_iter();
        self.waiting.extend(answers.map(|answer| UnansweredCommand {
            answer,
            is_batch,
            is_revocation,
        }));
    }

    /// Sends commands and receives answers until the connection fails, the client is dropped, or `left` completes (the
    /// client has changed to another cluster). Returns why the connection ended.
    async fn serve(&mut self, link: &mut LinkTask, left: impl Future<Output = ()>) -> ConnectionError {
        let (mut left, stall_timeout) = (pin!(left), link.stall_timeout);
        loop {
            if self.is_revoked && self.waiting.is_empty() {
                return ConnectionError::Refused(REVOKED_REASON.to_owned());
            }
            let room = self.waiting.len() < MAX_IN_FLIGHT
                && !self.is_revoked
                && self.sender.unsent_bytes() < MAX_UNSENT_BYTES;
            let stalled_at = self.alive_at + stall_timeout;
            let received = self.lines.buffer();
            received.reserve(READ_CHUNK_BYTES);
            tokio::select! {
                // `biased` always prefers the earlier branches. They cannot starve the later branches, because the
                // amount of data in flight is limited.
                biased;
                read = self.incoming.read_buf(received) => match read {
                    Ok(0) => return ConnectionError::Closed,
                    Ok(_) => if let Err(reason) = self.handle_received_lines(link) { return reason },
                    Err(e) => return ConnectionError::Receive(e),
                },
                sent = self.sender.send_some(), if !self.sender.is_flushed() => if let Err(reason) = sent {
                    return reason;
                },
                () = &mut left => return ConnectionError::ClusterReplaced,
                request = link.queue.recv(), if room => match request {
                    Some(request) => self.send(request),
                    None => return ConnectionError::ClientDropped,
                },
                () = sleep_until(stalled_at), if !self.waiting.is_empty() => {
                    return ConnectionError::NoAnswer(stall_timeout);
                }
            }
        }
    }

    fn handle_received_lines(&mut self, task: &LinkTask) -> Result<(), ConnectionError> {
        self.alive_at = Instant::now();
        while let Some(line) = self.lines.next_line() {
            let Line::Text(line) = line else {
                return Err(ConnectionError::LineTooLong(MAX_ANSWER_LINE_BYTES));
            };
            let line = std::str::from_utf8(&line)?;
            if self.arriving.add_listed_line(line)? {
                task.records.fetch_add(1, Relaxed);
                self.arrived_bytes += line.len();
                if self.arrived_bytes > MAX_ANSWER_BYTES {
                    return Err(ConnectionError::Unexpected(format!(
                        "an answer of more than {MAX_ANSWER_BYTES} bytes"
                    )));
                }
                continue;
            }
            if let Some(text) = line
                .strip_prefix("ERR ")
                .filter(|text| denial::is_of_connection(text))
            {
                return Err(ConnectionError::Denied(text.to_owned()));
            }
            if line.as_bytes() == COMMIT_TIMEOUT_ANSWER {
                task.dialer.lost.mark_lost(self.name);
            }
            self.is_revoked |= line.strip_prefix("ERR unavailable ") == Some(REVOKED_REASON);
            if self.waiting.front().is_some_and(|waiting| waiting.is_batch) && self.handle_batch_line(line) {
                continue;
            }
            let Some(waiting) = self.waiting.pop_front() else {
                return Err(ConnectionError::Unexpected(format!(
                    "an answer without a command: `{line}`"
                )));
            };
            self.arrived_bytes = 0;
            let mut answer = std::mem::take(&mut self.arriving);
            line.clone_into(&mut answer.reply);
            answer.cluster.clone_from(&self.cluster);
            let is_refused_batch = waiting.is_batch && answer.parts.is_empty();
            // Sending fails if the caller no longer waits, for example after a timeout. The answer is then dropped.
            let _ = waiting.answer.send(Ok(answer));
            if is_refused_batch {
                // The node has refused the `BATCH` line, so close the connection. The client cannot tell whether the
                // node will still treat the following messages as part of the batch, or will answer each of them
                // separately.
                return Err(ConnectionError::Unexpected(format!(
                    "refused a batch with `{line}`"
                )));
            }
        }
        Ok(())
    }

    /// Handles one line of the answer to a batch. Returns whether more lines follow.
    fn handle_batch_line(&mut self, line: &str) -> bool {
        if self.missing_parts > 0 {
            self.arriving.parts.push(line.to_owned());
            self.missing_parts -= 1;
        } else if let Some(Reply::Batch { count }) = Reply::parse(line) {
            self.missing_parts = count.min(MAX_BATCH_RECORDS as u64);
        }
        self.missing_parts > 0
    }

    fn fail(&mut self, error: &ConnectionError) {
        for UnansweredCommand { answer, .. } in self.waiting.drain(..) {
            let _ = answer.send(Err(match error {
                ConnectionError::Denied(_) => Failure::NotSent(error.not_sent_reason()),
                _ => Failure::Lost(error.to_string()),
            }));
        }
    }
}

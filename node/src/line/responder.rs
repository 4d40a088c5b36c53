//! Answers the commands of one client in their order, and writes the output of its subscriptions in between.

mod calls;
mod conversations;
mod follow;
mod groups;
mod job_requests;
mod jobs;
mod people;
mod position;
mod publishes;
mod reads;
mod schedules;

use std::{collections::BTreeMap, net::SocketAddr, pin::pin, sync::Arc};

use futures_util::FutureExt as _;
use tokio::{io::AsyncWriteExt, sync::mpsc, task::AbortHandle};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    BegunPull, JobWaits, Key, RevokeError, Session, Submitted, budget::output::Account, delivery::Membership,
    platform::pauses::yield_if_slice_used,
};
use wiber_protocol::{
    chat::{list_lines::ConversationCommand, people::PeopleCommand},
    clients::MAX_LISTED_SUBSCRIPTIONS,
    command::Command,
    gateway::Refusing,
    line::{GroupDetails, JobRequest, JobsCommand, Reply, ScheduleCommand, TopicDetails, WorkReply},
    pattern::Pattern,
    position::PositionCommand,
    revocation::ConnectionName,
};

use super::{
    Clients,
    order::Progress,
    pages::{Pages, QueuedPage, RecordFormat},
    refusals,
    subscription::Sent,
};
use crate::{
    rare::poll_only_when_woken,
    socket::{Input, Output},
};

/// Output is written to the socket when it reaches this size in bytes, or when no command or page is waiting.
const FLUSH_BYTES: usize = 64 << 10;
/// Output is written in chunks of this many bytes. Each chunk that the client reads counts as progress.
const PROGRESS_BYTES: usize = 128 << 10;
/// Maximum capacity that the output buffer keeps after a flush, in bytes.
const KEPT_OUT_BYTES: usize = 4 << 10;
/// Maximum number of pages that wait to be written to one client. At this limit, the client's subscriptions pause.
const PENDING_PAGES: usize = 2;
/// Maximum number of subscriptions of one connection. At this limit, a further subscription is refused.
const MAX_SUBSCRIPTIONS: usize = 1_024;

/// The position of a `BATCH` among records that were submitted together: `(index of its first record, number of its
/// messages)`. The `BATCH` line is answered just before that first record.
pub(super) type BatchStart = (usize, u64);

/// What the responder has to answer next.
pub(super) enum PendingReply {
    /// A finished answer.
    Line(Vec<u8>),
    Publish(Submitted, Vec<BatchStart>),
    /// The text of a valid command that the responder runs itself, instead of passing it to the connection's writer.
    Command(Box<[u8]>),
    /// A worker's request for a job, sent right after an acknowledgement. It was started as soon as it arrived. The
    /// number is its maximum wait in milliseconds.
    Pull(Box<(BegunPull, u64)>),
    Conversation(Box<ConversationCommand>),
    People(Box<PeopleCommand>),
    Call(Box<wiber_protocol::chat::calls::Request>),
    Refusing(Refusing),
    Position(Box<PositionCommand>),
    Jobs(Box<JobsCommand>),
    Job(Box<JobRequest>),
    /// The group and the receipt of a `RECEIPT`.
    Receipt(Box<(Key, String)>),
    Schedule(Box<ScheduleCommand>),
    /// A `STOP`, as `(group, receipt from --after, whether --detach is set)`.
    Stop(Box<(Key, Option<String>, bool)>),
    Revoke(Vec<ConnectionName>),
    Quit,
    /// The client asks to multiplex several channels over this connection, so no further command lines follow.
    Channels(Input),
    /// The client has sent `CALLS`, so frames follow.
    Calls(Input),
}

impl PendingReply {
    pub(super) fn line(reply: Reply<'_>) -> Self {
        Self::Line(refusals::line(reply))
    }
}

/// The error when the connection to the client is lost.
struct Disconnected;

impl From<std::io::Error> for Disconnected {
    fn from(_: std::io::Error) -> Self {
        Self
    }
}

/// Answers the commands of a client. Returns when the client sends no more commands and has all answers, or when the
/// connection is lost. If the client asks for channels, returns the connection so that the caller can serve them.
pub(super) async fn run(
    write: Output,
    replies: mpsc::Receiver<PendingReply>,
    clients: Arc<Clients>,
    session: &Session,
    address: Option<SocketAddr>,
    input_ended: CancellationToken,
    progress: &Progress,
) -> Option<(Input, Output)> {
    let (pages, deliveries) = mpsc::channel(PENDING_PAGES);
    let account = Account::open(session.output_budget());
    let mut responder = Responder {
        listed: clients.register_connection(address, session, account.clone()),
        write,
        out: Vec::new(),
        clients,
        session,
        address,
        input_ended,
        progress,
        has_member_changes: false,
        is_member: false,
        awaits_half: false,
        pages: Pages {
            queue: pages,
            account: account.clone(),
        },
        subscriptions: BTreeMap::new(),
        last_number: 0,
        waits: None,
    };
    let finished = tokio::select! {
        biased;
        // The node is out of service. Disconnect, so that the client tries another node. Clients that connect later
        // receive the reason.
        () = poll_only_when_woken(session.await_end_of_service()) => Err(Disconnected),
        finished = responder.answer_all(replies, deliveries) => finished,
        () = poll_only_when_woken(account.disconnected()) => Err(Disconnected),
    };
    if let Some(input) = finished.ok()? {
        return Some((input, responder.write));
    }
    // An error is ignored, because the client may already be gone.
    drop(responder.write.shutdown().await);
    None
}

struct Responder<'a> {
    listed: super::register::ListedConnection,
    write: Output,
    out: Vec<u8>,
    clients: Arc<Clients>,
    session: &'a Session,
    /// The client's address, if it has one.
    address: Option<SocketAddr>,
    /// Cancelled when the client sends no more commands.
    input_ended: CancellationToken,
    progress: &'a Progress,
    /// Whether this connection might have an uncommitted request to nack a job, to stop taking jobs, or to leave a
    /// group.
    has_member_changes: bool,
    /// Whether the connection has ever joined a group.
    is_member: bool,
    /// Whether to let other tasks run before the next flush. A worker's next job can then share a socket write with the
    /// buffered output. See [`Self::yield_to_combine_writes`].
    awaits_half: bool,
    pages: Pages,
    subscriptions: BTreeMap<(String, RecordFormat), Subscribed>,
    /// The number of this connection's newest subscription.
    last_number: u64,
    /// The jobs whose end the client is waiting for. Created by the first `WAIT`.
    waits: Option<Arc<JobWaits>>,
}

/// A running subscription. Dropping it stops its task.
struct Subscribed {
    number: u64,
    task: AbortHandle,
    /// The group's name and this subscription's membership in the group. `None` for a subscription without a group.
    membership: Option<(String, Membership)>,
    /// `None` unless the subscription delivers records in the log's order.
    sent: Option<Arc<Sent>>,
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Responder<'_> {
    async fn answer_all(
        &mut self,
        mut replies: mpsc::Receiver<PendingReply>,
        mut deliveries: mpsc::Receiver<QueuedPage>,
    ) -> Result<Option<Input>, Disconnected> {
        loop {
            yield_if_slice_used().await;
            let reply = tokio::select! {
                biased;
                reply = replies.recv() => reply,
                Some(delivery) = deliveries.recv() => {
                    self.deliver(delivery)?;
                    self.flush_if_idle(&replies, &deliveries).await?;
                    continue;
                }
            };
            let before = (self.last_number, self.subscriptions.len());
            match reply {
                Some(PendingReply::Publish(submitted, heads)) => {
                    self.awaits_half = self.is_member;
                    self.publish(submitted, &heads, &mut deliveries).await?;
                    if replies.is_empty() && deliveries.is_empty() {
                        self.yield_to_combine_writes().await;
                    }
                }
                Some(PendingReply::Pull(pull)) => Box::pin(self.end_pull(*pull, &mut deliveries)).await?,
                Some(PendingReply::Line(line)) => self.out.extend_from_slice(&line),
                Some(PendingReply::Command(line)) => self.answer(&line, &mut deliveries).await?,
                Some(PendingReply::Conversation(command)) => {
                    Box::pin(self.answer_conversation_command(*command)).await?;
                }
                Some(PendingReply::People(command)) => Box::pin(self.answer_people_command(*command)).await?,
                Some(PendingReply::Call(call)) => Box::pin(self.answer_call(*call)).await?,
                Some(PendingReply::Refusing(command)) => self.note_refusing(command),
                Some(PendingReply::Position(command)) => {
                    Box::pin(self.answer_position_command(*command, &mut deliveries)).await?;
                }
                Some(PendingReply::Calls(input)) => {
                    return Box::pin(self.serve_calls(input)).await.map(|()| None);
                }
                Some(PendingReply::Jobs(command)) => {
                    Box::pin(self.answer_jobs_command(*command, &mut deliveries)).await?;
                }
                Some(PendingReply::Job(request)) => {
                    Box::pin(self.answer_job_request(*request, &mut deliveries)).await?;
                }
                Some(PendingReply::Receipt(asked)) => {
                    Box::pin(self.answer_receipt(&asked.0, &asked.1)).await?;
                }
                Some(PendingReply::Schedule(command)) => {
                    let answer = Box::pin(schedules::answer(self.session, *command));
                    let line = self.wait(answer).await?;
                    self.out.extend_from_slice(&line);
                }
                Some(PendingReply::Stop(asked)) => {
                    Box::pin(self.stop(&asked.0, asked.1.as_deref(), asked.2)).await?;
                }
                Some(PendingReply::Revoke(names)) => Box::pin(self.revoke(names)).await?,
                Some(PendingReply::Quit) => {
                    Reply::Bye.write(&mut self.out);
                    return self.flush().await.map(|()| None);
                }
                Some(PendingReply::Channels(input)) => {
                    self.out.extend_from_slice(wiber_net::channels::ACCEPTED);
                    return self.flush().await.map(|()| Some(input));
                }
                None => return self.flush().await.map(|()| None),
            }
            self.progress.note_answered();
            if before != (self.last_number, self.subscriptions.len()) {
                self.update_listed_subscriptions();
            }
            // Deliver a waiting page between commands, so that a client that keeps sending commands still gets the
            // records of its subscriptions.
            if let Ok(delivery) = deliveries.try_recv() {
                self.deliver(delivery)?;
            }
            self.flush_if_idle(&replies, &deliveries).await?;
        }
    }

    async fn answer(
        &mut self,
        line: &[u8],
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        let session = self.session;
        let parsed = |pattern: Option<&str>| pattern.and_then(|pattern| Pattern::new(pattern).ok());
        let command = Command::parse(line).expect("the reader has parsed the line");
        if !matches!(command, Command::Ping | Command::Nack { .. }) {
            self.await_member_changes().await?;
        }
        match command {
            Command::Ping => self.ping(),
            Command::Sub { topic } => self.sub(topic).await?,
            Command::Subscribe(subscribe) if let Some(member) = subscribe.group => {
                self.subscribe_group(&subscribe, member).await?;
            }
            Command::Subscribe(subscribe) => self.subscribe(&subscribe).await?,
            Command::Unsub { pattern } => self.unsub(pattern).await?,
            Command::History { topic, count } => self.history(topic, count).await?,
            Command::Read(read) => self.read(&read).await?,
            Command::Nack { topic, group, offset } => self.nack(topic, group, offset),
            Command::Work(work) => Box::pin(self.answer_work_request(work, deliveries)).await?,
            Command::Groups { pattern } => {
                let (pattern, end) = (parsed(pattern), |count| Reply::GroupsEnd { count });
                self.list(session.groups(pattern.as_ref()), GroupDetails::write, end)
                    .await?;
            }
            Command::Topics {
                pattern,
                after,
                limit,
            } => {
                let (pattern, end) = (parsed(pattern), |count| Reply::TopicsEnd { count });
                let topics = session.topics(pattern.as_ref(), after, limit);
                self.list(topics, TopicDetails::write, end).await?;
            }
            Command::Delayed { topic, after, limit } => {
                match self
                    .wait(session.delayed(topic, after.unwrap_or_default(), limit))
                    .await?
                {
                    Ok(records) => WorkReply::DelayedRecords(records).write(&mut self.out),
                    Err(error) => refusals::write_access_error(error, &mut self.out),
                }
            }
            Command::Origin { topic } => match self.wait(session.topic_origin(topic)).await? {
                Ok(origin) => origin.write(&mut self.out),
                Err(error) => refusals::write_access_error(error, &mut self.out),
            },
            Command::Nodes => match session.nodes() {
                Ok(nodes) => nodes.write(&mut self.out),
                Err(error) => refusals::write_access_error(error, &mut self.out),
            },
            _ => unreachable!("the reader handles this command"),
        }
        Ok(())
    }

    /// Answers `REVOKE`.
    async fn revoke(&mut self, names: Vec<ConnectionName>) -> Result<(), Disconnected> {
        match self.wait(self.session.revoke(names)).await? {
            Ok(is_revoked) => WorkReply::Revoked(is_revoked).write(&mut self.out),
            Err(RevokeError::Access(error)) => refusals::write_access_error(error, &mut self.out),
            Err(error) => {
                let reason = &error.to_string();
                Reply::Unavailable { reason }.write(&mut self.out);
            }
        }
        Ok(())
    }

    /// Awaits `request`. If it has to wait, sends the buffered answers to earlier commands in the meantime.
    async fn wait<T>(&mut self, request: impl Future<Output = T>) -> Result<T, Disconnected> {
        let mut request = pin!(request);
        if let Some(done) = request.as_mut().now_or_never() {
            return Ok(done);
        }
        let (done, flushed) = futures_util::future::join(request, self.flush()).await;
        flushed.map(|()| done)
    }

    /// Like [`Self::wait`], but also keeps delivering the records of the client's subscriptions. Use it for long waits.
    async fn wait_delivering<T>(
        &mut self,
        request: impl Future<Output = T>,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<T, Disconnected> {
        let mut request = pin!(request);
        loop {
            if let Some(done) = request.as_mut().now_or_never() {
                return Ok(done);
            }
            self.flush().await?;
            tokio::select! {
                biased;
                done = &mut request => return Ok(done),
                Some(delivery) = deliveries.recv() => self.deliver(delivery)?,
            }
            self.yield_to_combine_writes().await;
        }
    }

    /// Lets other tasks run before a flush, so that one socket write can carry both the reply to a worker's
    /// acknowledgement and the worker's next job. One commit causes both, but different tasks produce them.
    async fn yield_to_combine_writes(&mut self) {
        if std::mem::take(&mut self.awaits_half) {
            tokio::task::yield_now().await;
        }
    }

    /// Adds a page to the output, unless its subscription has ended or was replaced.
    fn deliver(&mut self, (delivery, _charge): QueuedPage) -> Result<(), Disconnected> {
        let is_current = self
            .subscriptions
            .get(&delivery.key)
            .is_some_and(|active| active.number == delivery.number);
        if is_current {
            let page = delivery.page.ok_or(Disconnected)?;
            self.listed.facts.lock().received += memchr::memchr_iter(b'\n', &page).count() as u64;
            if self.out.is_empty() && page.len() >= FLUSH_BYTES {
                self.out = Arc::unwrap_or_clone(page);
            } else {
                self.out.extend_from_slice(&page);
            }
            if let Some(on_send) = delivery.on_send {
                on_send();
            }
            if delivery.last {
                self.subscriptions.remove(&delivery.key);
                self.update_listed_subscriptions();
            }
        }
        Ok(())
    }

    fn update_listed_subscriptions(&self) {
        let names =
            self.subscriptions
                .iter()
                .map(|((pattern, _), subscribed)| match &subscribed.membership {
                    Some((group, _)) => format!("{pattern} in {group}"),
                    None => pattern.clone(),
                });
        let mut facts = self.listed.facts.lock();
        (facts.subscription_count, facts.subscriptions) =
            (names.len() as u64, names.take(MAX_LISTED_SUBSCRIPTIONS).collect());
    }

    async fn flush_if_idle(
        &mut self,
        replies: &mpsc::Receiver<PendingReply>,
        deliveries: &mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        if self.out.len() >= FLUSH_BYTES || (replies.is_empty() && deliveries.is_empty()) {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Disconnected> {
        if !self.out.is_empty() {
            let account = &self.pages.account;
            let _charge = (self.out.capacity() > KEPT_OUT_BYTES).then(|| account.charge(self.out.capacity()));
            for part in self.out.chunks(PROGRESS_BYTES) {
                account.mark_writing();
                self.write.write_all(part).await?;
            }
            self.write.flush().await?;
            account.mark_written(self.out.len());
            self.out.clear();
            if self.out.capacity() > KEPT_OUT_BYTES {
                // Free a large buffer. The allocator can then give the memory to another connection while it is still
                // in the processor's cache.
                self.out = Vec::new();
            }
        }
        Ok(())
    }

    /// Answers `UNSUB`: ends the subscriptions to `pattern`, whether they were started with `SUB` or with `SUBSCRIBE`.
    /// The client gets none of their records after the answer.
    async fn unsub(&mut self, pattern: &str) -> Result<(), Disconnected> {
        let before = self.subscriptions.len();
        let subscribed = self
            .subscriptions
            .get(&(pattern.to_owned(), RecordFormat::Record));
        self.has_member_changes |= subscribed.is_some_and(|subscribed| subscribed.membership.is_some());
        self.subscriptions
            .retain(|(subscribed, _), _| subscribed != pattern);
        let reply = if self.subscriptions.len() < before {
            Reply::Unsubscribed { pattern }
        } else {
            Reply::NotSubscribed { pattern }
        };
        reply.write(&mut self.out);
        self.await_member_changes().await
    }

    fn can_subscribe(&mut self, key: &(String, RecordFormat)) -> bool {
        let is_allowed = self.subscriptions.len() < MAX_SUBSCRIPTIONS || self.subscriptions.contains_key(key);
        if !is_allowed {
            let text = format!("too_many_subscriptions a connection has at most {MAX_SUBSCRIPTIONS}");
            Reply::Refused { text: &text }.write(&mut self.out);
        }
        is_allowed
    }
}

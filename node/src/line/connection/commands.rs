//! Dispatches a client's commands. Commands that publish or change something go to the session's writer. All others go
//! to the responder.

use bytes::Bytes;
use wiber_broker::{Key, Message, WriteError};
use wiber_protocol::{
    command::Command,
    group_op::{GroupAction, GroupOp},
    line::{
        CommandError, ConnectionCommand, Line, LineError, LineSplitter, PublishError, TopicCommand,
        WorkCommand, WorkReply, WorkRequest, looks_like_http,
    },
    topic_op::TopicAction,
    work::receipt_offset,
};

use super::{AwaitingBody, PENDING_REPLIES, Reader};
use crate::line::{
    order::{AwaitedReplies, PendingEffect},
    refusals,
    responder::PendingReply,
};

/// A command line longer than this many bytes is queued only after all earlier commands are answered. So the
/// responder's queue contains at most one long line.
const LONG_COMMAND_BYTES: usize = 4 << 10;

/// What the connection does after a command.
pub(super) enum NextAction {
    More,
    /// Stop reading, send the pending answers, then close the connection.
    Finish,
    /// Close the connection at once.
    Drop,
    /// Hand the connection to the responder, because frames follow instead of lines.
    Calls,
}

/// Returns whether the responder gets the command in its parsed form.
fn is_for_responder(command: &Command<'_>) -> bool {
    use Command::{
        Call, Connection, Conversation, Job, Jobs, People, Position, Receipt, Refusing, Schedule, Stop,
    };
    matches!(
        command,
        Job(_)
            | Jobs(_)
            | Schedule(_)
            | Conversation(_)
            | People(_)
            | Call(_)
            | Refusing(_)
            | Position(_)
            | Connection(_)
            | Receipt(_)
            | Stop(_)
    )
}

impl Reader<'_> {
    pub(super) async fn handle_line(
        &mut self,
        line: Line,
        is_first: bool,
        lines: &mut LineSplitter,
    ) -> NextAction {
        let Line::Text(text) = line else {
            // Close the connection if its first line is too long. The line may belong to an HTTP request from a web
            // page, and the rest of the request may contain hidden commands.
            let answer = PendingReply::Line(answer_line(self.limits().long_line()));
            if is_first || self.batch.is_some() {
                return self.end_with(answer).await;
            }
            return continue_if_sent(self.reply(answer).await);
        };
        if is_first && looks_like_http(&text) {
            tracing::warn!(target: "publish", "closed a connection that sent an HTTP request to the client port; HTTP is served by the gateway");
            return NextAction::Drop;
        }
        let command = match Command::parse(&text) {
            Ok(command @ Command::Publish(_)) => command,
            Err(CommandError::Publish(wrong)) => return self.refuse_message(wrong, lines).await,
            Ok(Command::JobWrite(write)) => return Box::pin(self.write_job(write, &text, lines)).await,
            // A batch can contain only the commands above. Any other command ends the connection, because the end of
            // the batch is then unknown, and its remaining parts must not be stored as separate messages.
            _ if self.batch.is_some() => return self.close_with_error(LineError::NOT_IN_BATCH).await,
            Err(CommandError::Batch(error)) => return self.close_with_error(error).await,
            Err(CommandError::Line(error)) => {
                return continue_if_sent(self.reply(PendingReply::Line(error_line(error))).await);
            }
            Ok(Command::Calls) => return NextAction::Calls,
            Ok(command) if is_for_responder(&command) => {
                return continue_if_sent(Box::pin(self.pass_request_to_responder(command, &text)).await);
            }
            Ok(command) => command,
        };
        if self.await_earlier_commands(&command).await.is_none() {
            return NextAction::Drop;
        }
        match command {
            Command::Publish(publish) => {
                let body_bytes = publish.body_bytes;
                let checked = self.writer.check_message(publish).await;
                self.begin_message(checked, body_bytes, lines).await
            }
            Command::Quit => finish_if_sent(self.reply(PendingReply::Quit).await),
            command => {
                let effect = PendingEffect::from_command(&command);
                let taken = self.handle_command(command, &text).await;
                self.note_effect(effect);
                continue_if_sent(taken)
            }
        }
    }

    /// Waits for the earlier commands that must take effect before `command`. Then submits the records collected so
    /// far, unless `command` can be submitted together with them.
    pub(super) async fn await_earlier_commands(&mut self, command: &Command<'_>) -> Option<()> {
        if self.batch.is_some() {
            return Some(());
        }
        if let Some(obstacle) = self.order.replies_to_await(command) {
            Box::pin(self.submit_and_await_replies(obstacle)).await?;
        }
        if !may_share_submission(command, !self.heads.is_empty()) {
            self.submit().await?;
        }
        Some(())
    }

    /// Prepares to read the body of a message. If the message is refused, its body is skipped instead.
    pub(super) async fn begin_message(
        &mut self,
        checked: Result<Message, WriteError>,
        body_bytes: u64,
        lines: &mut LineSplitter,
    ) -> NextAction {
        match checked {
            Ok(message) => {
                lines.expect_body(message.body_bytes());
                self.awaited = Some(AwaitingBody::Message(message));
                NextAction::More
            }
            Err(error) => {
                lines.skip_body(body_bytes);
                continue_if_sent(Box::pin(self.handle_publish(Err(refusals::write_error_line(error)))).await)
            }
        }
    }

    /// Refuses an invalid message and skips its body, which must not be read as commands. Closes the connection if the
    /// body's length is unknown.
    pub(super) async fn refuse_message(
        &mut self,
        wrong: PublishError,
        lines: &mut LineSplitter,
    ) -> NextAction {
        let Some(bytes) = wrong.body_bytes else {
            return self.close_with_error(wrong.error).await;
        };
        lines.skip_body(bytes);
        continue_if_sent(self.handle_publish(Err(error_line(wrong.error))).await)
    }

    async fn submit_and_await_replies(&mut self, obstacle: AwaitedReplies) -> Option<()> {
        self.submit().await?;
        self.order.await_replies(obstacle).await;
        Some(())
    }

    /// Records what the last command will affect, so that later writes wait for it. The effect is filed under the
    /// number of the command's reply. A command that is not submitted yet will get the next number.
    pub(super) fn note_effect(&mut self, effect: Option<PendingEffect>) {
        if let Some(effect) = effect {
            self.order
                .record_effect(self.queued_replies + u64::from(!self.writer.is_empty()), effect);
        }
    }

    /// Passes a request to the responder, the task that answers the client in order. This is for requests that bypass
    /// the session's writer. Notes what the request will affect, so that later writes cannot overtake it.
    async fn pass_request_to_responder(&mut self, request: Command<'_>, text: &[u8]) -> Option<()> {
        let keeps_little = matches!(request, Command::Receipt(_) | Command::Stop(_));
        if text.len() > LONG_COMMAND_BYTES && !keeps_little {
            self.await_answers().await?;
        }
        let any = Some(PendingEffect::Any);
        let (effect, reply) = match request {
            Command::Job(request) => (
                PendingEffect::from_job_request(&request),
                PendingReply::Job(request),
            ),
            Command::Jobs(command) => (any, PendingReply::Jobs(command)),
            Command::Schedule(command) => (any, PendingReply::Schedule(command)),
            Command::Conversation(command) => (any, PendingReply::Conversation(command)),
            Command::Call(Ok(call)) => (any, PendingReply::Call(call)),
            Command::Call(Err(line)) => (any, PendingReply::Line(format!("{line}\n").into())),
            Command::Refusing(command) => (any, PendingReply::Refusing(command)),
            Command::Position(command) => (None, PendingReply::Position(command.into())),
            Command::People(command) => (any, PendingReply::People(command)),
            Command::Connection(ConnectionCommand::Revoke(names)) => (any, PendingReply::Revoke(names)),
            // Name the connection at once, because the next write must carry the name.
            Command::Connection(ConnectionCommand::Name(name)) => {
                let named = WorkReply::Named(self.session.name_connection(name, None));
                (
                    None,
                    PendingReply::Line(refusals::collect_bytes(|out| named.write(out))),
                )
            }
            Command::Receipt(asked) => (
                receipt_offset(&asked.receipt).map(PendingEffect::Delivery),
                PendingReply::Receipt(Box::new((Key::group(asked.topic, asked.group), asked.receipt))),
            ),
            Command::Stop(stop) => {
                let key = Key::group(stop.topic, stop.group);
                (
                    any,
                    PendingReply::Stop(Box::new((key, stop.after, stop.detaches))),
                )
            }
            _ => unreachable!("`handle_line` takes the commands that may use the writer"),
        };
        self.reply(reply).await?;
        self.note_effect(effect);
        Some(())
    }

    /// Handles `command`, which was parsed from the line `text`. Returns `None` if the connection has ended.
    async fn handle_command(&mut self, command: Command<'_>, text: &Bytes) -> Option<()> {
        let written = match command {
            Command::Pub { text, .. } if text.len() > self.limits().text_bytes() => {
                return self
                    .reply(PendingReply::Line(answer_line(self.limits().long_text())))
                    .await;
            }
            Command::Pub {
                topic,
                id,
                text: body,
            } => {
                let body = LineSplitter::body_in(text, body.as_bytes());
                self.writer.publish_text(topic, id, body).await
            }
            Command::Batch { count } => {
                self.open_batch(count, None);
                return Some(());
            }
            Command::Topic(change) => Box::pin(self.change_topic(&change)).await?,
            Command::Ack {
                topic,
                group,
                first,
                last,
            } => {
                let offsets = vec![first..=last];
                self.change_group(topic, group, GroupAction::Ack { offsets })
                    .await
            }
            Command::DeleteGroup { topic, group } => {
                self.change_group(topic, group, GroupAction::Delete).await
            }
            Command::SeekGroup {
                topic,
                group,
                next_offset,
            } => {
                self.change_group(topic, group, GroupAction::Seek { next_offset })
                    .await
            }
            Command::Work(WorkCommand {
                topic,
                group,
                request,
            }) => match request {
                // `Finish` acknowledges a job together with the messages that follow. Open their batch even if `Finish`
                // is refused. Otherwise they would be stored as separate publishes.
                WorkRequest::Finish { receipt, count } => {
                    let finish = self.writer.check_finish((topic, group), receipt).await;
                    self.open_batch(count, Some(finish.map_err(refusals::write_error_line)));
                    return Some(());
                }
                WorkRequest::Answer { receipt, verdict } => {
                    self.writer.answer((topic, group), &receipt, verdict).await
                }
                WorkRequest::Pull { max, wait_ms }
                    if !self.writer.is_empty() && self.order.is_all_answered() =>
                {
                    return Box::pin(self.pull_at_once(Key::group(topic, group), (max, wait_ms), text)).await;
                }
                _ => return self.queue_for_responder(text).await,
            },
            _ => return self.queue_for_responder(text).await,
        };
        match written {
            Ok(()) => self.submit_if_full().await,
            Err(error) => {
                self.reply(PendingReply::Line(refusals::write_error_line(error)))
                    .await
            }
        }
    }

    /// Submits a pull directly after the preceding writes, so that a worker's acknowledgement and its next pull share a
    /// commit.
    async fn pull_at_once(&mut self, key: Key, (max, wait_ms): (u64, u64), text: &[u8]) -> Option<()> {
        self.submit().await?;
        // Begin the pull early only if almost no answers are waiting to be sent. If many are waiting, the client might
        // have stopped reading, and would never receive the jobs that the pull takes.
        let is_next = self.replies.capacity() + 1 >= PENDING_REPLIES;
        let begun = if is_next {
            self.session.begin_pull(&key, max).await
        } else {
            None
        };
        match begun {
            Some(begun) => self.reply(PendingReply::Pull(Box::new((begun, wait_ms)))).await,
            None => self.queue_for_responder(text).await,
        }
    }

    pub(super) async fn handle_body(&mut self, body: Bytes) -> NextAction {
        match self.awaited.take() {
            Some(AwaitingBody::Message(mut message)) => {
                message.set_body(body);
                continue_if_sent(self.handle_publish(Ok(message)).await)
            }
            Some(AwaitingBody::Result(mut finish, with)) => {
                if let Some(result) = &mut finish.result {
                    result.set_body(body);
                }
                continue_if_sent(self.handle_done(Ok(finish), with).await)
            }
            Some(AwaitingBody::Value(mut reply, with)) => {
                reply.value = body;
                continue_if_sent(Box::pin(self.open_step(Ok(reply), with)).await)
            }
            // This cannot happen: the splitter returns a body only if one is expected.
            None => NextAction::Drop,
        }
    }

    async fn change_topic(&mut self, change: &TopicCommand<'_>) -> Option<Result<(), WriteError>> {
        let TopicAction::Cancel { id } = &change.op else {
            return Some(self.writer.change_topic(change).await);
        };
        let request = self.writer.prepare_cancel(change, id).await;
        if request.reads_message() {
            self.await_answers().await?;
        }
        Some(self.writer.cancel(request).await)
    }

    async fn change_group(
        &mut self,
        topic: &str,
        group: &str,
        action: GroupAction,
    ) -> Result<(), WriteError> {
        let group = group.to_owned();
        self.writer.change_group(topic, GroupOp { group, action }).await
    }

    /// Passes a command to the responder.
    async fn queue_for_responder(&mut self, text: &[u8]) -> Option<()> {
        if text.len() > LONG_COMMAND_BYTES {
            self.await_answers().await?;
        }
        self.reply(PendingReply::Command(text.into())).await
    }

    /// Waits until the responder has answered all earlier commands, by queueing an empty reply and waiting until the
    /// responder takes it.
    pub(super) async fn await_answers(&mut self) -> Option<()> {
        self.reply(PendingReply::Line(Vec::new())).await?;
        self.replies.reserve_many(PENDING_REPLIES).await.ok().map(drop)
    }

    pub(super) async fn submit_if_full(&mut self) -> Option<()> {
        if self.writer.is_full() {
            self.submit().await?;
        }
        Some(())
    }

    /// Submits the collected records, then gives the next command's `reply` to the responder.
    pub(super) async fn reply(&mut self, reply: PendingReply) -> Option<()> {
        self.submit().await?;
        self.queued_replies += 1;
        self.replies.send(reply).await.ok()
    }

    /// Submits the collected records. The responder answers the client when the results are known.
    pub(super) async fn submit(&mut self) -> Option<()> {
        if !self.writer.is_empty() {
            // If the client does not read its answers, the responder's queue fills up, and the node stops reading from
            // the client.
            let place = self.replies.reserve().await.ok()?;
            let submitted = self.writer.submit().await?;
            place.send(PendingReply::Publish(submitted, std::mem::take(&mut self.heads)));
            self.queued_replies += 1;
        }
        Some(())
    }

    pub(super) async fn close_with_error(&mut self, error: LineError) -> NextAction {
        self.end_with(PendingReply::Line(error_line(error))).await
    }

    /// Refuses the unfinished batch, if there is one. Then sends a last answer and ends the connection.
    pub(super) async fn end_with(&mut self, answer: PendingReply) -> NextAction {
        match self.close_batch().await {
            Some(()) => finish_if_sent(self.reply(answer).await),
            None => NextAction::Drop,
        }
    }
}

/// Returns whether `command` can be submitted together with the records collected so far.
///
/// Atomic batches are kept apart from other writes. On a full disk, the node refuses a whole submission, so an
/// acknowledgement would be refused along with the batch.
fn may_share_submission(command: &Command<'_>, has_batches: bool) -> bool {
    match command {
        Command::Work(WorkCommand {
            request: WorkRequest::Pull { .. },
            ..
        }) => true,
        Command::Batch { .. }
        | Command::Work(WorkCommand {
            request: WorkRequest::Finish { .. },
            ..
        }) => has_batches,
        _ => !has_batches,
    }
}

pub(super) fn answer_line(text: String) -> Vec<u8> {
    (text + "\n").into_bytes()
}

pub(super) fn error_line(error: LineError) -> Vec<u8> {
    refusals::collect_bytes(|out| error.write(out))
}

pub(super) fn finish_if_sent(sent: Option<()>) -> NextAction {
    sent.map_or(NextAction::Drop, |()| NextAction::Finish)
}

pub(super) fn continue_if_sent(sent: Option<()>) -> NextAction {
    sent.map_or(NextAction::Drop, |()| NextAction::More)
}

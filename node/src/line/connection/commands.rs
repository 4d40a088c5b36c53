//! Handles a client's commands. Submits messages to the leader, and passes all other commands to the responder, which
//! sends the answers.

use bytes::Bytes;
use wiber_protocol::{
    group_op::{GroupAction, GroupOp},
    line::{
        Command, CommandError, Line, LineError, LineSplitter, PublishCommand, TopicCommand, looks_like_http,
    },
};

use super::{super::responder::Step, Reader, message::Message};

/// What the connection does after a command.
pub(super) enum Next {
    More,
    /// Stop reading, send the pending answers, then close the connection.
    Finish,
    /// Close the connection at once.
    Drop,
}

impl Reader {
    pub(super) async fn line(&mut self, line: Line, is_first: bool, lines: &mut LineSplitter) -> Next {
        let Line::Text(text) = line else {
            // Close the connection if its first line is too long. The line may belong to an HTTP request from a web
            // page, and the rest of the request may contain hidden commands.
            if is_first || self.batch.is_some() {
                return self.give_up(LineError::TOO_LONG).await;
            }
            return more(self.refuse(LineError::TOO_LONG).await);
        };
        if is_first && looks_like_http(&text) {
            tracing::warn!(target: "publish", "closed a connection that sent an HTTP request to the client port; HTTP is served by the gateway");
            return Next::Drop;
        }
        let command = match Command::parse(&text) {
            Ok(Command::Publish(publish)) => return self.expect_publish(publish, lines).await,
            Err(CommandError::Publish(wrong)) => {
                // The body of the invalid `PUBLISH` must not be read as commands. If its length is unknown, close the
                // connection.
                let Some(bytes) = wrong.body_bytes else {
                    return self.give_up(wrong.error).await;
                };
                lines.skip_body(bytes);
                return more(self.take_publish(Err(error_line(wrong.error))).await);
            }
            // The end of the batch is unknown now, and its remaining parts must not be stored one by one.
            _ if self.batch.is_some() => return self.give_up(LineError::NOT_IN_BATCH).await,
            Err(CommandError::Batch(error)) => return self.give_up(error).await,
            Err(CommandError::Line(error)) => return more(self.refuse(error).await),
            Ok(Command::Work(work)) => return more(Box::pin(self.work(work)).await),
            Ok(command) => command,
        };
        if let Err(refusal) = self.check_command(&command).await {
            return more(self.step(Step::Line(refusal)).await);
        }
        match command {
            Command::Pub {
                topic,
                id,
                text: message,
            } => {
                if message.len() > self.clients.broker.max_message_bytes() {
                    return more(self.refuse_large().await);
                }
                let body = LineSplitter::body_in(&text, message.as_bytes());
                self.publish(topic, |stamper, moment, topic| {
                    stamper.record(moment, topic, id, body)
                });
                more(self.submit_if_full().await)
            }
            Command::Batch { count } => more(self.open_batch(count, None).await),
            Command::Topic(change) => self.change_topic(change).await,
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
            Command::Quit => finish(self.step(Step::Quit).await),
            command => match Step::of(&command) {
                Some(step) => more(self.step(step).await),
                // This cannot happen: every command without a step is handled above.
                None => Next::Drop,
            },
        }
    }

    /// Prepares to receive the body of a `PUBLISH` command. A body that is forbidden or too large is skipped.
    async fn expect_publish(&mut self, publish: PublishCommand<'_>, lines: &mut LineSplitter) -> Next {
        let max_bytes = self.clients.broker.max_message_bytes();
        let refusal = match (
            self.check_publish(&publish).await,
            usize::try_from(publish.body_bytes),
        ) {
            (Ok(()), Ok(bytes)) if bytes <= max_bytes => {
                lines.expect_body(bytes);
                self.pending_publish = Some(Message::new(publish));
                return Next::More;
            }
            (Ok(()), _) => error_line(LineError::TooLarge { max_bytes }),
            (Err(refusal), _) => refusal,
        };
        lines.skip_body(publish.body_bytes);
        more(self.take_publish(Err(refusal)).await)
    }

    pub(super) async fn body(&mut self, body: Bytes) -> Next {
        let Some(mut message) = self.pending_publish.take() else {
            // This cannot happen: the splitter returns a body only after a `PUBLISH` command.
            return Next::Drop;
        };
        message.body = body;
        more(self.take_publish(Ok(message)).await)
    }

    async fn change_topic(&mut self, change: TopicCommand<'_>) -> Next {
        self.publish(change.topic, |stamper, moment, topic| {
            stamper.topic_op(moment, topic, change.id, change.op)
        });
        more(self.submit_if_full().await)
    }

    async fn change_group(&mut self, topic: &str, group: &str, action: GroupAction) -> Next {
        let op = GroupOp {
            group: group.to_owned(),
            action,
        };
        self.publish(topic, |stamper, moment, topic| {
            stamper.group_op(moment, topic, op)
        });
        more(self.submit_if_full().await)
    }

    async fn refuse_large(&mut self) -> Option<()> {
        let max_bytes = self.clients.broker.max_message_bytes();
        self.refuse(LineError::TooLarge { max_bytes }).await
    }

    async fn refuse(&mut self, error: LineError) -> Option<()> {
        self.step(Step::Line(error_line(error))).await
    }

    async fn give_up(&mut self, error: LineError) -> Next {
        self.end_with(Step::Line(error_line(error))).await
    }

    /// Refuses an open batch, sends a last answer and ends the connection.
    pub(super) async fn end_with(&mut self, answer: Step) -> Next {
        match self.close_batch().await {
            Some(()) => finish(self.step(answer).await),
            None => Next::Drop,
        }
    }
}

pub(super) fn error_line(error: LineError) -> Vec<u8> {
    let mut line = Vec::new();
    error.write(&mut line);
    line
}

pub(super) fn finish(sent: Option<()>) -> Next {
    match sent {
        Some(()) => Next::Finish,
        None => Next::Drop,
    }
}

fn more(sent: Option<()>) -> Next {
    match sent {
        Some(()) => Next::More,
        None => Next::Drop,
    }
}

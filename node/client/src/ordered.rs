//! Publishes many messages in order, without waiting for each result.
//!
//! Each batch is sent on one connection, because a node stores the messages of a connection in order. After a failure,
//! all messages without a result are sent again in the same order.
//!
//! The first message to a node is sent alone, to test whether the node knows the leader. A node that learns of the
//! leader in the middle of a batch would reject the first messages and store the rest, which breaks the order.
//!
//! If the leader changes during a batch, the last messages can still be stored before the first messages. To rule this
//! out, publish one message at a time.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout_at};
use wiber_protocol::{
    command::Command,
    line::{LineError, PublishCommand, check_topic},
};

use crate::{
    Client, Inner, Publish, PublishError,
    attempts::Outcome,
    link,
    publish::{PublishResult, encode_with_body, rejected_error},
    reasons::{Failure, Reason, Reasons},
};

/// Maximum number of messages that an [`OrderedPublisher`] has in flight.
pub const MAX_TOGETHER: usize = 256;

/// A message for an [`OrderedPublisher`]. All attempts to publish the message use the same id.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Message {
    /// The message's id, which must be unique.
    pub id: String,
    /// The text of the message. It must be a single line unless the message has headers. See [`Client::publish`].
    pub text: String,
    /// The headers; see [`crate::Publish::header`].
    pub headers: Vec<(String, String)>,
}

impl Message {
    /// Encodes the message as `PUB` if possible, or else as `PUBLISH`. `PUB` is better because the old `HISTORY` format
    /// shows its text without escapes. But it has no headers, and trims white space from the text's ends.
    fn encode(&self, topic: &str, keeps_white_space: bool) -> Result<Bytes, LineError> {
        let (id, text) = (Some(self.id.as_str()), self.text.as_str());
        if self.headers.is_empty() && (!keeps_white_space || text.trim().len() == text.len()) {
            let mut line = Vec::new();
            Command::Pub { topic, id, text }.write(&mut line)?;
            return Ok(line.into());
        }
        let line = Command::Publish(PublishCommand {
            topic,
            body_bytes: text.len() as u64,
            id,
            headers: self.headers.clone(),
            ..PublishCommand::default()
        });
        encode_with_body(&line, text.as_bytes())
    }
}

/// Publishes messages to one topic in order; made by [`Client::publish_in_order`].
#[derive(Debug)]
pub struct OrderedPublisher {
    client: Client,
    topic: String,
    /// The node that stored the last message, and so is known to reach the leader. The publisher sends several messages
    /// at once only to this node. `None` at the start and after a failure.
    proven: Option<usize>,
    keeps_white_space: bool,
}

/// A message that has no final result yet.
struct PendingMessage {
    /// The message's position in the list that the caller passed.
    at: usize,
    id: String,
    command: Bytes,
    /// The error of an earlier attempt, if that attempt may have stored the message.
    unknown: Option<String>,
}

impl Client {
    /// Creates a publisher that stores messages in the order in which they are passed to it.
    ///
    /// # Errors
    /// If `topic` is not a valid topic name.
    pub fn publish_in_order(&self, topic: &str) -> Result<OrderedPublisher, LineError> {
        check_topic(topic)?;
        Ok(OrderedPublisher {
            client: self.clone(),
            topic: topic.to_owned(),
            proven: None,
            keeps_white_space: false,
        })
    }
}

impl OrderedPublisher {
    /// Keeps the white space at both ends of each text. By default, a message without headers is trimmed.
    #[must_use]
    pub fn keep_white_space(mut self) -> Self {
        self.keeps_white_space = true;
        self
    }

    /// Publishes messages in order, and returns a result for each.
    ///
    /// Gives up when no message was acknowledged for the time `timeout`. The remaining messages then fail with
    /// [`PublishError::Unknown`] or [`PublishError::Unavailable`]. A message that failed with `Unknown` may still be
    /// stored later.
    ///
    /// All messages are in memory at the same time, so pass a bounded number.
    pub async fn publish(&mut self, messages: &[Message], timeout: Duration) -> Vec<PublishResult> {
        let encode = |message: &Message| {
            let command = message.encode(&self.topic, self.keeps_white_space);
            Ok((command.map_err(rejected_error)?, message.id.clone()))
        };
        let commands = messages.iter().map(encode).collect();
        self.publish_commands(commands, timeout).await
    }

    /// Like [`Self::publish`], but takes [`Publish`] messages, which can have any body, a key and other options. Their
    /// deadlines are ignored. A message for another topic is rejected.
    pub async fn send(&mut self, messages: &[Publish], timeout: Duration) -> Vec<PublishResult> {
        let encode = |message: &Publish| {
            if message.job.is_some() {
                let text = "an ordered publisher takes no jobs: use `enqueue_many`, which keeps their order";
                return Err(PublishError::Rejected(text.to_owned()));
            }
            if message.topic != self.topic {
                return Err(PublishError::Rejected(format!(
                    "this publisher takes only messages for `{}`",
                    self.topic
                )));
            }
            let id = message.id_or_new(&self.client);
            Ok((message.encode(&id)?, id))
        };
        let commands = messages.iter().map(encode).collect();
        self.publish_commands(commands, timeout).await
    }

    /// Publishes encoded messages, each with its id.
    async fn publish_commands(
        &mut self,
        commands: Vec<Result<(Bytes, String), PublishError>>,
        timeout: Duration,
    ) -> Vec<PublishResult> {
        let mut results: Vec<Option<PublishResult>> = vec![None; commands.len()];
        let mut pending = Vec::new();
        for (at, command) in commands.into_iter().enumerate() {
            match command {
                Ok((command, id)) => pending.push(PendingMessage {
                    at,
                    id,
                    command,
                    unknown: None,
                }),
                Err(error) => results[at] = Some(Err(error)),
            }
        }
        let reasons = self.publish_pending(&mut pending, &mut results, timeout).await;
        for left in pending {
            results[left.at] = Some(Err(match left.unknown {
                Some(_) => PublishError::Unknown(reasons.clone()),
                None => PublishError::Unavailable(reasons.clone()),
            }));
        }
        let each = results.into_iter();
        each.map(|result| result.expect("every message is done or was pending"))
            .collect()
    }

    /// Publishes the messages in `pending` and moves their results to `results`. After a timeout, the unfinished
    /// messages stay in `pending`, and the returned text says why they were not published.
    async fn publish_pending(
        &mut self,
        pending: &mut Vec<PendingMessage>,
        results: &mut [Option<PublishResult>],
        timeout: Duration,
    ) -> String {
        let inner = &self.client.inner;
        let mut backoff = inner.backoff();
        let mut reasons = Reasons::default();
        let mut until = Instant::now() + timeout;
        let mut node = inner.preferred_node();
        let mut failures = 0_usize;
        while !pending.is_empty() && Instant::now() < until {
            let together = if self.proven == Some(node) {
                MAX_TOGETHER.min(pending.len())
            } else {
                1
            };
            let outcomes = inner.attempt_all(node, &pending[..together], until).await;
            let settled = inner.collect_batch_results(node, pending, outcomes, results, &mut reasons);
            if settled.done > 0 {
                until = Instant::now() + timeout;
            }
            let Some(next) = settled.failed else {
                inner.set_preferred_node(node);
                if settled.was_taken {
                    self.proven = Some(node);
                }
                backoff.reset();
                continue;
            };
            self.proven = None;
            if let Some(denial) = reasons.denial(inner.nodes.count()) {
                for message in pending.extract_if(.., |message| message.unknown.is_none()) {
                    results[message.at] = Some(Err(PublishError::Rejected(denial.clone())));
                }
                break;
            }
            node = next;
            failures += 1;
            if failures.is_multiple_of(inner.nodes.count()) {
                let left = until.saturating_duration_since(Instant::now());
                sleep(backoff.next().min(left)).await;
            }
        }
        inner.format_reasons(&reasons)
    }
}

/// The result of sending a batch once.
#[derive(Default)]
struct BatchProgress {
    /// The number of messages that got a final result.
    done: usize,
    /// Whether at least one message was stored.
    was_taken: bool,
    /// The node to try next, if messages remain.
    failed: Option<usize>,
}

impl Inner {
    /// Moves the final results of a batch to `results`. Messages without a final result stay in `pending`, to be sent
    /// again.
    fn collect_batch_results(
        &self,
        node: usize,
        pending: &mut Vec<PendingMessage>,
        outcomes: Vec<Outcome<PublishResult>>,
        results: &mut [Option<PublishResult>],
        reasons: &mut Reasons,
    ) -> BatchProgress {
        let mut settled = BatchProgress::default();
        let is_done = |at| matches!(outcomes.get(at), Some(Outcome::Done(_)));
        if (0..outcomes.len()).any(is_done) {
            let mut left = pending.iter().enumerate().filter(|(at, _)| !is_done(*at));
            if left.any(|(_, message)| message.unknown.is_some()) {
                reasons.retain_unknown_outcomes();
            } else {
                reasons.clear();
            }
        }
        let mut left = Vec::new();
        for (mut message, outcome) in pending.drain(..outcomes.len()).zip(outcomes) {
            let hint = match outcome {
                Outcome::Done(result) => {
                    settled.done += 1;
                    settled.was_taken |= result.is_ok();
                    results[message.at] = Some(match (result, message.unknown) {
                        // An earlier attempt got no answer, so the outcome is unknown despite these errors. That
                        // attempt might have stored the message before the cause of the error arose. Or it might still
                        // arrive, after that cause is gone.
                        (
                            Err(
                                PublishError::IdExpired { .. }
                                | PublishError::Rejected(_)
                                | PublishError::TooLarge { .. }
                                | PublishError::TooManyTopics { .. }
                                | PublishError::OffsetMismatch { .. },
                            ),
                            Some(reason),
                        ) => Err(PublishError::Unknown(reason)),
                        (result, _) => result,
                    });
                    continue;
                }
                Outcome::NotDone { reason, hint } => {
                    reasons.record_no_effect(node, reason);
                    hint
                }
                Outcome::Unknown { reason } => {
                    message.unknown = Some(self.prefix_node_name(node, &reason.to_string()));
                    reasons.record_unknown_outcome(node, reason);
                    None
                }
            };
            settled
                .failed
                .get_or_insert(hint.unwrap_or_else(|| self.next_node_after(node)));
            left.push(message);
        }
        pending.splice(..0, left);
        settled
    }

    /// Sends a batch to one node. Returns an outcome for each message.
    async fn attempt_all(
        &self,
        node: usize,
        messages: &[PendingMessage],
        until: Instant,
    ) -> Vec<Outcome<PublishResult>> {
        let not_published = |reason: Reason| Outcome::NotDone { reason, hint: None };
        if let Err(reason) = self.revoke_lost(node, until).await {
            return messages.iter().map(|_| not_published(reason.clone())).collect();
        }
        let until = until.min(Instant::now() + self.options.attempt_timeout);
        let commands: Vec<&[u8]> = messages.iter().map(|message| &message.command[..]).collect();
        let commands = Bytes::from(commands.concat());
        let to = self.nodes.get(node);
        let link = &to.publishes;
        let answers = match timeout_at(until, link.ask_all(commands, messages.len())).await {
            Ok(Ok(answers)) => answers,
            Ok(Err(failure)) => {
                let reason = Reason::from(failure);
                return messages.iter().map(|_| not_published(reason.clone())).collect();
            }
            // The connection's queue was full until the timeout, so no message was sent.
            Err(_) => {
                let reason = Reason::Silent("its queue was full".to_owned());
                return messages.iter().map(|_| not_published(reason.clone())).collect();
            }
        };
        let (mut outcomes, mut is_late) = (Vec::with_capacity(messages.len()), false);
        for (message, answer) in messages.iter().zip(answers) {
            outcomes.push(match timeout_at(until, answer).await {
                Ok(Ok(Ok(answer))) => self.judge_publish(&message.id, &answer.reply),
                Ok(Ok(Err(failure))) => failure.into(),
                Ok(Err(_)) => Failure::Lost(link::TASK_ENDED_MESSAGE.to_owned()).into(),
                Err(_) => {
                    is_late = true;
                    Outcome::Unknown {
                        reason: Reason::no_answer_in_time(),
                    }
                }
            });
        }
        if is_late {
            self.dialer.lost.mark_lost(link.name());
        }
        outcomes
    }
}

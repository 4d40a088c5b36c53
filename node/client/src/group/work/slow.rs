//! The requests that may take long: pulls, redrives and drops. Each has a connection of its own, and is cut into requests
//! of about a second, so that a silent node is noticed.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};
use wiber_protocol::{
    group_op::nats_consumer,
    line::{Command, RecordDetails, WorkCommand, WorkReply, WorkRequest},
    work::{Letters, Settled},
};

use super::{Group, WorkError, millis};
use crate::{
    attempts::{Outcome, Repeat},
    connection_error::ConnectionError,
    reasons::Reason,
    wire::Wire,
};

impl Group {
    /// Takes 1 to `max` records, each with its receipt. If there are none, waits for up to `wait`, and then returns none.
    /// `max` is at most 1,024.
    ///
    /// Records that nobody answers are delivered again after the group's acknowledgement timeout.
    pub async fn pull(&self, max: u64, wait: Duration) -> Result<Vec<RecordDetails>, WorkError> {
        let began = Instant::now();
        loop {
            let left = wait.saturating_sub(began.elapsed());
            let slice = left.min(self.client.inner.options.keepalive / 2);
            let (records, ..) = self
                .ask_alone(
                    &self.name,
                    WorkRequest::Pull {
                        max,
                        wait_ms: millis(slice),
                    },
                )
                .await?;
            if !records.is_empty() || slice == left {
                return Ok(records);
            }
        }
    }

    /// Delivers dead letters to this group again, from attempt 1. They stay in their topic, and are marked so that a repeat
    /// leaves them out. If no group has this name, it means the NATS consumer; so does the name `<consumer> (NATS)`.
    ///
    /// If an attempt gets no reply, the client repeats it. The count of that attempt is lost, so the error is
    /// [`WorkError::Unknown`], and its text says that the request is complete.
    pub async fn redrive(&self, letters: Letters) -> Result<Settled, WorkError> {
        self.settle(true, letters).await
    }

    /// Marks dead letters like [`Self::redrive`] without delivering them, and frees their parked keys.
    pub async fn drop_dead_letters(&self, letters: Letters) -> Result<Settled, WorkError> {
        self.settle(false, letters).await
    }

    async fn settle(&self, redrives: bool, letters: Letters) -> Result<Settled, WorkError> {
        let (consumer, mut total, mut rest) =
            (nats_consumer(&self.name), Settled::default(), Some(0..u64::MAX));
        let mut is_count_lost = false;
        while let Some(within) = rest {
            let request = WorkRequest::Settle {
                redrives,
                letters: letters.clone(),
                within,
                is_nats: consumer.is_some(),
            };
            let (_, reply, was_repeated) = match self.ask_alone(consumer.unwrap_or(&self.name), request).await
            {
                Err(error) if total.count > 0 || is_count_lost => {
                    let text = format!(
                        "the request has failed after at least {} dead letters: {error}",
                        total.count
                    );
                    return Err(WorkError::Unknown(text));
                }
                answered => answered?,
            };
            is_count_lost |= was_repeated;
            let (WorkReply::Redriven(step) | WorkReply::Dropped(step)) = reply else {
                return Err(WorkError::Unknown(
                    "the node has answered another request".to_owned(),
                ));
            };
            total.count += step.count;
            total.outdated += step.outdated;
            (total.is_full, rest) = (step.is_full, step.rest);
        }
        let has_all = matches!(&letters, Letters::Offsets(named) if named.len() as u64 == total.count);
        if is_count_lost && !has_all {
            let end = if total.is_full {
                "has stopped because the group is full"
            } else {
                "is complete"
            };
            return Err(WorkError::Unknown(format!(
                "the request {end}, but an attempt got no reply, so it may have marked more than {} dead letters",
                total.count
            )));
        }
        Ok(total)
    }

    /// Also returns whether an earlier attempt may have changed dead letters.
    async fn ask_alone(
        &self,
        group: &str,
        request: WorkRequest,
    ) -> Result<(Vec<RecordDetails>, WorkReply, bool), WorkError> {
        // The records of a lost pull come again, so that attempt does not matter.
        let is_pull = matches!(request, WorkRequest::Pull { .. });
        let (inner, command) = (
            &self.client.inner,
            &Command::Work(WorkCommand {
                topic: &self.topic,
                group,
                request,
            }),
        );
        command.write(&mut Vec::new())?;
        let until = Instant::now() + self.deadline + inner.options.keepalive / 2;
        let attempt = move |node, may_be_done: bool| async move {
            let may_be_done = may_be_done && !is_pull;
            let node = inner.nodes.get(node);
            // A connection that has ended while it was idle looks like a lost attempt.
            let mut wire: Box<Wire> = match is_pull.then(|| node.spare.take()).flatten() {
                Some(wire) => wire,
                None => match Wire::connect(inner, &node).await {
                    Ok(wire) => wire.into(),
                    Err(reason) => {
                        return Outcome::NotDone {
                            reason: Reason::Said(reason.to_string()),
                            hint: None,
                        };
                    }
                },
            };
            let answer = timeout_at(until, exchange(&mut wire, command)).await;
            let (records, line) = match answer.unwrap_or(Err(ConnectionError::Timeout)) {
                Ok(answer) => answer,
                Err(reason) => {
                    // The node's other connections have probably failed, too.
                    node.spare.clear();
                    return Outcome::Unknown {
                        reason: Reason::Said(reason.to_string()),
                    };
                }
            };
            let Some(reply) = WorkReply::parse(&line) else {
                return self.judge_refusal(&line, may_be_done);
            };
            node.spare.keep(wire);
            Outcome::Done(Ok((records, reply, may_be_done)))
        };
        inner.retry_with(Repeat::Idempotent, until, attempt).await?
    }
}

/// Sends a command. Returns the records of the answer, and its last line.
async fn exchange(
    wire: &mut Wire,
    command: &Command<'_>,
) -> Result<(Vec<RecordDetails>, String), ConnectionError> {
    wire.queue(command)?;
    let mut records = Vec::new();
    loop {
        let line = wire.next().await?;
        let line = String::from_utf8_lossy(&line);
        if !line.starts_with("RECORD ") {
            return Ok((records, line.into_owned()));
        }
        records.push(RecordDetails::parse(&line)?);
    }
}

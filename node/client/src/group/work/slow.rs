//! Requests that can take a long time: pulling jobs, and retrying or dropping dead letters.
//!
//! Each runs on a connection of its own. The client splits it into requests of about a second, in order to notice a
//! silent node. A pull can also run on a shared connection. Its requests can then be longer, because that connection
//! detects a silent node by itself.

use std::{pin::pin, sync::Mutex, time::Duration};

use futures_util::FutureExt as _;
use tokio::time::{Instant, sleep_until, timeout};
use wiber_protocol::{
    command::Command,
    group_op::nats_consumer,
    line::{JobRequest, RecordDetails, WorkCommand, WorkReply, WorkRequest},
    work::{Letters, Settled},
};

use super::{Group, WorkError, duration_to_ms};
use crate::{
    attempts::{Idempotency, Outcome},
    connection_error::ConnectionError,
    dialer::ConnectionPurpose,
    reasons::Reason,
    wire::{InputMeter, SHARED_KEEPALIVE_FACTOR, Wire},
};

/// The connection that has answered a request, and its node.
struct UsedConnection {
    node: usize,
    wire: Box<Wire>,
    /// Whether an earlier attempt may have taken effect.
    was_repeated: bool,
}

impl Group {
    /// Pulls up to `max` records, each with its receipt. `max` is 1 to 1,024. If no record is available, waits for up
    /// to `wait`, and then returns an empty list.
    ///
    /// A record that gets no answer is redelivered after the group's acknowledgement timeout.
    pub async fn pull(&self, max: u64, wait: Duration) -> Result<Vec<RecordDetails>, WorkError> {
        let began = Instant::now();
        let (left, slice) = (
            || wait.saturating_sub(began.elapsed()),
            self.client.inner.options.keepalive / 2,
        );
        let request = |wait| WorkRequest::Pull {
            max,
            wait_ms: duration_to_ms(wait),
        };
        let mut takes_turn = self.client.meter.is_some();
        loop {
            let turn = Mutex::new(if takes_turn {
                timeout(left(), self.client.inner.pull_turns.acquire()).await.ok()
            } else {
                None
            });
            let wait = left();
            // Other pulls might be waiting for the permit `turn`, so release it soon. A pull on a shared connection
            // holds it during its first request, so that request must not wait for jobs. A pull on its own connection
            // releases it at once.
            let asked = |is_shared| {
                if is_shared {
                    Duration::ZERO
                } else {
                    wait.min(slice)
                }
            };
            let first = |is_shared: bool| {
                if !is_shared && let Ok(mut turn) = turn.lock() {
                    *turn = None;
                }
                request(asked(is_shared))
            };
            // Box this future, so that the retry state does not enlarge every pull that waits on a shared connection.
            let (mut records, _, mut used) = Box::pin(self.send_slow_request(&self.name, first)).await?;
            drop(turn);
            takes_turn = used.wire.is_shared;
            let is_done = !records.is_empty() || asked(used.wire.is_shared) == wait;
            if !is_done && used.wire.is_shared {
                // Limit the wait, so that the answer arrives before the connection's own `PING` is due.
                let request = request(left().min(slice * (2 * SHARED_KEEPALIVE_FACTOR - 5)));
                // After a failure, start the loop again: its first request reconnects or reports the error.
                let Some(waited) = self.await_long_pull(&mut used, request).await else {
                    continue;
                };
                records = waited;
            }
            self.keep_spare_connection(used);
            if is_done || !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Waits for the answer to a pull. Returns `None` if the node refuses, fails or falls behind.
    async fn await_long_pull(
        &self,
        used: &mut UsedConnection,
        request: WorkRequest,
    ) -> Option<Vec<RecordDetails>> {
        let command = self.command(&self.name, request);
        let behind = self
            .client
            .inner
            .await_newer_node(used.node, &self.topic, None, true);
        let (records, line) = self.exchange(&mut used.wire, &command, behind).await.ok()?;
        WorkReply::parse(&line).map(|_| records)
    }

    fn keep_spare_connection(&self, used: UsedConnection) {
        self.client.inner.nodes.get(used.node).spare.keep(used.wire);
    }

    fn command<'a>(&'a self, group: &'a str, request: WorkRequest) -> Command<'a> {
        let topic = &self.topic;
        Command::Work(WorkCommand {
            topic,
            group,
            request,
        })
    }

    /// Delivers dead letters to this group again, starting from attempt 1. The dead letters stay in their topic, but
    /// are marked so that a repeated redrive skips them. If no group has this handle's name, the request applies to the
    /// NATS consumer with that name. To select a NATS consumer explicitly, name the handle `<consumer> (NATS)`.
    ///
    /// If an attempt gets no reply, the client resends the request. The redrive then completes, but the client cannot
    /// tell how many dead letters the first attempt handled. So the call returns [`WorkError::Unknown`], and the
    /// error's text says that the request is complete.
    pub async fn redrive(&self, letters: Letters) -> Result<Settled, WorkError> {
        self.redrive_or_drop(true, letters, 0..u64::MAX).await
    }

    /// Marks dead letters as handled without delivering them again, unlike [`Self::redrive`]. If one of them was
    /// blocking later jobs with the same key, those jobs can now run.
    pub async fn drop_dead_letters(&self, letters: Letters) -> Result<Settled, WorkError> {
        self.redrive_or_drop(false, letters, 0..u64::MAX).await
    }

    /// Unblocks each key whose blocking dead letter has been deleted. Dropping [`Letters::All`] does this too.
    pub async fn drop_deleted_letters(&self) -> Result<Settled, WorkError> {
        self.redrive_or_drop(false, Letters::All, 1..1).await
    }

    async fn redrive_or_drop(
        &self,
        redrives: bool,
        letters: Letters,
        within: std::ops::Range<u64>,
    ) -> Result<Settled, WorkError> {
        let (consumer, mut total, mut rest) = (nats_consumer(&self.name), Settled::default(), Some(within));
        let mut is_count_lost = false;
        while let Some(within) = rest {
            let request = |_| WorkRequest::Settle {
                redrives,
                letters: letters.clone(),
                within: within.clone(),
                is_nats: consumer.is_some(),
            };
            let (_, reply, used) = match self
                .send_slow_request(consumer.unwrap_or(&self.name), request)
                .await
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
            is_count_lost |= used.was_repeated;
            // Close this connection instead of keeping it as a spare, because only pulls reuse spare connections.
            drop(used);
            let (WorkReply::Redriven(step) | WorkReply::Dropped(step)) = reply else {
                return Err(WorkError::Unknown(
                    "the node has answered another request".to_owned(),
                ));
            };
            total.count += step.count;
            total.outdated += step.outdated;
            total.skipped += step.skipped;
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

    /// Calls `request(is_shared)` to build a request, and sends it. `is_shared` says whether the connection is shared.
    /// Returns the answer and the connection, so that the caller can reuse the connection.
    async fn send_slow_request(
        &self,
        group: &str,
        request: impl Fn(bool) -> WorkRequest,
    ) -> Result<(Vec<RecordDetails>, WorkReply, UsedConnection), WorkError> {
        // If the answer to a pull is lost, the pull can simply be repeated, because the group redelivers the lost
        // records.
        let is_pull = matches!(request(true), WorkRequest::Pull { .. });
        let (inner, command) = (&self.client.inner, &|is_shared| {
            self.command(group, request(is_shared))
        });
        command(true).write(&mut Vec::new())?;
        let until = Instant::now() + self.deadline + inner.options.keepalive / 2;
        let attempt = move |at, may_be_done: bool| async move {
            let may_be_done = may_be_done && !is_pull;
            let node = inner.nodes.get(at);
            let fits = |wire: &Wire| wire.puller.is_none() || self.client.worker.is_some();
            // Only pulls reuse spare connections, because only a pull is safe to repeat. A spare connection might have
            // been closed while idle, and the client could then not tell whether its request had been carried out.
            let mut wire: Box<Wire> = match is_pull.then(|| node.spare.take(fits)).flatten() {
                Some(wire) => wire,
                None => match Wire::connect(inner, &node, ConnectionPurpose::Changes).await {
                    Ok(wire) => wire.into(),
                    Err(reason) => {
                        return Outcome::NotDone {
                            reason: Reason::Said(reason.to_string()),
                            hint: None,
                        };
                    }
                },
            };
            let command = command(wire.is_shared);
            let (records, line) = match self.exchange(&mut wire, &command, sleep_until(until)).await {
                Ok(answer) => answer,
                Err(reason) => {
                    // Discard the node's spare connections, because they have probably failed, too.
                    node.spare.clear();
                    return Outcome::Unknown {
                        reason: Reason::Said(reason.to_string()),
                    };
                }
            };
            let Some(reply) = WorkReply::parse(&line) else {
                return self.judge_refusal(&line, may_be_done);
            };
            Outcome::Done(Ok((
                records,
                reply,
                UsedConnection {
                    node: at,
                    wire,
                    was_repeated: may_be_done,
                },
            )))
        };
        inner.retry_with(Idempotency::Idempotent, until, attempt).await?
    }

    /// Sends a command. Returns the records of the answer, and its last line.
    ///
    /// Fails if `give_up` completes before the answer begins to arrive. Once the answer has begun, `give_up` is
    /// ignored, because dropping the answer would waste a delivery attempt of each record. The answer might also be
    /// slow only because of this client's memory limit.
    async fn exchange(
        &self,
        wire: &mut Wire,
        command: &Command<'_>,
        give_up: impl Future,
    ) -> Result<(Vec<RecordDetails>, String), ConnectionError> {
        wire.intake = self.client.meter.as_ref().map(InputMeter::for_answer);
        let mut introduces = false;
        if wire.puller != self.client.worker
            && let Some(worker) = &self.client.worker
        {
            wire.queue_with(|line| JobRequest::Worker((**worker).clone()).write(line))?;
            (wire.puller, introduces) = (Some(worker.clone()), true);
        }
        wire.queue(command)?;
        let (mut records, mut give_up) = (Vec::new(), pin!(give_up.map(drop).fuse()));
        loop {
            let line = tokio::select! {
                biased;
                line = wire.next() => line,
                () = &mut give_up => if wire.is_receiving() { continue } else { Err(ConnectionError::Timeout) },
            };
            (self.client.inner.dialer.lost).mark_lost_unless_decided(wire.name, line.as_deref().ok());
            let line = line?;
            let line = String::from_utf8_lossy(&line);
            // Skip the reply to the command that announced the worker's name. If it is a refusal,
            // the next command fails too.
            if std::mem::take(&mut introduces) {
                wire.intake = self.client.meter.as_ref().map(InputMeter::for_answer);
                continue;
            }
            if !line.starts_with("RECORD ") {
                wire.intake = None;
                return Ok((records, line.into_owned()));
            }
            records.push(RecordDetails::parse(&line)?);
        }
    }
}

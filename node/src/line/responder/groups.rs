//! Handles some of the consumer-group commands in the responder, the task that answers a connection's commands in
//! order. The other group commands go to the connection's writer.

use std::{pin::pin, time::Duration};

use futures_util::{FutureExt as _, future::maybe_done};
use tokio::{sync::mpsc, time::timeout};
use wiber_broker::{BegunPull, GroupRefusal, Joining, Key, Kind, delivery::Membership, platform::runtime};
use wiber_protocol::line::{
    self, DEFAULT_IN_FLIGHT, MAX_IN_FLIGHT, Reply, SubscribeCommand, WorkCommand, WorkReply, WorkRequest,
};

use super::{Disconnected, Responder, Subscribed};
use crate::line::{
    pages::{QueuedPage, RecordFormat},
    refusals,
};

impl Responder<'_> {
    pub(super) async fn answer_work_request(
        &mut self,
        WorkCommand {
            topic,
            group,
            request,
        }: WorkCommand<'_>,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        self.flush().await?;
        let (session, mut key) = (self.session, Key::group(topic, group));
        let answered = match request {
            WorkRequest::Work { max_in_flight } => {
                let joining = Joining {
                    key,
                    start: None,
                    ack_timeout: None,
                    max_deliveries: None,
                    max_in_flight,
                    limit: u64::MAX,
                    extends: true,
                    address: self.address,
                };
                return self.join(joining).await;
            }
            WorkRequest::Pull { max, wait_ms } => self.pull((&key, max, None), wait_ms, deliveries).await?,
            WorkRequest::Set { start, changes } => {
                let config = session.set_group(&key, start, changes).await;
                config.map(|config| WorkReply::GroupSet(config).write(&mut self.out))
            }
            WorkRequest::Drain => {
                let membership = self.membership(topic, group);
                let drains = membership.map(|found| found.map(|membership| membership.drain()).is_some());
                self.has_member_changes |= matches!(drains, Ok(true));
                drains.map(|drains| WorkReply::Draining(drains).write(&mut self.out))
            }
            WorkRequest::SeekSince(us) => {
                let moved = session.seek_group(&key, us).await;
                let reply = moved.map(|next_offset| Reply::GroupMoved {
                    topic,
                    group,
                    next_offset,
                });
                reply.map(|reply| reply.write(&mut self.out))
            }
            WorkRequest::Settle {
                redrives,
                letters,
                within,
                is_nats,
            } => {
                if is_nats {
                    key.kind = Kind::Nats;
                }
                let reply = if redrives {
                    WorkReply::Redriven
                } else {
                    WorkReply::Dropped
                };
                let settled = session.redrive_or_drop(&key, redrives, letters, within).await;
                settled.map(|settled| reply(settled).write(&mut self.out))
            }
            WorkRequest::Answer { .. } | WorkRequest::Finish { .. } => {
                unreachable!("the reader submits answers")
            }
        };
        answered.unwrap_or_else(|error| refusals::write_group_refusal(error, &key, session, &mut self.out));
        self.await_member_changes().await
    }

    /// Answers `STOP` after it is committed. Once the client has the answer, it can safely shut down this node.
    pub(super) async fn stop(
        &mut self,
        key: &Key,
        after: Option<&str>,
        detaches: bool,
    ) -> Result<(), Disconnected> {
        let has_stopped = match self.membership(&key.topic, &key.name) {
            Ok(found) => found.is_some_and(|membership| membership.stop(after)),
            Err(error) => {
                refusals::write_group_refusal(error, key, self.session, &mut self.out);
                return Ok(());
            }
        };
        if has_stopped
            && detaches
            && let Some(mut subscribed) = self
                .subscriptions
                .remove(&(key.topic.to_string(), RecordFormat::Record))
            && let Some((_, membership)) = subscribed.membership.take()
        {
            membership.detach();
        }
        self.has_member_changes |= has_stopped;
        self.await_member_changes().await?;
        WorkReply::Stopped(has_stopped).write(&mut self.out);
        Ok(())
    }

    /// Answers `PING`, and records that the group members on this connection are alive.
    pub(super) fn ping(&mut self) {
        let memberships = self
            .subscriptions
            .values()
            .filter_map(|of| of.membership.as_ref());
        memberships.for_each(|(_, membership)| membership.record_ping());
        Reply::Pong.write(&mut self.out);
    }

    /// Answers `HOLD` or `TAKEN`. The closure `change` applies the command to the group member, and returns whether the
    /// node now extends the member's deadlines automatically.
    pub(super) fn answer_hold(&mut self, key: &Key, change: impl FnOnce(&mut Membership) -> bool) {
        match self.membership(&key.topic, &key.name) {
            Ok(found) => {
                WorkReply::Holding(found.is_some_and(change)).write(&mut self.out);
            }
            Err(error) => refusals::write_group_refusal(error, key, self.session, &mut self.out),
        }
    }

    /// Answers `RECEIPT`.
    pub(super) async fn answer_receipt(&mut self, key: &Key, receipt: &str) -> Result<(), Disconnected> {
        self.await_member_changes().await?;
        match self.wait(self.session.last_answer(key, receipt)).await? {
            Ok(last) => WorkReply::Receipt(last).write(&mut self.out),
            Err(error) => refusals::write_access_error(error, &mut self.out),
        }
        Ok(())
    }

    /// Sends the pending answers. Then waits until this connection's earlier member commands are committed: nacking a
    /// job, draining, and leaving a group. The node answers those commands before they are committed.
    pub(super) async fn await_member_changes(&mut self) -> Result<(), Disconnected> {
        if std::mem::take(&mut self.has_member_changes) {
            Box::pin(self.wait(self.session.await_member_changes())).await?;
        }
        Ok(())
    }

    pub(super) async fn end_pull(
        &mut self,
        (begun, wait_ms): (BegunPull, u64),
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        let (key, max) = (begun.key().clone(), begun.max);
        let answered = self.pull((&key, max, Some(begun)), wait_ms, deliveries).await?;
        answered
            .unwrap_or_else(|error| refusals::write_group_refusal(error, &key, self.session, &mut self.out));
        Ok(())
    }

    /// Answers `PULL`. The pull stops waiting for jobs if the client closes its side of the connection, because the
    /// client might be gone.
    async fn pull(
        &mut self,
        (key, max, begun): (&Key, u64, Option<BegunPull>),
        wait_ms: u64,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<Result<(), GroupRefusal>, Disconnected> {
        let input_ended = self.input_ended.clone();
        let waited = timeout(Duration::from_millis(wait_ms), input_ended.cancelled());
        let progress = self.progress;
        let give_up = async {
            if wait_ms > 0 {
                tokio::select! {
                    biased;
                    _ = waited => {}
                    () = progress.wait_as_pull() => {}
                }
            }
        };
        let shares_commit = begun.is_some();
        let mut jobs = pin!(maybe_done(self.session.pull(key, max, begun, give_up)));
        // Yield before flushing, so that the job goes out in the same write as the answer to the worker's previous
        // command. If both were committed together, one yield is enough for the job to become ready.
        if shares_commit && jobs.as_mut().now_or_never().is_none() {
            tokio::task::yield_now().await;
        }
        self.wait_delivering(jobs.as_mut(), deliveries).await?;
        Ok(jobs.take_output().expect("the pull has ended").map(|jobs| {
            for job in &jobs {
                job.write(&key.name, &mut self.out);
            }
            WorkReply::Pulled(jobs.len() as u64).write(&mut self.out);
        }))
    }

    /// Answers `SUBSCRIBE --group`.
    pub(super) async fn subscribe_group(
        &mut self,
        command: &SubscribeCommand<'_>,
        member: line::Membership<'_>,
    ) -> Result<(), Disconnected> {
        let max_in_flight = member.max_in_flight.unwrap_or(DEFAULT_IN_FLIGHT);
        let joining = Joining {
            key: Key::group(command.pattern, member.group),
            start: Some(command.start),
            ack_timeout: member.ack_timeout,
            max_deliveries: member.max_deliveries,
            max_in_flight: max_in_flight.min(MAX_IN_FLIGHT).into(),
            limit: member.limit.unwrap_or(u64::MAX),
            extends: false,
            address: self.address,
        };
        self.join(joining).await
    }

    /// Joins a group. The membership replaces an earlier subscription of the connection to the same topic.
    async fn join(&mut self, joining: Joining) -> Result<(), Disconnected> {
        let name = joining.key.clone();
        let (topic, group, key) = (
            &*name.topic,
            &*name.name,
            (name.topic.to_string(), RecordFormat::Record),
        );
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        self.flush().await?;
        match Box::pin(self.session.join(joining)).await {
            Ok((membership, feed)) => {
                self.is_member = true;
                Reply::Joined { topic, group }.write(&mut self.out);
                let subscription = self.next_subscription(key.clone());
                let subscribed = Subscribed {
                    number: subscription.number,
                    task: runtime::spawn(subscription.run_member(group.to_owned(), feed, self.address))
                        .abort_handle(),
                    membership: Some((group.to_owned(), membership)),
                    sent: None,
                };
                // This drops an earlier subscription to the same topic. If that subscription was a member of a group,
                // its unacknowledged records are redelivered.
                let earlier = self.subscriptions.insert(key, subscribed);
                self.has_member_changes |= earlier.is_some_and(|earlier| earlier.membership.is_some());
            }
            Err(error) => refusals::write_group_refusal(error, &name, self.session, &mut self.out),
        }
        Ok(())
    }

    /// Answers `NACK` by offset: releases a record that was delivered to this connection, so that it is redelivered. If
    /// that was the record's last attempt, it becomes a dead letter instead.
    pub(super) fn nack(&mut self, topic: &str, group: &str, offset: u64) {
        let was_held = match self.membership(topic, group) {
            Ok(Some(membership)) => membership.nack(offset),
            Ok(None) => false,
            Err(error) => {
                return refusals::write_group_refusal(
                    error,
                    &Key::group(topic, group),
                    self.session,
                    &mut self.out,
                );
            }
        };
        self.has_member_changes |= was_held;
        let reply = if was_held {
            Reply::Nacked { topic, group, offset }
        } else {
            Reply::NotDelivered { offset }
        };
        reply.write(&mut self.out);
    }

    /// Returns this connection's membership in a group.
    fn membership(&mut self, topic: &str, group: &str) -> Result<Option<&mut Membership>, GroupRefusal> {
        self.session.check_member(topic)?;
        let subscribed = self
            .subscriptions
            .get_mut(&(topic.to_owned(), RecordFormat::Record));
        let membership = subscribed.and_then(|subscribed| subscribed.membership.as_mut());
        Ok(membership
            .filter(|(of, _)| of == group)
            .map(|(_, membership)| membership))
    }
}

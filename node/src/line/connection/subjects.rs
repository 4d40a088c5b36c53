//! Checks a client's writes against the subjects to which its rights limit it.
//!
//! The check needs the stream's definition, and a node that is behind may lack it. So the node first confirms that it is
//! current. Only users whose rights could name subjects pay for this, with one read index a second.

use std::{sync::Arc, time::Duration};

use tokio::time::Instant;
use wiber_broker::{Replica, read::ReadIndexError, rights::SubjectUse};
use wiber_protocol::{
    line::{Command, PublishCommand, Reply, TopicCommand},
    topic_op::TopicOp,
};

use super::{PENDING_STEPS, Reader, Step};

/// A confirmation that this node is current holds for this long.
const CONFIRMED_FOR: Duration = Duration::from_secs(1);
/// A failed confirmation holds for this long, so that pipelined commands do not each wait for the timeout.
const FAILED_FOR: Duration = Duration::from_millis(100);

/// Whether this node was current, and until when a connection relies on that.
pub(super) type Confirmation = (Result<(), ReadIndexError>, Instant);

fn line(reply: Reply<'_>) -> Vec<u8> {
    let mut line = Vec::new();
    reply.write(&mut line);
    line
}

impl Reader {
    /// Returns the answer that refuses a `PUBLISH`, if the client lacks a right for its topic or its subject.
    pub(super) async fn check_publish(&mut self, command: &PublishCommand<'_>) -> Result<(), Vec<u8>> {
        let checked = self.rights.check_publish(command);
        checked.map_err(|text| {
            line(Reply::Refused {
                text: &text.to_string(),
            })
        })?;
        for used in SubjectUse::of_publish(command) {
            self.check_subjects(used).await?;
        }
        Ok(())
    }

    /// Returns the answer that refuses a command other than `PUBLISH`, if the client lacks a right for it.
    pub(super) async fn check_command(&mut self, command: &Command<'_>) -> Result<(), Vec<u8>> {
        self.rights.check(command).map_err(|text| {
            line(Reply::Refused {
                text: &text.to_string(),
            })
        })?;
        let Some(used) = SubjectUse::of_change(command) else {
            return Ok(());
        };
        match (self.check_subjects(used).await, command) {
            (
                Err(_),
                Command::Topic(TopicCommand {
                    topic,
                    op: TopicOp::Cancel { id },
                    ..
                }),
            ) => Box::pin(self.check_cancel(topic, id)).await,
            (checked, _) => checked,
        }
    }

    /// Returns the answer that refuses `used`, if it is forbidden or if this node cannot tell.
    async fn check_subjects(&mut self, used: SubjectUse<'_>) -> Result<(), Vec<u8>> {
        if !self.rights.depends_on_streams(used) {
            return Ok(());
        }
        let replica = self.current_replica().await?;
        let checked = self.rights.check_subjects(used, &replica.state().streams);
        checked.map_err(|text| {
            line(Reply::Refused {
                text: &text.to_string(),
            })
        })
    }

    /// Lets a limited user cancel a delayed record of its own subjects. An unknown id is refused, because another user's
    /// record may get it before the cancellation is applied.
    async fn check_cancel(&mut self, topic: &str, id: &str) -> Result<(), Vec<u8>> {
        // This connection may have published the record a moment ago. The responder has answered all earlier commands
        // when it has taken the empty step. Either call fails only if the connection has ended.
        self.step(Step::Line(Vec::new())).await.ok_or_else(Vec::new)?;
        drop(
            self.steps
                .reserve_many(PENDING_STEPS)
                .await
                .map_err(|_| Vec::new())?,
        );
        self.confirmation.take_if(|(confirmed, _)| confirmed.is_ok());
        let replica = self.current_replica().await?;
        let record = replica.delayed_record(topic, id).await.map_err(|error| {
            let reason = format!("cannot read the delayed record: {error}");
            line(Reply::Unavailable { reason: &reason })
        })?;
        let Some(record) = record else {
            return Err(line(Reply::NotDelayed { id }));
        };
        let used = SubjectUse::publish(topic, record.extras().key.as_deref());
        self.check_subjects(used).await
    }

    async fn current_replica(&mut self) -> Result<Arc<Replica>, Vec<u8>> {
        let replica = self
            .clients
            .broker
            .serving()
            .map_err(|_| line(Reply::NotLeader))?;
        let confirmed = match &self.confirmation {
            Some((confirmed, until)) if Instant::now() < *until => confirmed.clone(),
            _ => {
                let confirmed = Box::pin(replica.await_read_index()).await;
                let lasts = if confirmed.is_ok() {
                    CONFIRMED_FOR
                } else {
                    FAILED_FOR
                };
                self.confirmation = Some((confirmed.clone(), Instant::now() + lasts));
                confirmed
            }
        };
        match confirmed {
            Ok(()) => Ok(replica),
            Err(ReadIndexError::NoLeader) => Err(line(Reply::NotLeader)),
            Err(ReadIndexError::Failed(reason)) => Err(line(Reply::Unavailable { reason: &reason })),
        }
    }
}

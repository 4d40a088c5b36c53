//! Answers the commands that manage queues and their jobs.

use std::time::Duration;

use tokio::sync::mpsc;
use wiber_broker::{AccessError, Key, Kind, Session};
use wiber_protocol::{
    jobs::{QUEUE_GROUP, Queue},
    line::{GroupName, JobsCommand, LineError, WorkReply},
};

use super::{Disconnected, Responder};
use crate::line::{pages::QueuedPage, refusals};

impl Responder<'_> {
    pub(super) async fn answer_jobs_command(
        &mut self,
        command: JobsCommand,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        if let JobsCommand::Hold(group, ms) = command {
            self.answer_hold(&key_of(group), |member| {
                member.start_extending_deadlines(Duration::from_millis(ms));
                true
            });
            return Ok(());
        }
        if let JobsCommand::Taken(group) = command {
            self.answer_hold(&key_of(group), |member| member.record_taken());
            return Ok(());
        }
        self.await_member_changes().await?;
        let answer = self
            .wait_delivering(answer(self.session, command), deliveries)
            .await?;
        self.out.extend(answer);
        Ok(())
    }
}

/// Carries out a command, and returns the line that answers it.
async fn answer(session: &Session, command: JobsCommand) -> Vec<u8> {
    let key;
    let reply = match command {
        JobsCommand::Queues { after, limit } => {
            return queues_reply(session.queues(&after.unwrap_or_default(), limit).await);
        }
        JobsCommand::FindQueue(name) => return queues_reply(session.queue(&name).await.map(Vec::from_iter)),
        JobsCommand::Queue { name, changes } => {
            key = Key::group(name, QUEUE_GROUP);
            let queue = session.declare_queue(&key.topic, changes, None).await;
            queue.map(|queue| WorkReply::Queue(Box::new(queue)))
        }
        JobsCommand::QueueBy { name, changes, by } => {
            key = Key::queue(name);
            let queue = session.declare_queue(&key.topic, changes, Some(by)).await;
            queue.map(|queue| WorkReply::Queue(Box::new(queue)))
        }
        JobsCommand::Pause { group, paused } => {
            key = key_of(group);
            let changed = session.pause_group(&key, paused).await;
            changed.map(|()| WorkReply::Paused(paused))
        }
        JobsCommand::Run(group, jobs) => {
            key = key_of(group);
            session.run_jobs(&key, jobs).await.map(WorkReply::JobsDue)
        }
        JobsCommand::Cancel(group, jobs) => {
            key = key_of(group);
            session
                .cancel_jobs(&key, jobs)
                .await
                .map(WorkReply::JobsCancelled)
        }
        JobsCommand::Dismiss(group, harms) => {
            key = key_of(group);
            session
                .dismiss_warnings(&key, harms)
                .await
                .map(WorkReply::Dismissed)
        }
        JobsCommand::Jobs(group, query) => {
            key = key_of(group);
            session.jobs(&key, query).await.map(WorkReply::Jobs)
        }
        JobsCommand::Lanes { group, after, limit } => {
            key = key_of(group);
            session
                .lanes(&key, &after.unwrap_or_default(), limit)
                .await
                .map(WorkReply::Lanes)
        }
        JobsCommand::Lane { group, lane, changes } => {
            key = key_of(group);
            session.set_lane(&key, &lane, changes).await.map(WorkReply::Lane)
        }
        JobsCommand::Find { topic, id, before } => {
            key = Key::group(topic, QUEUE_GROUP);
            session.find(&key.topic, &id, before).await.map(WorkReply::Found)
        }
        _ => return refusals::collect_bytes(|out| LineError::Unknown.write(out)),
    };
    refusals::collect_bytes(|out| match reply {
        Ok(reply) => reply.write(out),
        Err(refusal) => refusals::write_group_refusal(refusal, &key, session, out),
    })
}

fn queues_reply(queues: Result<Vec<Queue>, AccessError>) -> Vec<u8> {
    refusals::collect_bytes(|out| match queues {
        Ok(queues) => WorkReply::Queues(queues).write(out),
        Err(error) => refusals::write_access_error(error, out),
    })
}

fn key_of(name: GroupName) -> Key {
    Key {
        kind: if name.is_nats { Kind::Nats } else { Kind::Group },
        ..Key::group(name.topic, name.group)
    }
}

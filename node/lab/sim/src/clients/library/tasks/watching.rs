//! The clients that read the details of jobs and wait for jobs to end. They also check that no subscription ever
//! receives the internal records that the cluster stores about jobs.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use wiber_client::{JobHandle, JobRecord, ResultError};
use wiber_protocol::{
    job_op::NOTES_TOPIC,
    line::{JobReply, Reply},
};

use super::{PAUSE, Program};
use crate::{
    clients::{Clients, TIMEOUT, TOPICS},
    count::Count,
    say,
    topic_names::{NEVER_MS, TASKS},
    world::oracle::{ReceivedRecord, RequestKind},
};

impl Clients {
    /// Reads the details of every job.
    pub(crate) async fn read_tasks(&self) {
        let program = self.program("tread", 0);
        for id in &program.oracle().task_ids() {
            program.read_task(id).await;
        }
    }
}

impl Program {
    fn report_job_details(&self, tag: u64, record: Option<JobRecord>) {
        let shown = record.as_ref().map(|record| (&record.id, record.state));
        say!(self.world(), self.name, "request {tag}: {shown:?}");
        self.clients.cluster.run_oracle_checks();
        self.oracle().record_task_answer(tag, record);
    }

    pub(super) async fn read_task(&self, id: &str) {
        let tag = self.oracle().record_task_request(id, RequestKind::Record);
        if let Some(record) = self.tolerate_task_error(self.client.job(TASKS, id).get().await) {
            self.report_job_details(tag, record);
        }
    }

    /// Starts waiting for a job to end, through the library or directly at any node. The wait has no timeout, because a
    /// timeout would hide a missed notification.
    pub(super) fn watch(self: &Arc<Self>, job: JobHandle, asked: RequestKind) {
        self.clients.cluster.run_oracle_checks();
        let (this, tag) = (self.clone(), self.oracle().record_task_request(job.id(), asked));
        tokio::spawn(async move {
            if this.dice.permille(500) {
                return match job.wait(Duration::from_millis(NEVER_MS)).await {
                    ended @ (Ok(_) | Err(ResultError::NoSuchJob)) => this.report_job_details(tag, ended.ok()),
                    Err(error) => this.fail(&format!("the wait for {}: {error}", job.id())),
                };
            }
            while this.wait_at_any_node(&job, asked, tag).await.is_none() {
                sleep(5 * PAUSE).await;
            }
        });
    }

    async fn wait_at_any_node(&self, job: &JobHandle, asked: RequestKind, tag: u64) -> Option<()> {
        let mut wire = self.clients.connect(&self.dice)?;
        let serial = job
            .serial()
            .map_or_default(|serial| format!(" --serial {serial}"));
        let ahead = if asked == RequestKind::EndAhead {
            " --ahead"
        } else {
            ""
        };
        wire.send(&format!("WAIT {TASKS} {} --tag {tag}{serial}{ahead}", job.id()))
            .await?;
        loop {
            let mut line = wire.read_line(TIMEOUT).await;
            if line.is_none() {
                wire.send("PING").await?;
                line = wire.read_line(TIMEOUT).await;
            }
            if let Some(JobReply::Ended(_, record)) =
                JobReply::parse(&line.filter(|line| !line.starts_with("ERR"))?)
            {
                self.report_job_details(tag, record.map(|record| *record));
                return Some(());
            }
        }
    }

    /// Subscribes to all topics again and again, sometimes from an earlier position. So the subscriptions read new
    /// entries, old entries, and the copies that log cleaning has made.
    pub(super) async fn read_all_topics(self) {
        let mut after = 0;
        while !self.clients.is_winding_down() {
            sleep(self.dice.duration_between(100, 1_500)).await;
            after = self.read_some_records(after).await.unwrap_or(after);
            if self.dice.permille(300) {
                after = self.dice.between(0, after);
            }
        }
    }

    /// Reads some records after the Lamport time `after`. Returns the Lamport time after which the next read continues.
    async fn read_some_records(&self, mut after: u64) -> Option<u64> {
        let mut wire = self.clients.connect(&self.dice)?;
        wire.send(&format!("SUBSCRIBE > --after {after}")).await?;
        for _ in 0..100 {
            let Some(line) = wire.read_line(5 * PAUSE).await else {
                break;
            };
            if line.contains(NOTES_TOPIC) {
                self.fail(&format!("a pattern shows the hidden topic: {line}"));
            } else if let Some(Reply::OffsetOutOfRange { start, .. }) = Reply::parse(&line) {
                return Some(start);
            } else if let Ok(record) = ReceivedRecord::parse_record_line(&line) {
                self.world().count(Count::NotesHidden);
                after = record.logical_time()?;
                if TOPICS.contains(&&*record.topic) {
                    self.oracle()
                        .check_received_record(self.world(), record, &wire.node);
                }
            }
        }
        Some(after)
    }
}

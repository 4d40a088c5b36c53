//! Answers the requests about single jobs, and notifies the client when a job that it waits for has ended.

use std::sync::Arc;

use tokio::sync::mpsc;
use wiber_broker::{
    GroupRefusal, JobWaits, Key, Session, WriteError, budget::output::Account, platform::runtime,
};
use wiber_protocol::{
    job::{JobRef, MAX_WAITS, WorkerTerms},
    line::{JobReply, JobRequest, LineError, Reply, StepRequest},
};

use super::{Disconnected, Responder, Subscribed};
use crate::line::{
    pages::{QueuedPage, RecordFormat},
    refusals,
};

/// The subscription name for a connection's `WAIT` commands. All its waits count as one subscription. The name contains
/// spaces, so it cannot collide with a topic name.
const WAITS_SUBSCRIPTION_NAME: &str = "ends of jobs";

impl Responder<'_> {
    pub(super) async fn answer_job_request(
        &mut self,
        request: JobRequest,
        deliveries: &mut mpsc::Receiver<QueuedPage>,
    ) -> Result<(), Disconnected> {
        match request {
            JobRequest::Wait {
                queue,
                job,
                tag,
                is_ahead,
            } => match self.begin_wait(tag, queue, job, is_ahead).await? {
                Ok(true) => JobReply::Waiting(tag).write(&mut self.out),
                Ok(false) => {
                    let text = &format!(
                        "too_many_waits a connection has at most {MAX_WAITS}: wait for fewer jobs at once, or use another connection"
                    );
                    Reply::Refused { text }.write(&mut self.out);
                }
                // An empty queue name is enough here, because none of these refusals names the queue.
                Err(refusal) => {
                    refusals::write_group_refusal(refusal, &Key::queue(""), self.session, &mut self.out);
                }
            },
            JobRequest::Unwait { tag } => {
                self.waits.iter().for_each(|waits| waits.remove(tag));
                JobReply::Unwaited(tag).write(&mut self.out);
            }
            JobRequest::Leader => JobReply::Leader(self.session.other_leader()).write(&mut self.out),
            JobRequest::Worker(worker) => {
                let mut terms = WorkerTerms::default();
                (terms.name, terms.max_message_bytes) =
                    (worker.name.clone(), self.session.max_message_bytes() as u64);
                JobReply::Worker(terms).write(&mut self.out);
                self.session.set_worker_info(worker);
            }
            request => {
                self.await_member_changes().await?;
                let answer = Box::pin(answer(self.session, request, self.pages.account.clone()));
                let line = self.wait_delivering(answer, deliveries).await?;
                self.out.extend(line);
            }
        }
        Ok(())
    }

    async fn begin_wait(
        &mut self,
        tag: u64,
        queue: String,
        job: JobRef,
        is_ahead: bool,
    ) -> Result<Result<bool, GroupRefusal>, Disconnected> {
        let waits = match self.waits.clone() {
            Some(waits) => waits,
            None => match self.session.job_waits() {
                Ok(waits) => self.start_waits(waits.into()),
                Err(refusal) => return Ok(Err(refusal)),
            },
        };
        self.wait(waits.add(tag, queue, job, is_ahead)).await
    }

    fn start_waits(&mut self, waits: Arc<JobWaits>) -> Arc<JobWaits> {
        let key = (WAITS_SUBSCRIPTION_NAME.to_owned(), RecordFormat::Record);
        let subscription = self.next_subscription(key.clone());
        let subscribed = Subscribed {
            number: subscription.number,
            task: runtime::spawn(subscription.run_waits(waits.clone())).abort_handle(),
            membership: None,
            sent: None,
        };
        self.subscriptions.insert(key, subscribed);
        self.waits.insert(waits).clone()
    }
}

/// Carries out a request, and returns the line that answers it.
async fn answer(session: &Session, request: JobRequest, account: Arc<Account>) -> Vec<u8> {
    let (queue, reply) = match &request {
        JobRequest::Format => {
            let format = session.log_format();
            ("", format.map(JobReply::Format).map_err(Into::into))
        }
        JobRequest::Get { queue, job } => {
            let job = session.job(queue, job, &account).await;
            (&**queue, job.map(|job| JobReply::Job(job.map(Box::new))))
        }
        JobRequest::Outline { queue, job } => {
            let found = session.job_outline(queue, job, &account).await;
            (&**queue, found.map(|job| JobReply::Job(job.map(Box::new))))
        }
        JobRequest::Steer { queue, job, steering } => {
            let steered = session.retry_or_cancel_job(queue, job, *steering).await;
            (&**queue, steered.map(JobReply::Steered))
        }
        JobRequest::Kill { queue, job } => (
            &**queue,
            session.kill_job(queue, job).await.map(JobReply::Steered),
        ),
        JobRequest::Search { queue, filter, limit } => (
            &**queue,
            session
                .search_jobs(queue, filter, *limit, &account)
                .await
                .map(JobReply::Page),
        ),
        JobRequest::SteerAll {
            queue,
            filter,
            steering,
        } => {
            let steered = session.retry_or_cancel_jobs(queue, filter, *steering).await;
            (&**queue, steered.map(JobReply::Steered))
        }
        JobRequest::Crashed { queue, reported } => {
            let claimed = match reported {
                Some(ticket) => session.confirm_crash_report(queue, *ticket).await.map(|()| None),
                None => session.claim_crash(queue, &account).await,
            };
            (&**queue, claimed.map(|job| JobReply::Crashed(job.map(Box::new))))
        }
        JobRequest::Steps {
            queue,
            request: StepRequest::Steps { of, name, from },
        } => (
            &**queue,
            session
                .steps(queue, of, (name.as_deref(), *from), &account)
                .await
                .map(JobReply::Steps),
        ),
        JobRequest::Steps {
            queue,
            request: StepRequest::Children { of, query },
        } => (
            &**queue,
            session
                .children(queue, of, query, &account)
                .await
                .map(JobReply::Children),
        ),
        JobRequest::Steps {
            request: StepRequest::Signal { signal, .. },
            ..
        } if signal.data.len() > session.max_message_bytes() => {
            return refusals::write_error_line(WriteError::TooLarge {
                max_bytes: session.max_message_bytes(),
            });
        }
        JobRequest::Steps {
            queue,
            request: StepRequest::Signal { job, signal },
        } => (
            &**queue,
            session
                .signal(queue, job, signal.clone())
                .await
                .map(JobReply::Signalled),
        ),
        JobRequest::Workers { queue, name } => {
            let list = session.workers(queue.as_deref(), name.as_deref(), &account).await;
            ("", list.map(JobReply::Workers).map_err(Into::into))
        }
        JobRequest::Figures { queue, after } => {
            let page = session.figures(queue.as_deref(), after.as_deref(), &account);
            ("", page.await.map(JobReply::Figures))
        }
        _ => return refusals::collect_bytes(|out| LineError::Unknown.write(out)),
    };
    refusals::collect_bytes(|out| match reply {
        Ok(reply) => reply.write(out),
        Err(refusal) => refusals::write_group_refusal(refusal, &Key::queue(queue), session, out),
    })
}

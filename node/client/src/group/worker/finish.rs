//! What the worker loop stores together with a job's acknowledgement: the handler's messages and the job's result. If
//! the cluster refuses one of them, the loop can sometimes retry without it.
//!
//! For a queue, the result is handed to the node, which decides whether to keep it. Otherwise the
//! result is sent as the last message.

use super::{finish_failure::FinishFailure, handler::JobResults};
use crate::{Group, JobValue, Publish, PublishError, Refusal, WorkError};

pub(super) struct Finish {
    messages: Vec<Publish>,
    /// `None` if no result was requested. Also `None` once the cluster has refused both the result and the explanation
    /// that was sent in its place.
    result: Option<AskedResult>,
}

struct AskedResult {
    /// See [`Publish::result_of`].
    message: Publish,
    value: JobValue,
    was_refused: bool,
}

impl Finish {
    pub(super) fn new(JobResults { messages, value }: JobResults, asked: Option<Publish>) -> Self {
        let result = asked.map(|message| AskedResult {
            message,
            value: JobValue::new(value),
            was_refused: false,
        });
        Self { messages, result }
    }

    pub(super) async fn send(&self, group: &Group, receipt: &str) -> Result<(), WorkError> {
        let stored = match &self.result {
            Some(result) => {
                group
                    .done(receipt, &result.value, &self.messages, Some(&result.message))
                    .await
            }
            None => group.finish(receipt, &self.messages).await,
        };
        stored.map(drop)
    }

    /// Removes the message or result that the cluster refused with `error`, provided that the job can finish without
    /// it. Returns a description of what was removed, such as "its result", or `None` if nothing was.
    pub(super) fn remove_refused_part(&mut self, error: &WorkError) -> Option<String> {
        if let WorkError::Message(refused) = error
            && let Some(at) = refused.index.filter(|at| *at < self.messages.len())
        {
            let is_id_taken = matches!(refused.error, PublishError::IdConflict { .. })
                || refused.error.refusal() == Some(Refusal::AlreadyStored);
            return is_id_taken.then(|| format!("a message to {}", self.messages.remove(at).topic));
        }
        let is_final = matches!(
            FinishFailure::from_error(error)?,
            FinishFailure::Hopeless | FinishFailure::AboveLimit
        );
        let result = self.result.take_if(|_| is_final)?;
        if result.was_refused {
            return Some("a record for its waiters".to_owned());
        }
        self.result = Some(AskedResult {
            value: JobValue::missing(error.to_string()),
            was_refused: true,
            ..result
        });
        Some("its result".to_owned())
    }
}

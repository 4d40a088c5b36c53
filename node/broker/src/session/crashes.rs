//! Reports crashed jobs: jobs that failed for good without an answer from their worker. Any worker of the queue can ask
//! for such a job. It then tells its application about the crash, and confirms that it has done so.

use std::sync::Arc;

use wiber_protocol::{
    line::{Crashed, RecordDetails},
    work_op::{WorkAction, WorkOutcome},
};
use wiber_state::{Committed, Key};

use super::Session;
use crate::{budget::output::Account, delivery::letter, refusal::GroupRefusal};

impl Session {
    /// Hands the caller the next crashed job of `queue`: one that failed for good without an answer from its worker.
    ///
    /// Every worker polls this method, so it must be cheap. If there is no such job, it needs neither a commit nor a
    /// strong read.
    pub async fn claim_crash(
        &self,
        queue: &str,
        account: &Arc<Account>,
    ) -> Result<Option<Crashed>, GroupRefusal> {
        let key = Key::queue(queue);
        let replica = self.authorize_group_request(&key, false).await?;
        let is_due = {
            let state = replica.state.read();
            state.has_due_crash(queue, replica.deliveries.clock_ms(state.clock_ms))
        };
        if !is_due {
            return Ok(None);
        }
        // Catch up with the leader first, so that this node can read the crashed job. A crashed job is handed out only
        // a few times, and a failed read would waste one of them.
        replica.await_read_index().await?;
        let WorkOutcome::Done(offset @ 1..) = self
            .group_requests()
            .change_group(&key, WorkAction::ClaimCrash)
            .await?
        else {
            return Ok(None);
        };
        // Catch up with the leader again, because this node may not have applied the crashed job's dead letter yet.
        replica
            .await_read_index()
            .await
            .map_err(|_| GroupRefusal::Unknown)?;
        let _room = account.reserve_answer_page(0).await;
        let found = replica
            .load(&Key::group(key.dead_topic(), ""), &[offset], 1)
            .await?;
        Ok(found
            .into_iter()
            .flatten()
            .find_map(|dead| crash_from_dead_letter(dead, &key)))
    }

    /// Confirms that the worker has reported a crashed job to its application. `ticket` comes from `claim_crash`.
    pub async fn confirm_crash_report(&self, queue: &str, ticket: u64) -> Result<(), GroupRefusal> {
        let key = Key::queue(queue);
        self.authorize_group_request(&key, false).await?;
        self.group_requests()
            .change_group(&key, WorkAction::CrashReported { letter: ticket })
            .await
            .map(drop)
    }
}

/// Describes a crashed job from its dead letter. Returns `None` if the record is not a dead letter of this queue. That
/// happens if the dead-letter topic was deleted between assigning the crash to a client and reading the record.
fn crash_from_dead_letter(dead: Committed, key: &Key) -> Option<Crashed> {
    let (mut crashed, mut line) = (Crashed::default(), Vec::new());
    crashed.ticket = dead.offset;
    letter::header(&dead.record, "dead-reason")?.clone_into(&mut crashed.reason);
    crashed.deliveries = letter::header(&dead.record, "dead-deliveries")?.parse().ok()?;
    letter::restore_original(dead, key)
        .ok()??
        .view()
        .write_record(&mut line);
    crashed.record = RecordDetails::parse(String::from_utf8_lossy(&line).trim_end()).ok()?;
    Some(crashed)
}

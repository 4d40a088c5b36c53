//! Checks that each message of a conversation or a room gets exactly one job. A deleted message may get none.

use serde_json::{Value, json};
use wiber_protocol::{
    chat::op::{ANNOUNCEMENT_JOB, HEADER_QUIET},
    record::Record,
};

use super::{Job, Rooms, Verdict, require};

impl Rooms {
    pub(super) fn store_job(&mut self, record: &Record) -> Verdict {
        let data: Value = serde_json::from_slice(&record.body).unwrap_or_default();
        let (name, offset) = (
            data["channel"].as_str().unwrap_or(""),
            data["offset"].as_u64().unwrap_or(0),
        );
        let message = self.find(name).and_then(|channel| channel.message_mut(offset));
        let message = message.ok_or_else(|| format!("the job {data} has no message"))?;
        match std::mem::replace(&mut message.job, Job::Stored) {
            Job::Stored => return Err(format!("{data} gets a second job")),
            Job::Unwanted => return Err(format!("{message:?} must get no job")),
            Job::Due => {}
        }
        let is_right = data == json!({"channel": name, "offset": offset, "user": message.sender})
            && record.header(HEADER_QUIET).is_some() == message.is_quiet
            && record.headers.iter().any(|(_, value)| value == ANNOUNCEMENT_JOB);
        require(is_right, || format!("{message:?} gets the job {record:?}"))
    }

    /// Fails while a stored message waits for its job.
    pub(crate) fn check_all_announced(&self) -> Verdict {
        require(self.is_announcing, || "the queue has no position".to_owned())?;
        self.channels.iter().try_for_each(|channel| {
            let mut stored = channel.stored(&channel.now, 0, channel.now.end);
            let due = stored.find(|(_, message)| message.job == Job::Due);
            due.map_or(Ok(()), |(offset, _)| {
                Err(format!("offset {offset} of {} has no job", channel.name))
            })
        })
    }
}

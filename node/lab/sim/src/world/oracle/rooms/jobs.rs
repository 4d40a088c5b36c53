//! Checks that each message of a conversation or a room gets exactly one job. A deleted message may get none.
//! With events, a job must also tell that such a message is gone.

use serde_json::{Value, json};
use wiber_protocol::{
    chat::{
        calls::Action,
        op::{ANNOUNCEMENT_JOB, Advance, ChatOp, HEADER_QUIET},
    },
    job::HEADER_JOB_NAME,
    record::Record,
};

use super::{Channel, Job, Rooms, Verdict, require};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Queue {
    Absent,
    Plain,
    WithEvents,
}

impl Channel {
    pub(super) fn note_notice(&mut self, target: u64) {
        if let Some(message) = self.message_mut(target) {
            message.untold_notices += 1;
        }
    }

    fn store_deleted_job(&mut self, offset: u64) -> Verdict {
        let message = self
            .message_mut(offset)
            .filter(|message| message.untold_notices > 0);
        let message =
            message.ok_or_else(|| format!("no notice has caused the job for the deletion of {offset}"))?;
        message.untold_notices -= 1;
        message.is_told_gone = true;
        Ok(())
    }

    fn store_emptied_job(&mut self, before: u64) -> Verdict {
        let is_news = (self.emptied_below + 1..=self.now.trimmed + 1).contains(&before);
        self.emptied_below = before;
        require(is_news, || {
            format!(
                "the job that {} is emptied below {before} is wrong, or a second one",
                self.name
            )
        })
    }
}

impl Rooms {
    pub(super) fn queue(&self) -> Queue {
        match (self.is_announcing, self.has_events) {
            (false, _) => Queue::Absent,
            (true, false) => Queue::Plain,
            (true, true) => Queue::WithEvents,
        }
    }

    pub(super) fn begin_events(&mut self) {
        self.is_announcing = true;
        self.has_events = true;
        for Channel { messages, now, .. } in &mut self.channels {
            for (offset, message) in (1..).zip(messages) {
                message.is_told_gone = !now.stores(offset, message);
            }
        }
    }

    pub(super) fn advance(&mut self, advance: &Advance) {
        let channel = self.channel(&advance.channel);
        channel.position = Some(advance.to).filter(|to| *to <= channel.now.end);
    }

    pub(super) fn store_job(&mut self, record: &Record) -> Verdict {
        if let Some(ChatOp::Announce(advance)) = record.extras().chat_op.as_deref() {
            self.advance(advance);
        }
        let data: Value = serde_json::from_slice(&record.body).unwrap_or_default();
        let name = data["channel"].as_str().unwrap_or("");
        let offset = data["record"].as_u64().or(data["offset"].as_u64()).unwrap_or(0);
        let kind = record.header(HEADER_JOB_NAME).unwrap_or_default();
        require(kind == ANNOUNCEMENT_JOB || self.has_events, || {
            format!("a queue without events gets {record:?}")
        })?;
        match kind {
            "deleted" => return self.channel(name).store_deleted_job(offset),
            "emptied" => {
                return self
                    .channel(name)
                    .store_emptied_job(data["before"].as_u64().unwrap_or(0));
            }
            _ => {}
        }
        let message = self.find(name).and_then(|channel| channel.message_mut(offset));
        let message = message.ok_or_else(|| format!("the job {data} has no message"))?;
        match std::mem::replace(&mut message.job, Job::Stored) {
            Job::Stored => return Err(format!("{data} gets a second job")),
            Job::Unwanted => return Err(format!("{message:?} must get no job")),
            Job::Due => {}
        }
        let mut expected = json!({"channel": name, "offset": offset, "user": message.sender});
        let mut expected_kind = ANNOUNCEMENT_JOB;
        // A job that was planned before the queue had events has the plain form.
        if let Some((target, action)) = message.amends.as_ref().filter(|_| kind != ANNOUNCEMENT_JOB) {
            expected["offset"] = (*target).into();
            expected["record"] = offset.into();
            expected_kind = if matches!(action, Action::Edit(_)) {
                "edited"
            } else {
                "reacted"
            };
        }
        let is_right = data == expected
            && kind == expected_kind
            && record.header(HEADER_QUIET).is_some() == message.is_quiet;
        require(is_right, || format!("{message:?} gets the job {record:?}"))
    }

    /// Fails while a stored message waits for its job.
    pub(crate) fn check_all_announced(&self) -> Verdict {
        require(self.is_announcing, || "the queue has no position".to_owned())?;
        self.channels.iter().try_for_each(|channel| {
            let mut later = channel.between(channel.emptied_below.saturating_sub(1), channel.now.end);
            let untold = later.find(|(offset, of)| {
                of.job == Job::Stored
                    && of.amends.is_none()
                    && !of.is_told_gone
                    && !channel.now.stores(*offset, of)
            });
            require(!self.has_events || untold.is_none(), || {
                format!("no job tells that {untold:?} of {} is gone", channel.name)
            })?;
            let mut stored = channel.stored(&channel.now, 0, channel.now.end);
            let due = stored.find(|(_, message)| message.job == Job::Due);
            due.map_or(Ok(()), |(offset, _)| {
                Err(format!("offset {offset} of {} has no job", channel.name))
            })
        })
    }
}

//! Gives each erased message, and each loss of a chat's oldest records, one job in the queues that have events.

use wiber_protocol::{
    chat::{
        op::{ChatOp, ChatOutcome},
        update::ChatRole,
    },
    record::Record,
    rpc::PublishOutcome,
};

use crate::{
    Command, State,
    mutant::{self, Mutant},
};

impl State {
    /// Refuses a job that another node has added first.
    pub(in crate::apply) fn event_job_refusal(&self, record: &Record) -> Option<PublishOutcome> {
        let extras = record.extras();
        let queue = &record.topic;
        let is_due = match (extras.chat_role.as_deref()?, extras.chat_op.as_deref()) {
            _ if Command::classify(record) != Command::Publish => true,
            (ChatRole::EmptiedJob { channel, before }, _) => self
                .app_queues
                .awaits_emptied(&(queue.clone(), channel.clone()), *before),
            (ChatRole::ErasureJob { after, .. }, Some(ChatOp::Announce(advance))) => {
                self.app_queues.erased_up_to(queue, &advance.channel) == *after
            }
            _ => true,
        };
        (!is_due).then_some(PublishOutcome::Chat(ChatOutcome::Outdated))
    }

    /// Moves a queue's position over the job `record`, which was just stored.
    pub(super) fn after_job(&mut self, record: &Record) {
        let extras = record.extras();
        let queue = &record.topic;
        let role = extras.chat_role.as_deref();
        if extras.chat_op.is_none() && role.is_none() || Command::classify(record) != Command::Publish {
            return;
        }
        if let Some(ChatOp::Announce(advance)) = extras.chat_op.as_deref() {
            self.app_queues.advance(queue, advance, &self.topics);
            // The job for a notice's last message names no offset, and moves the position past the notice.
            if let Some(&ChatRole::ErasureJob {
                offset: offset @ 1.., ..
            }) = role
            {
                self.app_queues
                    .note_erasure_job((queue.clone(), advance.channel.clone()), offset);
            }
        }
        if let Some(ChatRole::EmptiedJob { channel, before }) = role {
            self.app_queues
                .note_emptied_job(&(queue.clone(), channel.clone()), *before);
        }
    }

    /// Returns whether a new chat must be refused. The rows for `emptied` outlive their topics, and only this bounds them.
    pub(in crate::apply) fn has_too_many_untold_chats(&self) -> bool {
        self.app_queues.has_emptied(self.cluster_limits().topics)
    }

    pub(crate) fn note_emptied_chats(&mut self) {
        for (name, offsets) in std::mem::take(&mut self.topics.emptied) {
            if self.app_queues.has_any_events()
                && self.is_chat(&name)
                && !mutant::is_broken(Mutant::EmptiedUntold)
            {
                self.app_queues.add_emptied(&name, &offsets);
            }
        }
    }
}

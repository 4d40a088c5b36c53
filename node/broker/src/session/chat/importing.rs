//! Turns the steps of an import (`wiber_protocol::chat::import`) into records, and leaves out those that are done.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use wiber_protocol::{
    chat::{
        calls::Action,
        import::{Content, Imported, ImportedRecord, MAX_FILLERS, Step, StepKind},
        message::{Envelope, Event, EventKind, id_prefix},
        op::{ChatChange, ChatOp, ChatOutcome, HEADER_QUIET, HEADER_SENDER},
        update::{ChatRole, ChatUpdate, ImportOp},
    },
    line::check_id,
    record::Record,
    rpc::PublishOutcome,
};
use wiber_state::{Committed, Query, Start};

use super::{CallError, Calls, NotStored, rooms::refusal};
use crate::{replica::Replica, rights::SubjectUse, session::WriteError};

/// One commit has about this many records.
const COMMIT_RECORDS: usize = 1_024;

/// One request's work.
struct Import<'a> {
    calls: &'a Calls,
    replica: &'a Replica,
    /// The records that are not committed yet.
    records: Vec<Record>,
    /// The newest offset that each chat which is being filled will have after them.
    ends: BTreeMap<Arc<str>, u64>,
    /// The chats that end once all of their records are stored.
    complete: Vec<Arc<str>>,
    done: Imported,
}

fn other_messages(channel: &str, offset: u64) -> CallError {
    NotStored::Refused(format!(
        "{channel} has other messages than the file, as at the offset {offset}; delete its topic, or take it out of the file"
    ))
    .into()
}

impl Calls {
    pub(super) async fn authorize_import(&self, steps: &[Step]) -> Result<(), CallError> {
        for chat in steps.chunk_by(|one, next| one.channel == next.channel) {
            let channel = &chat[0].channel;
            self.session.authorize(SubjectUse::manage(channel, None)).await?;
            self.session.authorize(SubjectUse::publish(channel, None)).await?;
            self.session.check_reader(channel)?;
        }
        Ok(())
    }

    pub(super) async fn import(&self, steps: Vec<Step>) -> Result<Imported, CallError> {
        let importing = async {
            self.authorize_import(&steps).await?;
            let replica = self.session.strong_replica().await?;
            let mut import = Import {
                calls: self,
                replica: &replica,
                records: Vec::new(),
                ends: BTreeMap::new(),
                complete: Vec::new(),
                done: Imported::default(),
            };
            let added = import.add_chats(&steps).await;
            // After an error too, so that the chats before it take messages again.
            let ended = import.end_chats().await;
            added
                .and(ended)
                .map_err(|error| import.naming_unfinished(error))?;
            Ok(import.done)
        };
        // A large chat takes many requests, and gets one audit line.
        let mut begun = steps
            .iter()
            .filter(|step| matches!(step.kind, StepKind::Begin { .. } | StepKind::Block { .. }));
        let Some(first) = begun.next() else {
            return importing.await;
        };
        self.audited(
            (
                "import chats",
                &first.channel,
                &format!("further={}", begun.count()),
            ),
            importing,
        )
        .await
    }
}

impl Import<'_> {
    async fn add_chats(&mut self, steps: &[Step]) -> Result<(), CallError> {
        for chat in steps.chunk_by(|one, next| one.channel == next.channel) {
            self.add_chat(&chat[0].channel, chat).await?;
        }
        Ok(())
    }

    /// A commit is not atomic. So a chat ends only after the commit that has shown that none of its steps was refused.
    async fn end_chats(&mut self) -> Result<(), CallError> {
        let stored = self.commit().await;
        for channel in std::mem::take(&mut self.complete) {
            self.add_op(&channel, ImportOp::End);
        }
        stored.and(self.commit().await)
    }

    /// Adds to a final error which chats it leaves unfinished.
    fn naming_unfinished(&self, error: CallError) -> CallError {
        let is_final = matches!(
            error,
            CallError::Declined(_)
                | CallError::Other(NotStored::Refused(_) | NotStored::AtLimit(_) | NotStored::NoMemory(_))
        );
        let state = self.replica.state.read();
        let names = self.ends.keys().filter(|name| state.rooms.is_filling(name));
        let names: Vec<_> = names.map(|name| &**name).collect();
        if !is_final || names.is_empty() {
            return error;
        }
        let names = names.join(", ");
        NotStored::Refused(format!(
            "{error}. These chats take no messages until they are imported or deleted: {names}"
        ))
        .into()
    }

    async fn add_chat(&mut self, channel: &Arc<str>, steps: &[Step]) -> Result<(), CallError> {
        let (is_unused, exists, end) = {
            let state = self.replica.state.read();
            let end = state
                .topics
                .existing(channel)
                .map_or(0, |topic| topic.high_watermark);
            if state.rooms.is_filling(channel) {
                self.ends.entry(channel.clone()).or_insert(end);
            }
            if state.is_queue(channel) {
                return Err(
                    NotStored::Refused(format!("{channel} is a queue; give the chat another name")).into(),
                );
            }
            let exists = state.topics.existing(channel).is_some() && state.is_chat(channel);
            (state.is_unused_chat(channel), exists, end)
        };
        self.compare(channel, steps, end).await?;
        for step in steps {
            let is_filling = self.ends.contains_key(channel);
            match &step.kind {
                StepKind::Begin { data, is_empty } if is_unused && !is_filling && !(*is_empty && exists) => {
                    self.ends.insert(channel.clone(), 0);
                    self.add_op(channel, ImportOp::Begin { data: data.clone() });
                }
                StepKind::Begin { .. } if !is_filling => self.done.kept_chats.push(channel.clone()),
                StepKind::Record(record) => self.add_record(channel, record, end).await?,
                StepKind::Gap { last } if is_filling => self.fill(channel, *last).await?,
                StepKind::Participant(row) if is_filling => {
                    self.add_op(channel, ImportOp::Participant(row.clone()));
                }
                StepKind::End if is_filling => self.complete.push(channel.clone()),
                StepKind::Place(place) if self.replica.state.read().rooms.import_phase(channel).is_some() => {
                    self.add_op(channel, ImportOp::Place(place.clone()));
                }
                StepKind::Block { blocker, blocked }
                    if !self.replica.state.read().rooms.blocks(blocker, blocked) =>
                {
                    let change = ChatChange::Block {
                        blocker: blocker.clone(),
                        blocked: blocked.clone(),
                        holds: true,
                    };
                    self.records.push(self.calls.change_record(channel, change));
                }
                _ => {}
            }
            if self.records.len() >= COMMIT_RECORDS {
                self.commit().await?;
            }
        }
        Ok(())
    }

    /// Fails unless each message up to the offset `end` is stored as the file has it, or has been deleted.
    async fn compare(&self, channel: &str, steps: &[Step], end: u64) -> Result<(), CallError> {
        let messages = steps.iter().filter_map(|step| match &step.kind {
            StepKind::Record(
                record @ ImportedRecord {
                    content: Content::Message { id, .. },
                    ..
                },
            ) => Some((record.offset, (record.user.as_deref(), &**id))),
            _ => None,
        });
        let passed: BTreeMap<_, _> = messages.filter(|(offset, _)| *offset <= end).collect();
        let offsets: Vec<_> = passed.keys().copied().collect();
        let query = Query::new(channel, Start::AtLeast(1));
        let (found, _) = self.replica.load_offsets(query, &offsets, usize::MAX).await?;
        for (offset, stored) in &found {
            let envelope = Envelope::from(&stored.record);
            if passed[offset] != (envelope.person(), envelope.given_id()) {
                return Err(other_messages(channel, *offset));
            }
        }
        let begins = matches!(steps[0].kind, StepKind::Begin { .. });
        if begins && found.is_empty() && !passed.is_empty() {
            self.check_origin(channel, end).await?;
        }
        Ok(())
    }

    /// Fails if the chat's oldest message has not come from an import.
    async fn check_origin(&self, channel: &str, end: u64) -> Result<(), CallError> {
        let query = Query {
            end: end + 1,
            limit: 1,
            ..Query::new(channel, Start::AtLeast(1))
        };
        let mut foreign = None;
        let mut visit = |oldest: Committed| {
            let role = oldest.record.extras().chat_role.as_deref();
            if role.is_some_and(ChatRole::is_of_import) {
                return ControlFlow::Break(());
            } else if Event::of(&oldest.record).is_some() {
                return ControlFlow::Continue(());
            }
            foreign = Some(oldest.offset);
            ControlFlow::Break(())
        };
        self.replica.visit_forwards(query, &mut visit).await?;
        foreign.map_or(Ok(()), |offset| Err(other_messages(channel, offset)))
    }

    fn add_op(&mut self, channel: &str, op: ImportOp) {
        let stamper = self.calls.session.broker.stamper();
        self.records
            .push(stamper.chat_op(channel, ChatOp::Update(ChatUpdate::Import(op))));
    }

    /// Adds a record with the chat's next offset.
    fn append(&mut self, mut record: Record, role: ChatRole) {
        let end = self.ends.entry(record.topic.clone()).or_default();
        record.expect = Some(*end);
        *end += 1;
        record.extras.get_or_insert_default().chat_role = Some(Box::new(role));
        self.records.push(record);
    }

    /// Leaves the offsets up to `last` empty.
    async fn fill(&mut self, channel: &Arc<str>, last: u64) -> Result<(), CallError> {
        let after = self.ends[channel];
        if last > after + MAX_FILLERS {
            // The offsets of one log entry are consecutive.
            self.commit().await?;
            self.add_op(channel, ImportOp::Skip { after, last });
            self.ends.insert(channel.clone(), last);
            return Ok(());
        }
        let stamper = self.calls.session.broker.stamper();
        for _ in after..last {
            let filler = stamper.record(&stamper.moment(), channel.clone(), None, bytes::Bytes::new());
            self.append(filler, ChatRole::Filler);
        }
        Ok(())
    }

    /// `passed` is the chat's newest offset before the request.
    async fn add_record(
        &mut self,
        channel: &Arc<str>,
        new: &ImportedRecord,
        passed: u64,
    ) -> Result<(), CallError> {
        let messages = u64::from(matches!(new.content, Content::Message { .. }));
        if new.offset <= passed {
            self.done.skipped += messages;
            return Ok(());
        } else if self.ends.get(channel).is_none_or(|end| new.offset <= *end) {
            return Err(other_messages(channel, passed));
        }
        self.fill(channel, new.offset - 1).await?;
        let mut record = self.record_of(channel, new);
        let max_bytes = self.calls.session.max_message_bytes();
        if record.body.len() > max_bytes {
            let error = WriteError::TooLarge { max_bytes };
            return Err(NotStored::Refused(format!(
                "the offset {} of {channel} is too large: {error}",
                new.offset
            ))
            .into());
        }
        let role = ChatRole::Imported {
            arrived_us: record.corrected_us,
            is_behind: matches!(new.content, Content::Message { is_behind: true, .. }),
        };
        record.corrected_us = new.time_ms.saturating_mul(1_000);
        record.ts_us = record.corrected_us;
        self.append(record, role);
        self.done.stored += messages;
        Ok(())
    }

    /// Returns the record that the person's own call would have stored.
    fn record_of(&self, channel: &Arc<str>, new: &ImportedRecord) -> Record {
        let user = new.user.as_deref();
        let own_id = |id: &str| {
            let prefixed = user.map(|user| id_prefix(user) + id);
            prefixed
                .filter(|id| check_id(id).is_ok())
                .unwrap_or_else(|| id.to_owned())
        };
        let sender = user.map(|user| (HEADER_SENDER.to_owned(), user.to_owned()));
        let (id, data, headers) = match &new.content {
            Content::Message {
                id, data, is_quiet, ..
            } => {
                let quiet = is_quiet.then(|| (HEADER_QUIET.to_owned(), "true".to_owned()));
                (own_id(id), data, sender.into_iter().chain(quiet).collect())
            }
            &Content::Amendment { target, ref action } => {
                let (kind, data) = match action {
                    Action::Edit(data) => (EventKind::Edited, data),
                    Action::React(reacted) => (EventKind::Reacted, &reacted.to_data()),
                };
                let mut headers = Event { kind, target }.headers();
                headers.extend(sender);
                let id = format!("{}import-{}", kind.id_prefix(), new.offset);
                (id, &data.clone(), headers)
            }
        };
        let body = match user {
            Some(user) => data.body_from_user(user, channel),
            None => data.body_without_sender(channel),
        };
        let stamper = self.calls.session.broker.stamper();
        Record {
            id,
            headers,
            binary_safe: true,
            ..stamper.record(&stamper.moment(), channel.clone(), None, body)
        }
    }

    /// Fails with the first refusal. A chat with a refused record is not complete.
    async fn commit(&mut self) -> Result<(), CallError> {
        if self.records.is_empty() {
            return Ok(());
        }
        let session = &self.calls.session;
        let records = std::mem::take(&mut self.records);
        let channels: Vec<_> = records.iter().map(|record| record.topic.clone()).collect();
        let outcomes = session.commit_change(self.replica, records).await;
        let outcomes = outcomes.inspect_err(|_| self.complete.clear())?;
        let mut first_error = None;
        for (channel, outcome) in channels.into_iter().zip(outcomes) {
            let error = match outcome {
                PublishOutcome::Published { .. } | PublishOutcome::Chat(ChatOutcome::Changed(_)) => continue,
                PublishOutcome::NoMemory => NotStored::NoMemory(session.memory_refusal()).into(),
                PublishOutcome::TopicFull => {
                    NotStored::Refused(format!("the topic {channel} is full")).into()
                }
                outcome => refusal(outcome),
            };
            first_error.get_or_insert(error);
            self.complete.retain(|name| *name != channel);
        }
        first_error.map_or(Ok(()), Err)
    }
}

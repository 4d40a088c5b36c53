//! Adds, removes and lists the participants of rooms, and sets blocks.

use std::{sync::Arc, time::Duration};

use tokio::time::sleep;
use wiber_protocol::{
    chat::{
        calls::Declined,
        conversation::topic_of,
        op::{ChatChange, ChatOp, ChatOutcome},
        rooms::{
            BlockPage, GrantChange, ListedRoom, MAX_PAGE, Participant, ParticipantPage, Participation, Right,
            RoomPage,
        },
        update::ChatUpdate,
    },
    record::Record,
    rpc::PublishOutcome,
};
use wiber_state::State;
use wiber_telemetry::audit::Outcome;

use super::{CallError, Calls, NotStored, hidden::MAX_WRITE_ATTEMPTS};
use crate::{
    platform::pauses::yield_if_slice_used, replica::Replica, rights::SubjectUse, session::WriteError,
    write::joins::keeping_headers,
};

/// How long adding a participant waits for their earlier change, before it tries again.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// This many rows cost a user as much as one record.
pub(super) const ROWS_PER_COST: u64 = 8;

/// Returns the error for a change that `apply` has refused, or whose outcome is unknown.
pub(super) fn refusal(outcome: PublishOutcome) -> CallError {
    let at_limit = |reason: &str| NotStored::AtLimit(reason.to_owned()).into();
    match outcome {
        PublishOutcome::Chat(ChatOutcome::Refused(refusal)) => Declined::Refused(refusal).into(),
        PublishOutcome::Chat(ChatOutcome::Denied) => Declined::Denied.into(),
        PublishOutcome::NeedsFormat(_) => Declined::NeedsFormat.into(),
        PublishOutcome::DeleteDenied => Declined::DeleteDenied.into(),
        PublishOutcome::NoSuchGroup => Declined::NoQueue.into(),
        PublishOutcome::TooManyTopics => at_limit("a room needs a topic: raise limits.max_topics"),
        PublishOutcome::TooManyTracked => {
            at_limit("jobs are tracked records: raise limits.max_tracked_records")
        }
        PublishOutcome::TopicFull => NotStored::Refused("the queue is full".to_owned()).into(),
        _ => NotStored::Unconfirmed.into(),
    }
}

pub(super) fn page_size(limit: u64) -> usize {
    usize::try_from(limit.clamp(1, MAX_PAGE)).unwrap_or(1)
}

impl Calls {
    /// Checks the rights of the session's login, and runs `change`. A user's own change needs the rights to read and write
    /// the topic. The backend's needs `manage`, and is audited as `action` with `details`.
    pub(super) async fn authorized<T>(
        &self,
        topic: &str,
        is_own: bool,
        (action, details): (&'static str, &str),
        change: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        if is_own {
            self.session.authorize(SubjectUse::publish(topic, None)).await?;
            self.session.check_reader(topic)?;
            return change.await;
        }
        let managed = async {
            self.session.authorize(SubjectUse::manage(topic, None)).await?;
            change.await
        };
        self.audited((action, topic, details), managed).await
    }

    pub(super) async fn audited<T>(
        &self,
        (action, object, details): (&'static str, &str, &str),
        change: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        let mut entry = self.session.audit(action, object);
        entry.describe(details);
        let result = change.await;
        entry.end(match &result {
            Ok(_) => Outcome::Done(None),
            Err(CallError::Other(NotStored::Unconfirmed)) => Outcome::Unknown,
            Err(error) => Outcome::refused(error),
        });
        result
    }

    pub(super) fn change_record(&self, topic: &str, change: ChatChange) -> Record {
        self.session
            .broker
            .stamper()
            .chat_op(topic, ChatOp::Change(change))
    }

    /// Commits a change, unless `is_moot` holds for a state that is known to be current. Returns whether it has changed
    /// anything.
    pub(super) async fn change(
        &self,
        topic: &str,
        change: ChatChange,
        is_moot: impl Fn(&State) -> bool,
    ) -> Result<bool, CallError> {
        let replica = self.replica()?;
        self.commit_unless_moot(&replica, self.change_record(topic, change), is_moot)
            .await
    }

    /// Like [`Self::change`].
    pub(super) async fn update(
        &self,
        topic: &str,
        update: ChatUpdate,
        is_moot: impl Fn(&State) -> bool,
    ) -> Result<bool, CallError> {
        let replica = self.replica()?;
        let record = self
            .session
            .broker
            .stamper()
            .chat_op(topic, ChatOp::Update(update));
        self.commit_unless_moot(&replica, record, is_moot).await
    }

    async fn commit_unless_moot(
        &self,
        replica: &Replica,
        record: Record,
        is_moot: impl Fn(&State) -> bool,
    ) -> Result<bool, CallError> {
        let has_changed = self.try_commit(replica, record, is_moot).await?;
        Ok(has_changed.ok_or(NotStored::Unconfirmed)?)
    }

    /// Returns `None` if the leader has refused the record as outdated.
    async fn try_commit(
        &self,
        replica: &Replica,
        record: Record,
        is_moot: impl Fn(&State) -> bool,
    ) -> Result<Option<bool>, CallError> {
        if is_moot(&replica.state.read()) && is_moot(&self.session.strong_replica().await?.state.read()) {
            return Ok(Some(false));
        }
        match self.session.commit_change(replica, vec![record]).await?[0] {
            PublishOutcome::Chat(ChatOutcome::Changed(has_changed)) => Ok(Some(has_changed)),
            PublishOutcome::Chat(ChatOutcome::Outdated) => Ok(None),
            PublishOutcome::NoMemory => Err(NotStored::NoMemory(self.session.memory_refusal()).into()),
            outcome => Err(refusal(outcome)),
        }
    }

    /// Adds a participant, or changes the options that `change` has.
    pub(super) async fn join(
        &self,
        room: &str,
        person: &str,
        change: GrantChange,
    ) -> Result<Participant, CallError> {
        let row = |state: &State| state.rooms.participation(room, person);
        let is_changed = |row: &Participation| change.applied_to(Some(row.grant)) == row.grant;
        let joining = async {
            let replica = self.replica()?;
            for _ in 0..MAX_WRITE_ATTEMPTS {
                // A leader of 0.6.0 does not fill in the kept options, so it must get the current ones.
                if change.whole().is_none() && self.other_leader().is_some() {
                    self.session.strong_replica().await?;
                }
                let grant = change.applied_to(row(&replica.state.read()).map(|row| row.grant));
                let join = ChatChange::Join {
                    person: person.into(),
                    grant,
                };
                let mut record = self.change_record(room, join);
                record.headers = keeping_headers(change);
                let is_moot = |state: &State| row(state).as_ref().is_some_and(is_changed);
                if self.try_commit(&replica, record, is_moot).await?.is_none() {
                    sleep(RETRY_PAUSE).await;
                    continue;
                }
                // The leader has applied the change. A follower catches up.
                let is_exact = |row: &Participation| row.grant == grant;
                let mut found = row(&replica.state.read()).filter(is_exact);
                if found.is_none() {
                    found = row(&self.session.strong_replica().await?.state.read());
                }
                // Somebody may have removed the person at once.
                let row = found.unwrap_or(Participation {
                    grant,
                    joined_after: 0,
                    read: 0,
                    own: Vec::new(),
                });
                return Ok(Participant::new(person, &row));
            }
            Err(Declined::Overloaded.into())
        };
        let allow = change.allow.map_or_default(|allow| format!(" allow={allow}"));
        let history = change
            .history
            .map_or_default(|history| format!(" history={}", history.name()));
        let details = format!("user={person}{allow}{history}");
        self.authorized(room, false, ("add participant", &details), joining)
            .await
    }

    pub(super) async fn leave(&self, room: &str, person: &str, is_own: bool) -> Result<bool, CallError> {
        let leaving = async {
            let change = ChatChange::Leave {
                person: person.into(),
            };
            let has_left = (self.change(room, change, |state| {
                state.rooms.participation(room, person).is_none()
            }))
            .await?;
            if has_left || self.replica()?.state.read().rooms.is_room(room) {
                return Ok(has_left);
            }
            Err(if is_own {
                Declined::Denied
            } else {
                Declined::NotARoom
            }
            .into())
        };
        self.authorized(
            room,
            is_own,
            ("remove participant", &format!("user={person}")),
            leaving,
        )
        .await
    }

    pub(super) async fn block(
        &self,
        [blocker, other]: [&str; 2],
        holds: bool,
        is_own: bool,
    ) -> Result<bool, CallError> {
        let topic = topic_of(blocker, other).map_err(WriteError::Invalid)?;
        let change = ChatChange::Block {
            blocker: blocker.into(),
            blocked: other.into(),
            holds,
        };
        let changing = self.change(&topic, change, |state| {
            state.rooms.blocks(blocker, other) == holds
        });
        let action = if holds { "block user" } else { "unblock user" };
        self.authorized(&topic, is_own, (action, &format!("by={blocker}")), changing)
            .await
    }

    pub(super) async fn blocks(
        &self,
        person: &str,
        after: Option<&str>,
        limit: u64,
        cost: &mut u64,
    ) -> Result<BlockPage, CallError> {
        self.session.rights.check_follow(">")?;
        let replica = self.session.strong_replica().await?;
        let state = replica.state.read();
        let mut names = state.rooms.blocked_by(person, after).map(ToString::to_string);
        let mut page = BlockPage::default();
        page.blocks = names.by_ref().take(page_size(limit)).collect();
        page.next_after = names.next().and(page.blocks.last()).cloned();
        *cost += page.blocks.len() as u64 / ROWS_PER_COST;
        Ok(page)
    }

    pub(super) async fn participants(
        &self,
        room: &str,
        (after, limit): (Option<&str>, u64),
        user: Option<&str>,
        cost: &mut u64,
    ) -> Result<ParticipantPage, CallError> {
        self.session.check_reader(room)?;
        let (replica, mut page) = (self.session.strong_replica().await?, ParticipantPage::default());
        let state = replica.state.read();
        if user.is_some_and(|user| !state.rooms.access(room, user).permits(Right::Presence, false)) {
            return Err(Declined::Denied.into());
        }
        page.count = state.rooms.size_of(room).ok_or(Declined::NotARoom)?;
        let mut rows = state.rooms.participants(room, after);
        page.participants = (rows.by_ref().take(page_size(limit)))
            .map(|(user, row)| Participant::new(user, &row))
            .collect();
        page.next_after = rows
            .next()
            .and(page.participants.last())
            .map(|last| last.user.clone());
        *cost += page.participants.len() as u64 / ROWS_PER_COST;
        Ok(page)
    }

    /// Lists the rooms that the session's login may read.
    pub(super) async fn rooms(&self, after: Option<&str>, limit: u64) -> Result<RoomPage, CallError> {
        let (replica, mut page) = (self.session.strong_replica().await?, RoomPage::default());
        let mut after: Arc<str> = after.unwrap_or_default().into();
        loop {
            yield_if_slice_used().await;
            let (state, earlier) = (replica.state.read(), after.clone());
            let mut step = state.rooms.after(&earlier).take(page_size(MAX_PAGE)).peekable();
            if step.peek().is_none() {
                return Ok(page);
            }
            for (name, participants) in step {
                after = name.clone();
                let Some(topic) = state
                    .topics
                    .existing(name)
                    .filter(|_| self.session.rights.check_read(name).is_ok())
                else {
                    continue;
                };
                if page.rooms.len() == page_size(limit) {
                    page.next_after = page.rooms.last().map(|last| last.room.clone());
                    return Ok(page);
                }
                let mut room = ListedRoom::default();
                (room.room, room.participants, room.high_watermark) =
                    (name.to_string(), participants, topic.high_watermark);
                page.rooms.push(room);
            }
        }
    }

    pub(super) async fn participations(
        &self,
        person: &str,
        after: Option<&str>,
        cost: &mut u64,
    ) -> Result<Vec<(Arc<str>, Participation)>, CallError> {
        self.session.rights.check_follow(">")?;
        let replica = self.session.strong_replica().await?;
        let state = replica.state.read();
        let rooms = state.rooms.of_person(person, after).take(page_size(MAX_PAGE));
        let rows: Vec<_> = rooms
            .filter_map(|room| Some((room.clone(), state.rooms.participation(room, person)?)))
            .collect();
        *cost += rows.len() as u64 / ROWS_PER_COST;
        Ok(rows)
    }
}

//! Stores an edit or a reaction as a quiet record.
//!
//! A device that has a page's counts must be able to apply each later event. So a reaction that changes nothing is not
//! stored. The node looks that up first, and `apply` refuses the record if the person has written since.

use std::time::Duration;

use tokio::{sync::OwnedSemaphorePermit, time::timeout};
use wiber_protocol::{
    chat::{
        calls::{Action, Amendment, Declined, NewMessage, Position, Request, Stored},
        conversation::side_of,
        message::{Envelope, Event, EventKind, MAX_KEYS_OF_MESSAGE, MAX_KEYS_OF_PERSON, Reacted},
        op::{AmendmentCheck, ChatOp, HEADER_SENDER},
        rooms::Access,
    },
    jobs::Whereabouts,
};
use wiber_state::Committed;

use super::{
    CallError, Calls,
    extent::Extent,
    hidden::MAX_WRITE_ATTEMPTS,
    repeats::{Checked, Repeat},
    sending::{Submitted, headers_of, may_be_outdated, may_write},
    summaries::cost_of,
};
use crate::replica::Replica;

/// A reaction that waits this long for its person's earlier ones is declined for now.
const MAX_WAIT_TO_REACT: Duration = Duration::from_secs(2);

/// What a node has found out about an amendment.
enum Plan {
    Store(Draft, Box<AmendmentCheck>),
    /// Nothing needs to be stored. The answer holds only if the node is current.
    Unchanged,
    Repeated(Stored),
}

/// The record of an amendment.
struct Draft {
    message: NewMessage,
    headers: Vec<(String, String)>,
}

impl Draft {
    /// `sender` is empty for the backend's edit of a message without a sender.
    fn new(asked: &Amendment, sender: &str) -> Self {
        let (kind, body) = match &asked.action {
            Action::Edit(data) if sender.is_empty() => {
                (EventKind::Edited, data.body_without_sender(&asked.channel))
            }
            Action::Edit(data) => (EventKind::Edited, data.body_from_user(sender, &asked.channel)),
            Action::React(reacted) => (EventKind::Reacted, reacted.to_data().body_from_backend(sender)),
        };
        let mut headers = Event {
            kind,
            target: asked.offset,
        }
        .headers();
        headers.extend((!sender.is_empty()).then(|| (HEADER_SENDER.to_owned(), sender.to_owned())));
        let message = NewMessage {
            topic: asked.channel.clone(),
            person: sender.to_owned(),
            id: [kind.id_prefix(), &asked.id].concat(),
            body,
            seen: asked.seen.map(|offset| Position {
                offset,
                epoch: asked.epoch.clone(),
            }),
            is_quiet: true,
            user: asked.user,
        };
        Self { message, headers }
    }

    fn repeated(&self, checked: Checked) -> Result<Plan, CallError> {
        match checked {
            Checked::Repeated(first) => first.answer(&self.message, &self.headers).map(Plan::Repeated),
            Checked::New(_) => Err(Declined::Denied.into()),
        }
    }
}

impl Calls {
    pub(super) async fn amend(&self, asked: &Amendment, cost: &mut u64) -> Result<Stored, CallError> {
        let amending = async {
            self.session.check_reader(&asked.channel)?;
            let replica = self.replica()?;
            let _turn = self.turn_to_react(asked).await?;
            for attempt in 0..MAX_WRITE_ATTEMPTS {
                let is_current = attempt > 0;
                if is_current {
                    self.session.strong_replica().await?;
                }
                let (draft, check) = match self.plan(&replica, asked, cost).await {
                    Ok(Plan::Store(draft, check)) => (draft, check),
                    Ok(Plan::Repeated(stored)) => return Ok(stored),
                    Ok(Plan::Unchanged) if is_current => return Ok(Stored::default()),
                    Ok(Plan::Unchanged) => continue,
                    Err(CallError::Declined(cause)) if !is_current && may_be_outdated(&replica, cause) => {
                        continue;
                    }
                    Err(error) => return Err(error),
                };
                let mut message = self.checked_message(&draft.message, &draft.headers).await?;
                message.chat_op = Some(Box::new(ChatOp::Amend(*check)));
                // After any refusal, the next check finds its cause, or an earlier copy.
                if let Submitted::Stored(stored) = self.submit(message).await? {
                    return Ok(stored);
                }
            }
            Err(Declined::Overloaded.into())
        };
        let audited = ("edit message", &*format!("offset={}", asked.offset));
        self.authorized(&asked.channel, asked.person.is_some(), audited, amending)
            .await
    }

    /// Answers a record that repeats a stored one, and denies any other.
    pub(super) async fn recognise(&self, request: Request, cost: &mut u64) -> Result<Stored, CallError> {
        let Draft { message, headers } = match request {
            Request::Send(message) => Draft {
                headers: headers_of(&message),
                message,
            },
            Request::Amend(asked) => Draft::new(&asked, asked.person.as_deref().unwrap_or_default()),
            _ => return Err(Declined::Denied.into()),
        };
        self.session.check_reader(&message.topic)?;
        let replica = self.session.strong_replica().await?;
        let checked = match remembered(&replica, &message).await? {
            Some(checked) => checked,
            None => self.recognise_or_deny(&replica, &message, cost).await?,
        };
        match checked {
            Checked::Repeated(first) => first.answer(&message, &headers),
            Checked::New(_) => Err(Declined::Denied.into()),
        }
    }

    /// Waits for the person's earlier reactions in the topic.
    async fn turn_to_react(&self, asked: &Amendment) -> Result<Option<OwnedSemaphorePermit>, Declined> {
        let (Action::React(_), Some(person)) = (&asked.action, &asked.person) else {
            return Ok(None);
        };
        let key = (asked.channel.clone(), person.clone());
        let turns = self.session.broker.reaction_turns.of(&key);
        let turn = timeout(MAX_WAIT_TO_REACT, turns.acquire_owned()).await;
        turn.map(Result::ok).map_err(|_| Declined::Overloaded)
    }

    async fn plan(&self, replica: &Replica, asked: &Amendment, cost: &mut u64) -> Result<Plan, CallError> {
        let own = asked.person.as_ref().map(|person| Draft::new(asked, person));
        if let Some(draft) = &own
            && !may_write(replica, &draft.message)?
        {
            return draft.repeated(self.recognise_or_deny(replica, &draft.message, cost).await?);
        }
        let (target, created) = load_target(replica, asked).await?;
        *cost += cost_of(&target);
        let author = Envelope::from(&target.record).person();
        if matches!(asked.action, Action::Edit(_))
            && asked
                .person
                .as_deref()
                .is_some_and(|person| Some(person) != author)
        {
            return Err(Declined::ForeignMessage.into());
        }
        let draft = own.unwrap_or_else(|| Draft::new(asked, author.unwrap_or_default()));
        let new = &draft.message;
        if let Some(first) = remembered(replica, new).await? {
            return draft.repeated(first);
        }
        let seen = match self.search(replica, new, Repeat::Amendment, cost).await? {
            Checked::New(seen) => seen,
            repeated @ Checked::Repeated(_) => return draft.repeated(repeated),
        };
        let mut check = AmendmentCheck {
            created,
            is_by_sender: asked.person.is_some(),
            seen,
            reactions_end: None,
            notice_target: None,
        };
        if let Action::React(reacted) = &asked.action {
            check.reactions_end = check_reaction(replica, asked, reacted, cost).await?;
            if check.reactions_end.is_none() {
                return Ok(Plan::Unchanged);
            }
        }
        Ok(Plan::Store(draft, check.into()))
    }
}

/// Returns the first copy of `new`, if the dedup window has its id.
async fn remembered(replica: &Replica, new: &NewMessage) -> Result<Option<Checked>, CallError> {
    let status = replica
        .state
        .read()
        .message_status(&new.topic.as_str().into(), &new.id);
    let Some(Whereabouts::Stored { offset }) = status else {
        return Ok(None);
    };
    let first = replica.load_offset(&new.topic, offset).await?;
    Ok(Some(first.map_or(Checked::deleted(offset), Checked::stored)))
}

/// Loads the message that an amendment is about. Also returns the log entry that created its topic.
async fn load_target(replica: &Replica, asked: &Amendment) -> Result<(Committed, u64), CallError> {
    let name = &asked.channel;
    let extent = {
        let state = replica.state.read();
        let access = (asked.person.as_ref()).map_or(Access::PLAIN, |person| state.rooms.access(name, person));
        if !state.is_chat(name) {
            return Err(Declined::NoSuchMessage.into());
        }
        let is_stranger = |person: &String| !state.rooms.is_room(name) && side_of(name, person).is_none();
        if asked.user.is_none() && asked.person.as_ref().is_some_and(is_stranger) {
            return Err(Declined::Denied.into());
        }
        Extent::new(replica, &state, name, access)
    };
    if !asked.epoch.is_empty() && !extent.has_epoch(replica, &asked.epoch).await? {
        return Err(Declined::LostPosition.into());
    }
    let created = extent.epoch.created_index();
    if !(extent.log_start_offset..=extent.high_watermark).contains(&asked.offset) {
        return Err(Declined::NoSuchMessage.into());
    }
    let target = replica.load_offset(name, asked.offset).await?;
    let target = target.filter(|target| Event::of(&target.record).is_none());
    Ok(target.zip(created).ok_or(Declined::NoSuchMessage)?)
}

/// Returns the offset up to which the person's reactions were looked up, or `None` if the reaction would change nothing.
async fn check_reaction(
    replica: &Replica,
    asked: &Amendment,
    reacted: &Reacted,
    cost: &mut u64,
) -> Result<Option<u64>, CallError> {
    let reader = replica
        .chat_reader(&asked.channel)
        .await?
        .ok_or(Declined::NoSuchMessage)?;
    let person = asked.person.clone().unwrap_or_default();
    let target = asked.offset;
    let keys = replica
        .search_chat(&reader, move |reader| reader.keys_of(target, &person))
        .await?;
    *cost += reader.rows.cost();
    let known = keys.get(&reacted.key);
    if known.is_some_and(Option::is_some) == reacted.on {
        return Ok(None);
    }
    let has_room = keys.values().flatten().count() < MAX_KEYS_OF_PERSON
        && (known.is_some() || keys.len() < MAX_KEYS_OF_MESSAGE);
    if reacted.on && !has_room {
        return Err(Declined::TooManyReactions.into());
    }
    Ok(Some(reader.rows.last))
}

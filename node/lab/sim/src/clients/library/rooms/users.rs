//! The calls of users: they send, repeat old messages, read, list and load history.

use tokio::time::Instant;
use wiber_client::{PublishError, Window, calls::CallError};
use wiber_protocol::chat::{
    calls::{
        Allowance, Caller, Declined, HistoryPage, ListPage, Listable, NewMessage, Position, Request,
        Response, Start,
    },
    conversation::people_of,
    rooms::Right,
};

use super::{Action, DEADLINE};
use crate::{
    clients::library::chat::tolerate,
    count::Count,
    topic_names::{CHANNELS, PEOPLE},
    world::oracle::chat::Verdict,
};

pub(super) const ALLOWANCE: Allowance = Allowance {
    is_granted: true,
    may_create: true,
    may_search: true,
};

impl Action<'_> {
    pub(super) async fn use_chat(&self) -> Verdict {
        let (dice, is_conversation) = (&self.app.program.dice, people_of(self.topic).is_some());
        match dice.between(0, 100) {
            0..40 => self.send(&self.new_message()).await,
            40..49 => self.repeat().await,
            49..54 => self.repeat_deleted().await,
            54..62 => self.mark_read().await,
            62..68 => {
                let offset = self.position().offset;
                let windows = [
                    Window::Newest,
                    Window::Before(offset),
                    Window::After(offset),
                    Window::Around(offset),
                ];
                self.load_messages(dice.pick(&windows)).await.map(drop)
            }
            68..75 => {
                let offset = self.position().offset;
                let starts = [
                    Start::Newest,
                    Start::Oldest,
                    Start::After(offset),
                    Start::Before(offset),
                ];
                self.load_history(dice.pick(&starts)).await.map(drop)
            }
            75..86 => self.list().await.map(drop),
            86..95 => self.delete_message(true).await,
            _ if is_conversation => self.block(true).await,
            95..99 => self.list_participants().await,
            _ => self.remove(true).await,
        }
    }

    pub(super) fn caller(&self) -> Caller {
        Caller {
            person: self.person.to_owned(),
            is_granted: true,
        }
    }

    /// Checks the refusal of a call that needs `right`, and accepts the errors that faults can cause.
    pub(super) fn explain(&self, error: CallError, right: Right, needs_seat: bool) -> Verdict {
        match error {
            CallError::Declined(Declined::Denied) => {
                self.app.program.world().count(Count::RoomsDenied);
                self.model(|of| of.check_denied(self.floor, self.person, right, needs_seat))
            }
            error => tolerate(error),
        }
    }

    /// Returns how far one of the person's devices has read.
    pub(super) fn position(&self) -> Position {
        let loaded = self.app.loaded.lock().get(&(self.topic, self.person)).copied();
        Position {
            offset: loaded
                .unwrap_or(0)
                .saturating_sub(self.app.program.dice.pick(&[0, 0, 1, 5])),
            epoch: String::new(),
        }
    }

    pub(super) fn new_message(&self) -> NewMessage {
        let (dice, id) = (&self.app.program.dice, format!("m{}", self.number));
        let message = NewMessage {
            topic: self.topic.to_owned(),
            person: self.person.to_owned(),
            body: format!("{}: {id} {}", self.person, "x".repeat(dice.index(300))).into(),
            id,
            seen: dice.permille(800).then(|| self.position()),
            is_quiet: dice.permille(200),
            user: dice.permille(800).then_some(ALLOWANCE),
        };
        (self.app.outbox.lock()).extend(message.seen.is_some().then(|| message.clone()));
        message
    }

    async fn repeat(&self) -> Verdict {
        let dice = &self.app.program.dice;
        let age = dice.index(dice.pick(&[3, 30, 200]));
        let Some(message) = self.app.outbox.lock().iter().nth_back(age).cloned() else {
            return Ok(());
        };
        let topic = CHANNELS.into_iter().find(|name| *name == message.topic);
        let person = PEOPLE.into_iter().find(|name| *name == message.person);
        let (topic, person) = topic.zip(person).expect("the outbox has only known names");
        Action {
            topic,
            person,
            ..*self
        }
        .send(&message)
        .await
    }

    async fn repeat_deleted(&self) -> Verdict {
        let mut deleted = self.model(|of| of.deleted_messages(self.person));
        deleted.retain(|message| message.seen.is_some());
        match deleted.get(self.app.program.dice.index(deleted.len())) {
            Some(message) => self.send(message).await,
            None => Ok(()),
        }
    }

    pub(super) async fn send(&self, new: &NewMessage) -> Verdict {
        let (id, mut cost) = (&new.id, 0);
        self.model(|of| of.begin_send(new));
        let sending = self
            .client
            .send_as_person(new.clone(), Instant::now() + DEADLINE, &mut cost);
        let result = Box::pin(sending).await;
        self.note(&(id, new.seen.as_ref().map(|seen| seen.offset), &result))
            .await;
        match result {
            Ok(Ok(stored)) => {
                let is_deleted = self.model(|of| of.check_stored(id, stored.offset))?;
                self.count(if is_deleted && cost > 0 {
                    Count::RoomsDeletedRepeat
                } else {
                    Count::RoomsSent
                });
                return Ok(());
            }
            Ok(Err(PublishError::Unknown(_))) | Err(CallError::Unknown(_)) => return Ok(()),
            Ok(Err(PublishError::Unavailable(_))) => {}
            Ok(Err(error)) => tolerate(CallError::rejected(error.to_string()))?,
            Err(CallError::Declined(Declined::LostPosition | Declined::CannotTell)) => {
                let seen = new.seen.as_ref().map_or(u64::MAX, |seen| seen.offset);
                self.model(|of| of.check_cannot_tell(self.person, seen))?;
            }
            Err(CallError::Declined(Declined::NotARoom)) => self.model(|of| of.check_no_room(self.floor))?,
            Err(error) => {
                if error == CallError::Declined(Declined::Denied) && new.seen.is_some() {
                    self.model(|of| of.check_not_repeated(self.floor, id))?;
                }
                self.explain(error, Right::Publish, false)?;
            }
        }
        self.model(|of| of.check_refused(id))
    }

    /// The oracle learns the new marker from the log.
    async fn mark_read(&self) -> Verdict {
        let call = Request::Read {
            topic: self.topic.to_owned(),
            person: self.person.to_owned(),
            position: self.position(),
        };
        let result = self.call(call, Response::marker).await;
        self.note(&("read", &result)).await;
        result.map_or_else(|error| self.explain(error, Right::Subscribe, true), |_| Ok(()))
    }

    /// Returns `None` if the call has failed with a good reason.
    pub(super) async fn load_history(&self, start: Start) -> Result<Option<HistoryPage>, String> {
        let call = Request::History {
            topic: self.topic.to_owned(),
            caller: self.caller(),
            start,
            epoch: String::new(),
            limit: self.app.program.dice.between(1, 30),
        };
        let result = self.call(call, Response::history).await;
        self.note(&(start, result.as_ref().map(|page| page.high_watermark)))
            .await;
        match (result, start) {
            (Ok(page), _) => {
                self.check(Count::RoomsHistory, |of| {
                    of.check_history(self.floor, self.person, start, &page)
                })?;
                (self.app.loaded.lock()).insert((self.topic, self.person), page.high_watermark);
                return Ok(Some(page));
            }
            (Err(CallError::Declined(Declined::LostPosition)), Start::After(offset)) => {
                self.model(|of| of.check_lost(offset))?;
            }
            (Err(error), _) => self.explain(error, Right::History, false)?,
        }
        Ok(None)
    }

    /// Returns `None` if the call has failed with a good reason.
    pub(super) async fn list(&self) -> Result<Option<ListPage>, String> {
        let call = Request::List {
            person: self.person.to_owned(),
            after: None,
            limit: CHANNELS.len() as u64,
            listable: Listable {
                has_sorted: true,
                ..Listable::default()
            },
        };
        let result = self.call(call, Response::list).await;
        self.note(&("list", result.as_ref().map(|page| page.unread_total)))
            .await;
        let page = match result {
            Ok(page) => page,
            Err(error) => return tolerate(error).map(|()| None),
        };
        self.count(Count::RoomsListed);
        (self.app.program.oracle())
            .with_rooms(|all| all.check_list(self.floor, self.person, &page.rows, page.unread_total))?;
        Ok(Some(page))
    }

    async fn list_participants(&self) -> Verdict {
        let call = Request::Participants {
            room: self.topic.to_owned(),
            after: None,
            limit: PEOPLE.len() as u64,
            user: Some(self.person.to_owned()),
        };
        let result = self.call(call, Response::participants).await;
        self.note(&("participants", result.as_ref().map(|page| page.count)))
            .await;
        match result {
            Ok(page) => self.check(Count::RoomsListed, |of| {
                of.check_participants(self.floor, self.person, &page)
            }),
            Err(error) => self.explain(error, Right::Presence, true),
        }
    }
}

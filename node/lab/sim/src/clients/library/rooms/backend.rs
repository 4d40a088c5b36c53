//! Changes of participants and blocks, and deletions. The backend makes them, and users make some for themselves.

use tokio::time::Instant;
use wiber_client::{Publish, UserError, calls::CallError};
use wiber_protocol::chat::{
    calls::{Declined, Deletion, NewMessage, Request, Response},
    conversation::people_of,
    rooms::{GrantChange, History, Right},
};

use super::{Action, DEADLINE, people_in};
use crate::{
    clients::library::chat::tolerate, count::Count, topic_names::CHANNELS, world::oracle::chat::Verdict,
};

/// Until this action, the last channel is an ordinary topic, which people use by their tokens.
const FOUNDING_OF_LAST_ROOM: u64 = 200;

impl Action<'_> {
    pub(super) async fn manage(&self) -> Verdict {
        let is_conversation = people_of(self.topic).is_some();
        // Only its closed name protects the last room for a while, also across restarts.
        let may_rest = CHANNELS.last() == Some(&self.topic) && self.model(|of| of.is_deleted_room());
        if may_rest && self.app.program.dice.permille(950) {
            return Ok(());
        }
        match self.app.program.dice.between(0, 100) {
            0..65 if is_conversation => self.block(false).await,
            0..55 => self.add().await,
            55..65 => self.remove_while_talking().await,
            65..80 => self.delete_message(false).await,
            80..93 => self.publish().await,
            93..96 => self.erase().await,
            _ => self.delete_records().await,
        }
    }

    async fn add(&self) -> Verdict {
        if CHANNELS.last() == Some(&self.topic) && self.number < FOUNDING_OF_LAST_ROOM {
            return Ok(());
        }
        let (dice, room, person) = (
            &self.app.program.dice,
            self.topic.to_owned(),
            self.person.to_owned(),
        );
        let rights: Vec<_> = Right::ALL.into_iter().filter(|_| dice.permille(870)).collect();
        let history = dice.pick(&[History::SinceJoining, History::SinceJoining, History::All]);
        let change = GrantChange {
            allow: dice.permille(700).then(|| rights.into()),
            history: dice.permille(700).then_some(history),
        };
        self.model(|of| of.begin_add(self.person, change));
        let request = Request::Add { room, person, change };
        let until = Instant::now() + DEADLINE;
        let result = Box::pin(self.client.call(request, until, &mut 0, Response::joined)).await;
        self.note(&("add", change, &result)).await;
        result.map_or_else(tolerate, |_| {
            self.check(Count::RoomsChanged, |of| {
                of.check_granted(self.floor, self.person, Some(change))
            })
        })
    }

    pub(super) async fn remove(&self, is_own: bool) -> Verdict {
        let (room, person) = (self.topic.to_owned(), self.person.to_owned());
        let result = self
            .call(Request::Leave { room, person, is_own }, Response::changed)
            .await;
        self.note(&("remove", &result)).await;
        match result {
            Ok(_) => self.check(Count::RoomsChanged, |of| {
                of.check_granted(self.floor, self.person, None)
            }),
            Err(CallError::Declined(Declined::NotARoom | Declined::Denied)) => {
                self.model(|of| of.check_no_room(self.floor))
            }
            Err(error) => tolerate(error),
        }
    }

    /// A removal races against a message of the removed person, and against a message that they must not get.
    async fn remove_while_talking(&self) -> Verdict {
        let message = self.new_message();
        let (removed, sent, published) =
            tokio::join!(biased; self.remove(false), self.send(&message), self.publish());
        removed.and(sent).and(published)
    }

    pub(super) async fn block(&self, is_own: bool) -> Verdict {
        let holds = self.app.program.dice.permille(250);
        let other = people_in(self.topic)
            .into_iter()
            .find(|other| *other != self.person);
        let call = Request::Block {
            blocker: self.person.to_owned(),
            blocked: other.expect("a conversation has two people").to_owned(),
            holds,
            is_own,
        };
        let result = self.call(call, Response::changed).await;
        self.note(&("block", holds, &result)).await;
        result.map_or_else(tolerate, |_| {
            self.check(Count::RoomsChanged, |of| {
                of.check_block(self.floor, self.person, holds)
            })
        })
    }

    pub(super) async fn delete_message(&self, is_own: bool) -> Verdict {
        let dice = &self.app.program.dice;
        let offset = self
            .model(|of| of.end())
            .saturating_sub(dice.between(0, dice.pick(&[3, 10, 50])));
        self.delete_at(offset, is_own).await
    }

    pub(super) async fn delete_at(&self, offset: u64, is_own: bool) -> Verdict {
        let call = Request::Delete(Deletion {
            topic: self.topic.to_owned(),
            offset,
            epoch: String::new(),
            caller: is_own.then(|| self.caller()),
        });
        let result = self.call(call, Response::changed).await;
        self.note(&("delete", offset, is_own, &result)).await;
        match result {
            Ok(has_changed) => self.check(Count::RoomsDeleted, |of| {
                of.check_deleted(offset, is_own.then_some(self.person), has_changed)
            }),
            Err(CallError::Declined(Declined::NoSuchMessage)) => {
                self.model(|of| of.check_no_message(self.floor, offset))
            }
            Err(CallError::Declined(Declined::Denied)) if is_own => {
                self.model(|of| of.check_may_not_delete(self.floor, self.person, offset))
            }
            Err(error) => tolerate(error),
        }
    }

    /// Publishes as somebody who is no participant.
    async fn publish(&self) -> Verdict {
        let id = format!("s{}", self.number);
        let new = NewMessage {
            person: "system".to_owned(),
            body: format!("system: {id}").into(),
            id,
            ..NewMessage::default()
        };
        self.model(|of| of.begin_send(&new));
        let publish = Publish::new(self.topic, new.body.clone()).id(&new.id);
        let publish = publish.header("sender", &new.person).deadline(DEADLINE);
        let result = Box::pin(self.client.send(&publish)).await;
        self.note(&(&new.id, &result)).await;
        result.map_or(Ok(()), |stored| {
            self.check(Count::RoomsSent, |of| {
                of.check_stored(&new.id, stored.offset).map(drop)
            })
        })
    }

    async fn erase(&self) -> Verdict {
        let (program, with_messages) = (&self.app.program, self.app.program.dice.permille(600));
        let result = Box::pin(self.client.erase_user(self.person, with_messages)).await;
        self.note(&("erase", with_messages, &result)).await;
        match result {
            Ok(_) => {
                self.count(Count::RoomsErased);
                (program.oracle()).with_rooms(|all| all.check_erased(self.floor, self.person, with_messages))
            }
            Err(UserError::Rejected(text)) => tolerate(CallError::rejected(text)),
            Err(_) => Ok(()),
        }
    }

    /// The oracle learns the outcome from the log.
    async fn delete_records(&self) -> Verdict {
        let result = if self.app.program.dice.permille(500) {
            self.client.delete_topic(self.topic).await
        } else {
            let before = self.model(|of| of.end()).saturating_sub(5);
            self.client.purge_topic(self.topic, Some(before), None).await
        };
        self.note(&("purge", result)).await;
        Ok(())
    }
}

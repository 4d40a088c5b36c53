//! Edits and reactions, and the pages that show them.

use tokio::time::Instant;
use wiber_client::{Amendment, MessagePage, MessagesQuery, Window, calls::CallError};
use wiber_protocol::chat::{
    calls::{Declined, Request, Response},
    rooms::Right,
};

use super::{Action, DEADLINE, users::ALLOWANCE};
use crate::{count::Count, topic_names::PEOPLE, world::oracle::chat::Verdict};

impl Action<'_> {
    pub(super) async fn request<T>(
        &self,
        request: Request,
        pick: fn(Response) -> Option<T>,
    ) -> Result<T, CallError> {
        let until = Instant::now() + DEADLINE;
        Box::pin(self.client.call(request, until, &mut 0, pick)).await
    }

    /// Picks few messages and keys, so that reactions meet each other.
    fn new_amendment(&self) -> Amendment {
        let dice = &self.app.program.dice;
        let id = format!("a{}", self.number);
        let offset = self.model(|of| of.nth_newest_message(dice.index(dice.pick(&[1, 3, 20]))));
        let mut amendment = if dice.permille(350) {
            let mut edit = Amendment::edit(self.topic, offset, format!("{id} is the new text"));
            edit.person = dice.permille(600).then(|| self.person.to_owned());
            edit
        } else {
            Amendment::react(
                self.topic,
                offset,
                self.person,
                dice.pick(&["+", "+", "-"]),
                dice.permille(650),
            )
        };
        amendment.id = id;
        if amendment.person.is_some() {
            amendment.user = dice.permille(800).then_some(ALLOWANCE);
            amendment.seen = dice.permille(700).then(|| self.position().offset);
        }
        (self.app.amendments.lock()).extend(amendment.seen.is_some().then(|| amendment.clone()));
        amendment
    }

    pub(super) async fn amend_something(&self) -> Verdict {
        let dice = &self.app.program.dice;
        let first = self.new_amendment();
        match dice.between(0, 10) {
            // Two devices of one person make the same change.
            0..2 => {
                let mut second = first.clone();
                second.id.push('b');
                let (one, other) = tokio::join!(biased; self.amend(&first), self.amend(&second));
                one.and(other)
            }
            2 => {
                let (amended, deleted) =
                    tokio::join!(biased; self.amend(&first), self.delete_at(first.offset, false));
                amended.and(deleted)
            }
            3..5 => {
                let age = dice.index(dice.pick(&[3, 30]));
                let earlier = (self.app.amendments.lock().iter().rev())
                    .filter(|of| of.channel == self.topic)
                    .nth(age)
                    .cloned();
                let repeat = earlier.unwrap_or(first);
                let person = PEOPLE
                    .into_iter()
                    .find(|name| repeat.person.as_deref() == Some(name));
                Action {
                    person: person.unwrap_or(self.person),
                    ..*self
                }
                .amend(&repeat)
                .await
            }
            _ => self.amend(&first).await,
        }
    }

    async fn amend(&self, asked: &Amendment) -> Verdict {
        self.model(|of| of.begin_amendment(asked));
        let result = self
            .request(Request::Amend(asked.clone()), Response::stored)
            .await;
        self.note(&(asked, &result)).await;
        match result {
            Ok(stored) => self.check(Count::RoomsAmended, |of| {
                of.check_amended(self.floor, asked, stored.offset)
            }),
            Err(CallError::Declined(Declined::NoSuchMessage | Declined::NotARoom)) => {
                self.model(|of| of.check_no_target(self.floor, asked))
            }
            Err(CallError::Declined(Declined::LostPosition | Declined::CannotTell)) => {
                self.model(|of| of.check_cannot_tell(self.person, asked.seen.unwrap_or(u64::MAX)))
            }
            Err(CallError::Declined(Declined::ForeignMessage))
                if self.model(|of| of.edits_foreign_message(asked)) =>
            {
                Ok(())
            }
            Err(error) => self.explain(error, Right::Publish, false),
        }
    }

    /// Returns `None` if the call has failed with a good reason.
    pub(super) async fn load_messages(&self, window: Window) -> Result<Option<MessagePage>, String> {
        let mut query = MessagesQuery::new(self.topic).seen_by(self.person);
        query.window = window;
        query.limit = self.app.program.dice.between(1, 20);
        let result = self.request(Request::Messages(query), Response::messages).await;
        self.note(&(window, result.as_ref().map(|page| page.offset)))
            .await;
        match (result, window) {
            (Ok(page), _) => {
                self.check(Count::RoomsPaged, |of| {
                    of.check_page(self.floor, self.person, window, &page)
                })?;
                return Ok(Some(page));
            }
            (Err(error), _) => self.explain(error, Right::History, false)?,
        }
        Ok(None)
    }
}

//! What a user can do with rooms, blocks and their own messages.

use std::sync::Arc;

use tokio::time::Instant;
use wiber_protocol::chat::{
    calls::{Call, Reply},
    labels::PersonalRows,
    requests::{Deletion, Request, Response, Setting},
    rooms::{BlockPage, ParticipantPage, check_room},
};

use super::{CALL_TIMEOUT, OpenedBy, Store, caller, reading::charge_subscription};
use crate::app_port::{
    limits::RefusingRateLimit, refusal::Refusal, rights::Right, room_followers::RoomFollower, user::User,
};

impl Store {
    /// Prepares a subscription to the user's personal channel, and loads their rows in rooms if no other socket has.
    pub(crate) async fn follow_news(
        &self,
        user: &User,
        channel: &str,
        opener: OpenedBy,
    ) -> Result<Arc<RoomFollower>, Refusal> {
        charge_subscription(user, opener)?;
        caller(user, Right::Subscribe, channel)?;
        let follower = self.room_followers.follow(user.name());
        let load = async || {
            let (mut after, mut cost) = (None, 0);
            loop {
                let mut rows = self.personal_rows(user, after, &mut cost).await?;
                after = rows.next_after.take();
                follower.load(rows, after.is_none());
                if after.is_none() {
                    // The user's next pages wait for this debt.
                    user.account.spend_cost(cost, Instant::now());
                    return Ok::<_, Refusal>(());
                }
            }
        };
        follower.loaded.get_or_try_init(load).await?;
        Ok(follower)
    }

    async fn personal_rows(
        &self,
        user: &User,
        after: Option<String>,
        cost: &mut u64,
    ) -> Result<PersonalRows, Refusal> {
        let until = Instant::now() + CALL_TIMEOUT;
        let person = user.name().to_owned();
        let _place = self.place_for_call(false).await?;
        let rows = self
            .client
            .request_chat(Request::Rows { person, after }, until, cost, Response::rows);
        Box::pin(rows).await.map_err(|error| self.call_refusal(&error))
    }

    pub(crate) async fn set(&self, user: &User, mut setting: Setting) -> Result<bool, Refusal> {
        user.try_consume(RefusingRateLimit::Messages)?;
        setting.caller = caller(user, Right::Subscribe, &setting.channel)?;
        let request = Request::Set(setting);
        request.check()?;
        self.change(user, request).await
    }

    pub(crate) async fn blocks(
        &self,
        user: &User,
        after: Option<String>,
        limit: u64,
    ) -> Result<BlockPage, Refusal> {
        user.try_consume(RefusingRateLimit::Reads)?;
        let person = user.name().to_owned();
        self.request_page(user, Request::Blocks { person, after, limit }, Response::blocks)
            .await
    }

    pub(crate) async fn participants(
        &self,
        user: &User,
        room: String,
        after: Option<String>,
        limit: u64,
    ) -> Result<ParticipantPage, Refusal> {
        user.try_consume(RefusingRateLimit::Reads)?;
        check_room(&room).map_err(|_| Refusal::DENIED)?;
        let call = Call::Participants {
            room: room.clone(),
            after,
            limit,
            user: Some(user.name().to_owned()),
        };
        let mut page = self.read_page(user, call, Reply::participants).await?;
        self.people.add_presence(&room, &mut page);
        Ok(page)
    }

    pub(crate) async fn leave(&self, user: &User, room: String) -> Result<bool, Refusal> {
        user.try_consume(RefusingRateLimit::Messages)?;
        check_room(&room).map_err(|_| Refusal::DENIED)?;
        self.change(
            user,
            Call::Leave {
                room,
                person: user.name().to_owned(),
                is_own: true,
            },
        )
        .await
    }

    pub(crate) async fn block(&self, user: &User, blocked: String, holds: bool) -> Result<bool, Refusal> {
        user.try_consume(RefusingRateLimit::Messages)?;
        let call = Call::Block {
            blocker: user.name().to_owned(),
            blocked,
            holds,
            is_own: true,
        };
        call.check()?;
        self.change(user, call).await
    }

    pub(crate) async fn delete(
        &self,
        user: &User,
        topic: String,
        offset: u64,
        epoch: Option<String>,
    ) -> Result<bool, Refusal> {
        user.try_consume(RefusingRateLimit::Messages)?;
        if topic.starts_with(wiber_protocol::chat::rooms::PERSONAL_PREFIX) {
            return Err(Refusal::DENIED);
        }
        let caller = Some(caller(user, Right::Subscribe, &topic)?);
        let epoch = epoch.unwrap_or_default();
        let request = Request::Delete(Deletion {
            topic,
            offset,
            epoch,
            caller,
        });
        self.change(user, request).await
    }

    async fn change(&self, user: &User, request: impl Into<Request>) -> Result<bool, Refusal> {
        let mut cost = 0;
        let changed = self
            .request(request.into(), Instant::now(), &mut cost, Response::changed)
            .await;
        user.account.spend_cost(cost, Instant::now());
        changed
    }
}

//! Loads a user's rows in rooms, from which the gateway derives their news.

use std::sync::Arc;

use tokio::time::Instant;
use wiber_protocol::chat::{
    calls::{Request, Response},
    labels::PersonalRows,
};

use super::{CALL_TIMEOUT, OpenedBy, Store, caller, reading::charge_subscription};
use crate::app_port::{refusal::Refusal, rights::Right, room_followers::RoomFollower, user::User};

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
            .call(Request::Rows { person, after }, until, cost, Response::rows);
        Box::pin(rows).await.map_err(|error| self.call_refusal(&error))
    }
}

//! The commands `connect` and `refresh`, which take a connection token.

use std::collections::{BTreeMap, BTreeSet};

use super::{Session, subscribing::OpenedBy};
use crate::{
    app_port::{
        limits::RefusingRateLimit,
        refusal::Refusal,
        roster::RegisteredSocket,
        token::Claims,
        user::User,
        wire::{
            command::{Connect, Subscribe},
            reply::{Answer, Connected, Refreshed},
        },
    },
    cluster::now_ms,
};

impl Session {
    pub(super) async fn connect(&self, id: u32, mut asked: Connect) -> Result<(), Refusal> {
        let verified = self
            .state
            .lock()
            .verified
            .take()
            .ok_or(Refusal::CONNECT_OUT_OF_ORDER)?;
        let claims = Claims::verify(&self.port.keys, &asked.token, None, now_ms())?;
        let seat = self.port.roster.register_socket(&claims.sub)?;
        verified.cancel();
        let user = User::new(&claims, seat.account.clone(), self.mailbox.connection.clone());
        let channels: BTreeSet<_> = claims.channels.iter().flatten().cloned().collect();
        let ttl = self.apply_token(&user, &seat, claims).await?;
        let (mut opened, mut subs) = (Vec::new(), BTreeMap::new());
        for channel in channels {
            let Subscribe {
                recover,
                offset,
                epoch,
                ..
            } = asked.subs.remove(&channel).unwrap_or_default();
            let subscribe = Subscribe {
                channel,
                recover,
                epoch,
                offset,
                ..Subscribe::default()
            };
            match self.open(&user, &subscribe, OpenedBy::Claim).await {
                Ok((subscription, subscribed)) => {
                    opened.push(subscription);
                    subs.insert(subscribe.channel, subscribed);
                }
                Err(refusal) if refusal.is_temporary() => return Err(refusal),
                // A permanent refusal of one channel does not fail the connection. Count the refusal, and omit the
                // channel from the answer.
                Err(refusal) => self.port.count_refusal(&refusal),
            }
        }
        let mut state = self.state.lock();
        let (user, _) = self.login.get_or_init(|| (user, seat));
        let connected = Connected {
            client: user.who.client.clone(),
            version: wiber_protocol::VERSION.to_owned(),
            expires: true,
            ttl,
            subs,
            ping: self.port.ping_s,
            pong: true,
        };
        self.answer(id, Answer::Connect(connected));
        for subscription in opened {
            self.start(&mut state, user, subscription);
        }
        Ok(())
    }

    pub(super) async fn refresh(
        &self,
        user: &User,
        seat: &RegisteredSocket,
        token: &str,
    ) -> Result<Refreshed, Refusal> {
        let claims = match Claims::verify(&self.port.keys, token, None, now_ms()) {
            // Close the socket instead of answering with an error, because an SDK does not reconnect after an error
            // answer.
            Err(refusal) if refusal == Refusal::EXPIRED_TOKEN => return Err(Refusal::EXPIRED),
            claims => claims?,
        };
        if claims.sub != user.name() {
            return Err(Refusal::invalid_token("`sub` names another user"));
        }
        let ttl = self.apply_token(user, seat, claims).await?;
        Ok(Refreshed {
            client: user.who.client.clone(),
            expires: true,
            ttl,
        })
    }

    /// Applies a token's rights and expiry to the socket. Returns the seconds until the next refresh.
    async fn apply_token(
        &self,
        user: &User,
        seat: &RegisteredSocket,
        claims: Claims,
    ) -> Result<u32, Refusal> {
        user.try_consume(RefusingRateLimit::Reads)?;
        let admission = self.port.store.admit(user, claims.issued_s()).await?;
        seat.watch_user_removal(&self.port.store, admission, &self.mailbox);
        let (mut state, ttl) = (self.state.lock(), claims.ttl_s(now_ms()));
        state.expires_ms = claims.exp.0;
        user.apply_claims(claims);
        self.end_denied_subscriptions(&mut state, user);
        Ok(ttl)
    }
}

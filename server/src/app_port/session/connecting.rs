//! The commands `connect` and `refresh`, which take a connection token.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, stream};
use serde_json::json;

use super::{Sdk, Session, subscribing::Subscription};
use crate::{
    app_figures::Cause,
    app_port::{
        limits::{MAX_COMMANDS, RefusingRateLimit},
        refusal::Refusal,
        rights::Right,
        roster::RegisteredSocket,
        store::OpenedBy,
        token::Claims,
        user::User,
        warnings::{refuse_signed, warn_once},
        wire::{
            Codec,
            command::{Connect, Subscribe},
            reply::{Answer, Connected, PushEvent, Refreshed, Reply, Subscribed},
        },
    },
    cluster::now_ms,
};

impl Session {
    pub(super) async fn connect(&self, id: u32, asked: Connect) -> Result<(), Refusal> {
        let verified = self.state.lock().verified.take().ok_or(Refusal::SECOND_CONNECT)?;
        let claims = Claims::verify(&self.port.keys, &asked.token, None, now_ms())?;
        let seat = self.port.roster.register_socket(&claims.sub)?;
        verified.cancel();
        let user = User::new(&claims, seat.account.clone(), self.mailbox.connection.clone());
        let ttl = self.apply_token(&user, &seat, claims).await?;
        let attendance = self.port.store.attend().await;
        let (mut opened, mut subs) = (Vec::new(), BTreeMap::new());
        for (subscription, mut subscribed) in self.open_claimed(&user, asked.subs).await? {
            // Protobuf leaves out an empty value of a map, and Go's SDK then panics.
            if self.mailbox.codec == Codec::Protobuf && subscribed.data.is_empty() {
                subscribed.data = b"{}".into();
            }
            subs.insert(subscription.listener.channel.to_string(), subscribed);
            opened.push(subscription);
        }
        let online = self.port.store.people.mark_online(user.name());
        let mut state = self.state.lock();
        state.sdk = Sdk::named(&asked.name);
        let (user, ..) = self.login.get_or_init(|| (user, seat, (online, attendance)));
        let about = json!({"user": user.name(), "limits": user.account.limits.for_client()});
        let connected = Connected {
            client: user.who().client.clone(),
            version: wiber_protocol::VERSION.to_owned(),
            expires: ttl > 0,
            ttl,
            data: about.to_string().into_bytes(),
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
            return Err(refuse_signed("`sub` names another user"));
        }
        let ttl = self.apply_token(user, seat, claims).await?;
        for (subscription, subscribed) in Box::pin(self.open_claimed(user, BTreeMap::new())).await? {
            let mut state = self.state.lock();
            self.mailbox.reply(&Reply::push(
                &subscription.listener.channel,
                PushEvent::Subscribe(subscribed.into()),
            ));
            self.start(&mut state, user, subscription);
        }
        Ok(Refreshed {
            client: user.who().client.clone(),
            expires: ttl > 0,
            ttl,
        })
    }

    /// Prepares a subscription for each channel of the claim `channels` that has none yet. `saved` has the client's
    /// positions.
    async fn open_claimed(
        &self,
        user: &User,
        mut saved: BTreeMap<String, Subscribe>,
    ) -> Result<Vec<(Subscription, Subscribed)>, Refusal> {
        let claimed = user.rights.read().claimed.clone();
        let (mut channels, denied): (Vec<_>, Vec<_>) = claimed
            .into_iter()
            .partition(|channel| user.may(Right::Subscribe, channel));
        if channels.len() > user.account.limits.subscriptions as usize {
            return Err(refuse_signed(
                "`channels` lists more channels than --app-limit subscriptions allows",
            ));
        }
        // A permanent refusal of one channel does not fail the connection.
        let omit = |channel: &str, refusal: &Refusal| {
            self.port.count_refusal(refusal);
            warn_once(
                "omitted channel",
                format_args!(
                    "leaving out {channel:?} of a token's `channels`: {}",
                    refusal.text
                ),
            );
        };
        for channel in denied {
            omit(&channel, &Refusal::DENIED);
        }
        channels.retain(|channel| self.state.lock().find(channel).is_none());
        let opening = stream::iter(channels).map(|channel| {
            let Subscribe {
                recover,
                offset,
                epoch,
                ..
            } = saved.remove(&channel).unwrap_or_default();
            let subscribe = Subscribe {
                channel,
                recover,
                epoch,
                offset,
                ..Subscribe::default()
            };
            async move {
                (
                    self.open(user, &subscribe, OpenedBy::Claim).await,
                    subscribe.channel,
                )
            }
        });
        let (mut opening, mut opened) = (opening.buffered(MAX_COMMANDS), Vec::new());
        while let Some((result, channel)) = opening.next().await {
            match result {
                Ok(both) => opened.push(both),
                // The subscriptions of the user's other devices do not fail a refresh. The next one tries again.
                Err(refusal) if self.user().is_some() && refusal.cause == Some(Cause::Subscriptions) => {
                    omit(&channel, &refusal);
                }
                Err(refusal) if refusal.is_temporary() => return Err(refusal),
                Err(refusal) => omit(&channel, &refusal),
            }
        }
        Ok(opened)
    }

    /// Applies a token's rights, `info` and expiry to the socket. Returns the seconds until the next refresh.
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
        state.expires_ms = claims.expires_ms();
        let has_new_info = claims.info() != user.who().info;
        user.apply_claims(claims);
        self.end_denied_subscriptions(&mut state, user);
        if has_new_info {
            for present in state
                .subscriptions
                .values()
                .filter_map(|each| each.present.as_ref())
            {
                present.update(&user.who());
            }
        }
        Ok(ttl)
    }
}

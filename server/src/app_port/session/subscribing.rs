//! Starts and ends the subscriptions of a socket.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, timeout_at};
use wiber_protocol::chat::{conversation::people_of, rooms::Access};

use super::{Session, State};
use crate::{
    app_port::{
        cursor::Cursor,
        refusal::{NOT_AVAILABLE_CODE, Refusal, UnsubscribeReason},
        rights::{PERSONAL_PREFIX, Right},
        room_followers::RoomFollower,
        roster::{Listener, RegisteredSocket, WantedEvents},
        store::OpenedBy,
        token::Claims,
        user::User,
        warnings::{refuse_signed, tell_of_refused_token},
        wire::{
            command::{SubRefresh, Subscribe},
            reply::{Answer, PushEvent, Reply, SubRefreshed, Subscribed, Unsubscribed},
        },
    },
    cluster::now_ms,
    people::PresenceGuard,
};

/// A client sets this bit in `flag` to get an error if its missed records cannot be recovered.
const REJECT_UNRECOVERED: i64 = 2;
/// A subscription is refused this long after its arrival, with the wait for the socket's earlier commands. An SDK would
/// drop its socket after 5 s.
const SUBSCRIBE_TIMEOUT: Duration = Duration::from_secs(4);
/// A client that was told to subscribe again must do so within this time. Otherwise it is made to reconnect, at the
/// latest with the next ping.
const RESUBSCRIBE_TIMEOUT_MS: i64 = 10_000;

pub(super) enum Source {
    /// The user's personal channel. Its notifications arrive through the mailbox.
    Personal {
        _rooms: Arc<RoomFollower>,
    },
    Topic(Box<Cursor>),
    /// The client was told to subscribe again. While the gateway waits for it, the client stays in the presence list
    /// and keeps the rights of its subscription token.
    Lapsed,
}

pub(super) struct Subscription {
    pub listener: Listener,
    pub opener: OpenedBy,
    pub source: Source,
    pub present: Option<PresenceGuard>,
    expires_ms: i64,
}

impl Subscription {
    fn is_lapsed(&self) -> bool {
        matches!(self.source, Source::Lapsed)
    }
}

impl State {
    pub(super) fn find(&mut self, channel: &str) -> Option<&mut Subscription> {
        self.subscriptions.get_mut(channel)
    }

    /// Returns whether a running subscription shows that only tokens decide in a channel.
    pub(super) fn is_plain(&self, channel: &str) -> bool {
        let access = self
            .subscriptions
            .get(channel)
            .map(|found| found.listener.recipient.access.current());
        access == Some(Ok(Access::PLAIN)) && people_of(channel).is_none()
    }

    /// Removes a subscription together with the rights of its token.
    pub(super) fn remove(&mut self, user: &User, channel: &str) -> Option<Subscription> {
        user.rights.write().by_token.remove(channel);
        self.subscriptions.remove(channel)
    }
}

impl Session {
    pub(super) async fn subscribe(
        &self,
        (user, seat): (&User, &RegisteredSocket),
        id: u32,
        asked: &Subscribe,
        arrived: Instant,
    ) -> Result<(), Refusal> {
        if asked.kind != 0 || asked.filter.is_some() {
            return Err(Refusal::not_available("Wiber has no maps, polls or filters"));
        }
        let present = {
            let mut state = self.state.lock();
            if let Some(earlier) = state.find(&asked.channel).filter(|earlier| !earlier.is_lapsed()) {
                return Err(match earlier.opener {
                    OpenedBy::Client => Refusal::ALREADY_SUBSCRIBED,
                    OpenedBy::Claim => Refusal::ALREADY_CLAIMED,
                });
            }
            state
                .remove(user, &asked.channel)
                .and_then(|lapsed| lapsed.present)
        };
        let mut token = None;
        if !asked.token.is_empty() {
            let claims =
                token.insert(self.verify_subscription_token(user, seat, &asked.channel, &asked.token)?);
            user.rights
                .write()
                .by_token
                .insert(asked.channel.clone(), claims.allow.unwrap_or_default());
        }
        let opened = timeout_at(
            arrived + SUBSCRIBE_TIMEOUT,
            self.open(user, asked, OpenedBy::Client),
        )
        .await;
        // An operator can mend what the cluster refuses, such as a right that the gateway's login lacks.
        let opened = opened
            .unwrap_or(Err(Refusal::OVERLOADED))
            .map_err(|refusal| refusal.temporary_instead_of(NOT_AVAILABLE_CODE));
        let mut state = self.state.lock();
        let (mut subscription, mut subscribed) =
            opened.inspect_err(|_| drop(state.remove(user, &asked.channel)))?;
        subscription.present = present;
        if let Some(claims) = token {
            subscription.expires_ms = claims.expires_ms();
            subscribed.ttl = claims.ttl_s(now_ms());
            subscribed.expires = subscribed.ttl > 0;
        }
        self.answer(id, Answer::Subscribe(subscribed));
        self.start(&mut state, user, subscription);
        Ok(())
    }

    /// Prepares a subscription, and the answer that must reach the client first.
    pub(super) async fn open(
        &self,
        user: &User,
        asked: &Subscribe,
        opener: OpenedBy,
    ) -> Result<(Subscription, Subscribed), Refusal> {
        let hears = match opener {
            // Send no typing or join events if the subscription comes from the `channels` claim of the user's token.
            // These events have no offset, and on such a subscription the JavaScript SDK would read the missing offset
            // as 0 when it uses Protobuf.
            OpenedBy::Claim => WantedEvents::News,
            OpenedBy::Client if !asked.join_leave => WantedEvents::Typing,
            OpenedBy::Client => WantedEvents::Joins,
        };
        let (channel, store) = (&asked.channel, &self.port.store);
        let listener = self
            .port
            .roster
            .register_listener(user, &self.mailbox, channel, hears)?;
        let saved = asked.recover.then_some((asked.offset, asked.epoch.as_str()));
        let mut subscribed = Subscribed {
            was_recovering: asked.recover,
            ..Subscribed::default()
        };
        let source;
        if channel.starts_with(PERSONAL_PREFIX) {
            source = Source::Personal {
                _rooms: Box::pin(store.follow_news(user, channel, opener)).await?,
            };
            listener.recipient.access.open(0, Access::PLAIN);
            if hears == WantedEvents::Joins {
                return Err(Refusal::DENIED);
            }
        } else {
            let following = store.follow(user, channel, saved, opener).await?;
            listener
                .recipient
                .access
                .open(following.log_index, following.access);
            if hears == WantedEvents::Joins && !user.may_with(following.access, Right::Presence, channel) {
                return Err(Refusal::DENIED);
            }
            let is_blocking = matches!(
                following.access,
                Access::ByToken {
                    is_blocking: true,
                    ..
                }
            );
            let blocked = if is_blocking { r#","blocked":true"# } else { "" };
            if asked.recover && !following.is_recovered && asked.flag & REJECT_UNRECOVERED != 0 {
                return Err(Refusal::UNRECOVERABLE);
            }
            subscribed = Subscribed {
                recoverable: true,
                positioned: true,
                recovered: following.is_recovered,
                epoch: following.epoch.to_string(),
                // Report the offset where delivery starts, not the topic's end. The SDK saves this offset at once. If
                // it saved the end, a disconnect would skip the records that are not delivered yet.
                offset: following.offset,
                data: format!(
                    r#"{{"start":{},"end":{}{blocked}}}"#,
                    following.start, following.end
                )
                .into(),
                ..subscribed
            };
            source = Source::Topic(Cursor::new(following));
        }
        Ok((
            Subscription {
                listener,
                opener,
                source,
                present: None,
                expires_ms: i64::MAX,
            },
            subscribed,
        ))
    }

    pub(super) fn start(&self, state: &mut State, user: &User, subscription: Subscription) {
        subscription.listener.start();
        let channel = subscription.listener.channel.clone();
        self.woken_channels.add(channel.clone());
        state.subscriptions.insert(channel.clone(), subscription);
        self.review(state, user, &channel);
    }

    pub(super) fn refresh_subscription(
        &self,
        user: &User,
        seat: &RegisteredSocket,
        asked: &SubRefresh,
    ) -> Result<SubRefreshed, Refusal> {
        let claims = self.verify_subscription_token(user, seat, &asked.channel, &asked.token)?;
        let mut state = self.state.lock();
        // An SDK gives a subscription up after a final error, even if it is already subscribing again.
        let subscription = state
            .find(&asked.channel)
            .filter(|found| !found.is_lapsed())
            .ok_or(Refusal::LATE_REFRESH)?;
        subscription.expires_ms = claims.expires_ms();
        user.rights
            .write()
            .by_token
            .insert(asked.channel.clone(), claims.allow.unwrap_or_default());
        self.end_denied_subscriptions(&mut state, user);
        let ttl = claims.ttl_s(now_ms());
        Ok(SubRefreshed {
            expires: ttl > 0,
            ttl,
        })
    }

    fn verify_subscription_token(
        &self,
        user: &User,
        seat: &RegisteredSocket,
        channel: &str,
        token: &str,
    ) -> Result<Claims, Refusal> {
        let verify = || {
            let claims = Claims::verify(&self.port.keys, token, Some(channel), now_ms())?;
            if claims.sub != user.name() {
                return Err(refuse_signed("`sub` names another user"));
            }
            if !claims.is_for_client(&user.who().client) {
                tell_of_refused_token("`client` names another connection");
                return Err(Refusal::OUTDATED_TOKEN);
            }
            if !seat.is_after_removal(&self.port.store, claims.issued_s()) {
                tell_of_refused_token("a subscription token is from before its user's removal");
                return Err(Refusal::OUTDATED_TOKEN);
            }
            Ok(claims)
        };
        verify().map_err(Refusal::for_subscription)
    }

    /// Ends the subscriptions that the user's new rights do not cover.
    pub(super) fn end_denied_subscriptions(&self, state: &mut State, user: &User) {
        for channel in state.subscriptions.keys().cloned().collect::<Vec<_>>() {
            self.review(state, user, &channel);
        }
    }

    /// Brings a subscription and its presence in line with the user's rights.
    pub(super) fn review(&self, state: &mut State, user: &User, channel: &str) {
        let Some(Subscription {
            listener,
            present,
            opener,
            ..
        }) = state.find(channel)
        else {
            return;
        };
        let access = match listener.recipient.access.current() {
            Ok(access) => access,
            Err(cause) => return self.end_subscription(state, user, channel, cause.into()),
        };
        let may = |right| user.may_with(access, right, channel);
        if !may(Right::Subscribe)
            || *opener == OpenedBy::Claim && !user.rights.read().claimed.contains(channel)
            || listener.wanted_events() == WantedEvents::Joins && !may(Right::Presence)
        {
            self.end_subscription(state, user, channel, UnsubscribeReason::Denied);
        } else if present.is_some() != may(Right::Presence) {
            *present = may(Right::Presence).then(|| self.port.store.join_presence(user, channel));
        }
    }

    /// Ends the connection or the subscriptions whose tokens have expired. Returns the milliseconds until the next token
    /// expires.
    pub(crate) fn expire(&self) -> Result<u64, Refusal> {
        let (mut state, now_ms) = (self.state.lock(), now_ms());
        if state.expires_ms <= now_ms {
            return Err(Refusal::EXPIRED);
        }
        while let Some(user) = self.user()
            && let Some(expired) = state
                .subscriptions
                .values()
                .find(|found| found.expires_ms <= now_ms)
        {
            if expired.is_lapsed() {
                return Err(Refusal::RECONNECT);
            }
            let channel = expired.listener.channel.clone();
            self.end_subscription(&mut state, user, &channel, UnsubscribeReason::Expired);
        }
        let next_ms = state
            .subscriptions
            .values()
            .map(|found| found.expires_ms)
            .fold(state.expires_ms, i64::min);
        Ok(next_ms.abs_diff(now_ms))
    }

    /// Ends a subscription, and tells the client.
    pub(super) fn end_subscription(
        &self,
        state: &mut State,
        user: &User,
        channel: &str,
        ending: UnsubscribeReason,
    ) {
        let sdk = state.sdk;
        let Some(subscription) = state.find(channel) else {
            return;
        };
        if (subscription.opener == OpenedBy::Claim || sdk.may_hang_at_resubscribe)
            && ending != UnsubscribeReason::Denied
        {
            self.mailbox.close(Refusal::RECONNECT);
        } else if !subscription.is_lapsed() {
            let (code, reason) = ending.code_and_reason();
            self.mailbox.reply(&Reply::push(
                channel,
                PushEvent::Unsubscribe(Unsubscribed {
                    code,
                    reason: reason.to_owned(),
                }),
            ));
        }
        if ending == UnsubscribeReason::Resubscribe {
            subscription.source = Source::Lapsed;
            subscription.expires_ms = subscription.expires_ms.min(now_ms() + RESUBSCRIBE_TIMEOUT_MS);
        } else {
            state.remove(user, channel);
        }
    }
}

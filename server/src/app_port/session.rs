//! The state of one socket, and its commands.

mod calls;
mod connecting;
mod delivering;
mod sdk;
mod subscribing;

use std::{
    collections::HashMap,
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use wiber_protocol::chat::calls::Start;

use self::{sdk::Sdk, subscribing::Subscription};
use super::{
    check::Turn,
    mailbox::Mailbox,
    port::Port,
    publication::{data_from_client, stored_publication},
    refusal::Refusal,
    roster::{RegisteredSocket, client_info},
    store::Channel,
    user::User,
    wakeups::Wakeups,
    wire::{
        command::{History, Request},
        reply::{Answer, Empty, Failure, HistoryPage, Presence, PresenceStats, Reply, RpcResult},
    },
};
use crate::people::{Attendance, PresenceGuard};

pub(super) struct Session {
    pub port: Arc<Port>,
    pub mailbox: Arc<Mailbox>,
    login: OnceLock<(User, RegisteredSocket, (PresenceGuard, Attendance))>,
    /// The channels whose cursors may have a frame.
    woken_channels: Wakeups<Arc<str>>,
    /// Nothing is delivered to the client while this lock is held. So no message can come between a change of this
    /// state and the answer that reports the change.
    state: Mutex<State>,
}

struct State {
    /// Cancel this token to mark the socket as authenticated, so that it is not closed for lack of a login. The first
    /// `connect` command does so if the client's JWT has a valid signature.
    verified: Option<CancellationToken>,
    expires_ms: i64,
    subscriptions: HashMap<Arc<str>, Subscription>,
    sdk: Sdk,
}

impl Session {
    pub(super) fn new(port: Arc<Port>, mailbox: Mailbox, verified: CancellationToken) -> Arc<Self> {
        let state = State {
            verified: Some(verified),
            expires_ms: i64::MAX,
            subscriptions: HashMap::new(),
            sdk: Sdk::default(),
        };
        Arc::new(Self {
            port,
            mailbox: mailbox.into(),
            login: OnceLock::new(),
            woken_channels: Wakeups::default(),
            state: state.into(),
        })
    }

    /// Returns `None` until `connect` has succeeded.
    pub(super) fn user(&self) -> Option<&User> {
        self.login.get().map(|(user, ..)| user)
    }

    /// Runs a command, and leaves its outcome in the mailbox.
    pub(super) async fn execute(self: Arc<Self>, id: u32, request: Request, arrived: Instant, turn: Turn) {
        let done = match (self.login.get(), request) {
            (_, Request::Connect(connect)) => Box::pin(self.connect(id, connect))
                .await
                .map_err(Refusal::for_connection),
            (Some((user, seat, _)), request) => {
                self.serve_request(user, seat, id, request, arrived, &turn).await
            }
            // Some SDKs subscribe without waiting for the answer to `connect`, and Swift's even before it sends one. Keep
            // the socket open: if it closed after an expired token, an SDK would not fetch a new one.
            (None, _) => Err(Refusal::NOT_CONNECTED),
        };
        turn.wait().await;
        match done {
            Ok(()) => {}
            Err(refusal) if refusal.closes_socket() => self.mailbox.close(refusal),
            Err(refusal) => {
                self.port.count_refusal(&refusal);
                let failure = Failure {
                    code: refusal.code.into(),
                    temporary: refusal.is_temporary(),
                    message: refusal.text.into_owned(),
                };
                self.answer(id, Answer::Error(failure));
            }
        }
    }

    async fn serve_request(
        &self,
        user: &User,
        seat: &RegisteredSocket,
        id: u32,
        request: Request,
        arrived: Instant,
        turn: &Turn,
    ) -> Result<(), Refusal> {
        let store = &self.port.store;
        let answer = match request {
            Request::Connect(_) => return Err(Refusal::SECOND_CONNECT),
            Request::Subscribe(subscribe) => {
                return self.subscribe((user, seat), id, &subscribe, arrived).await;
            }
            Request::Unsubscribe(asked) => {
                self.state.lock().remove(user, &asked.channel);
                Answer::Unsubscribe(Empty {})
            }
            Request::Refresh(refresh) => match self.refresh(user, seat, &refresh.token).await {
                Err(refusal) if self.state.lock().sdk.may_hang_at_refresh => {
                    return Err(refusal.for_connection());
                }
                refreshed => Answer::Refresh(refreshed?),
            },
            Request::SubRefresh(refresh) => {
                // Here, the code 109 would end the subscription for good. Its old token's end makes the SDK subscribe again.
                let refreshed = self.refresh_subscription(user, seat, &refresh);
                Answer::SubRefresh(
                    refreshed.map_err(|refusal| refusal.temporary_instead_of(Refusal::EXPIRED_TOKEN.code))?,
                )
            }
            Request::Publish(publish) if publish.kind != 0 || !publish.key.is_empty() => {
                return Err(Refusal::not_available(
                    "Wiber has no maps, and a user sets no key",
                ));
            }
            Request::Publish(publish) => {
                let data = data_from_client(self.mailbox.codec, &publish.data)?;
                store.publish(user, publish.channel, data, turn).await?;
                Answer::Publish(Empty {})
            }
            Request::Presence(asked) => {
                let present = store.presence(user, self.channel(&asked.channel)).await?;
                Answer::Presence(Presence {
                    presence: present
                        .iter()
                        .map(|who| (who.client.clone(), client_info(who)))
                        .collect(),
                })
            }
            Request::PresenceStats(asked) => {
                let counts = store.presence_stats(user, self.channel(&asked.channel)).await?;
                let [num_clients, num_users] = counts.map(|count| count.try_into().unwrap_or(u32::MAX));
                Answer::PresenceStats(PresenceStats {
                    num_clients,
                    num_users,
                })
            }
            Request::History(history) => Answer::History(self.history(user, history).await?),
            Request::Rpc(call) => Answer::Rpc(RpcResult {
                data: self.call(user, &call, turn).await?,
            }),
            Request::Ping => Answer::Ping(Empty {}),
            Request::Send => return Err(Refusal::not_available("use the call `send` of `rpc`")),
        };
        self.answer(id, answer);
        Ok(())
    }

    async fn history(&self, user: &User, asked: History) -> Result<HistoryPage, Refusal> {
        let start = match (&asked.since, asked.reverse) {
            (None, false) => Start::Oldest,
            (None, true) => Start::Newest,
            (Some(since), false) => Start::After(since.offset),
            (Some(since), true) => Start::Before(since.offset),
        };
        let (epoch, limit) = (
            asked.since.unwrap_or_default().epoch,
            asked.limit.try_into().unwrap_or(u64::MAX),
        );
        let mut page = self
            .port
            .store
            .history(user, &asked.channel, start, &epoch, limit)
            .await?;
        if asked.reverse {
            page.messages.reverse();
        }
        Ok(HistoryPage {
            publications: page
                .messages
                .iter()
                .map(|record| stored_publication(self.mailbox.codec, &asked.channel, record))
                .collect(),
            epoch: page.epoch.to_string(),
            offset: page.high_watermark,
        })
    }

    fn channel<'a>(&self, name: &'a str) -> Channel<'a> {
        Channel {
            name,
            is_plain: self.state.lock().is_plain(name),
        }
    }

    fn answer(&self, id: u32, answer: Answer) {
        self.mailbox.reply(&Reply::for_command(id, answer));
    }
}

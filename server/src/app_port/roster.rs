//! Tracks who is connected to this gateway, and to which channels. Also routes events to their sockets, except for
//! records.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_client::witness::NOT_CURRENT;

use super::{
    limits::{Account, Limits},
    mailbox::{Mailbox, MailboxItem},
    news::PersonalNews,
    payload::Payload,
    refusal::{Refusal, UnsubscribeReason},
    rights::PERSONAL_PREFIX,
    store::Store,
    user::User,
    wire::{
        Codec,
        reply::{ClientInfo, JoinOrLeave, Publication, PushEvent, Reply},
    },
};
use crate::{
    app_figures::{AppFigures, Cause},
    people::{Admission, Event, SocketIdentity},
};

/// Which events a subscription gets. Each variant includes the earlier ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WantedEvents {
    News,
    Typing,
    Joins,
}

/// The subscriptions to one channel. They are sorted by `WantedEvents`, so that an event can skip all subscriptions that do
/// not want it.
type Listeners = BTreeMap<(WantedEvents, u64), (Arc<SocketIdentity>, Arc<Mailbox>)>;

pub(super) struct Roster {
    pub limits: Limits,
    pub figures: Arc<AppFigures>,
    accounts: Mutex<HashMap<String, Arc<Account>>>,
    sockets: Mutex<HashMap<u64, (Admission, Arc<Mailbox>)>>,
    channels: Mutex<HashMap<Arc<str>, Listeners>>,
    last_id: AtomicU64,
}

/// A guard that counts towards a user's socket limit until it is dropped.
pub(super) struct RegisteredSocket {
    roster: Arc<Roster>,
    pub account: Arc<Account>,
    id: u64,
}

/// A guard that counts towards a user's subscription limit until it is dropped.
pub(super) struct Listener {
    roster: Arc<Roster>,
    account: Arc<Account>,
    pub channel: Arc<str>,
    key: (WantedEvents, u64),
}

impl Roster {
    pub(super) fn new(limits: Limits, figures: Arc<AppFigures>) -> Self {
        Self {
            limits,
            figures,
            accounts: Mutex::default(),
            sockets: Mutex::default(),
            channels: Mutex::default(),
            last_id: 0.into(),
        }
    }

    /// Registers a socket of `user`, or refuses it if the user has too many.
    pub(super) fn register_socket(self: &Arc<Self>, user: &str) -> Result<RegisteredSocket, Refusal> {
        let mut accounts = self.accounts.lock();
        let account = accounts
            .entry(user.to_owned())
            .or_insert_with(|| Account::new(self.limits, Instant::now()).into());
        if account.sockets.load(Relaxed) >= self.limits.sockets {
            return Err(Refusal::TOO_MANY_SOCKETS);
        }
        if account.sockets.fetch_add(1, Relaxed) == 0 {
            self.figures.users.fetch_add(1, Relaxed);
        }
        self.figures.sockets.fetch_add(1, Relaxed);
        Ok(RegisteredSocket {
            roster: self.clone(),
            account: account.clone(),
            id: self.last_id.fetch_add(1, Relaxed),
        })
    }

    /// Registers a subscription of `user`, or refuses it if the user has too many. The subscription gets events once
    /// [`Listener::start`] is called.
    pub(super) fn register_listener(
        self: &Arc<Self>,
        user: &User,
        channel: &str,
        hears: WantedEvents,
    ) -> Result<Listener, Refusal> {
        let max = self.limits.subscriptions;
        let counted = user
            .account
            .subscriptions
            .fetch_update(Relaxed, Relaxed, |count| (count < max).then(|| count + 1));
        // Refuse with a temporary error, so that the client retries. A retry can succeed, because the subscriptions of
        // the user's dead sockets stop counting after a while.
        counted.map_err(|_| {
            Refusal::too_fast(Cause::Subscriptions, &format!("a user has {max} subscriptions"))
        })?;
        self.figures.subscriptions.fetch_add(1, Relaxed);
        Ok(Listener {
            roster: self.clone(),
            account: user.account.clone(),
            channel: channel.into(),
            key: (hears, self.last_id.fetch_add(1, Relaxed)),
        })
    }

    /// Forgets the users who have disconnected and whose rate limits have fully recovered.
    pub(super) fn forget_idle_users(&self) {
        let now = Instant::now();
        self.accounts
            .lock()
            .retain(|_, account| !account.is_fully_replenished(now));
    }

    /// Forwards an event from any gateway to the affected sockets of this gateway.
    pub(super) fn dispatch_event(&self, store: &Store, event: &Event<'_>) {
        let visitor = |who| JoinOrLeave {
            info: Some(client_info(who)),
        };
        match *event {
            Event::Join { channel, who } => {
                self.push(channel, WantedEvents::Joins, None, || {
                    PushEvent::Join(visitor(who))
                });
            }
            Event::Leave { channel, who } => {
                self.push(channel, WantedEvents::Joins, None, || {
                    PushEvent::Leave(visitor(who))
                });
            }
            Event::Typing { channel, who, data } => {
                self.push(channel, WantedEvents::Typing, Some(who), || {
                    PushEvent::Pub(Publication {
                        data: to_embeddable_json(data),
                        info: Some(client_info(who)),
                        offset: 0,
                        tags: [("event".to_owned(), "typing".to_owned())].into(),
                    })
                });
            }
            Event::News {
                user,
                news,
                is_quiet,
                summary,
            } => {
                let channels = self.channels.lock();
                if let Some(listeners) = channels.get(&*[PERSONAL_PREFIX, user].concat()) {
                    let news = Arc::new(PersonalNews {
                        news: news.clone(),
                        is_quiet,
                        summary: summary.cloned(),
                    });
                    for (_, mailbox) in listeners.values() {
                        mailbox.post(MailboxItem::News(news.clone()));
                    }
                }
            }
            Event::Queue(name) => {
                if let Some((channel, listeners)) = self.channels.lock().get_key_value(name) {
                    end_subscriptions(channel, listeners, UnsubscribeReason::Denied);
                }
                store.close_topic(name);
            }
            Event::NewsLost => {
                let channels = self.channels.lock();
                for (channel, listeners) in channels
                    .iter()
                    .filter(|(name, _)| name.starts_with(PERSONAL_PREFIX))
                {
                    end_subscriptions(channel, listeners, UnsubscribeReason::Resubscribe);
                }
            }
            Event::Stale => {
                let sockets = self.sockets.lock();
                if !sockets.is_empty() {
                    tracing::warn!("closing the sockets of users, because {NOT_CURRENT}");
                }
                for (_, mailbox) in sockets.values() {
                    mailbox.close(Refusal::NOT_CURRENT);
                }
            }
            Event::Removal => {
                for (admission, mailbox) in self.sockets.lock().values() {
                    if store.is_removed(admission) {
                        mailbox.close(Refusal::USER_REMOVED);
                    }
                }
            }
        }
    }

    /// Posts an event, which is encoded at most once for each codec.
    fn push(
        &self,
        channel: &str,
        hears: WantedEvents,
        except: Option<&SocketIdentity>,
        event: impl Fn() -> PushEvent,
    ) {
        let (channels, mut frames) = (self.channels.lock(), [None, None]);
        let Some(listeners) = channels.get(channel) else {
            return;
        };
        for (_, (who, mailbox)) in listeners.range((hears, 0)..) {
            if except.is_none_or(|sender| sender.client != who.client) {
                let encode = || mailbox.codec.encode(&Reply::push(channel, event()));
                mailbox.post(MailboxItem::Frame(
                    frames[mailbox.codec as usize].get_or_insert_with(encode).clone(),
                ));
            }
        }
    }
}

fn end_subscriptions(channel: &Arc<str>, listeners: &Listeners, ending: UnsubscribeReason) {
    for (_, mailbox) in listeners.values() {
        mailbox.post(MailboxItem::End(channel.clone(), ending));
    }
}

/// Makes text from another process safe to embed in a JSON frame. Valid JSON stays JSON; other text becomes a JSON
/// string.
fn to_embeddable_json(json: &str) -> Vec<u8> {
    Payload::from_record_body(json.as_bytes(), "", None)
        .1
        .data(Codec::Json)
}

pub(super) fn client_info(who: &SocketIdentity) -> ClientInfo {
    ClientInfo {
        user: who.user.clone(),
        client: who.client.clone(),
        conn_info: who.info.as_deref().map(to_embeddable_json).unwrap_or_default(),
    }
}

impl RegisteredSocket {
    /// Checks that a further token of the socket's user is newer than the user's last removal. No node is asked, because
    /// a later removal closes the socket.
    pub(super) fn check_token_time(&self, store: &Store, issued_s: Option<i64>) -> Result<(), Refusal> {
        let admission = self
            .roster
            .sockets
            .lock()
            .get(&self.id)
            .map(|(admission, _)| *admission);
        (admission.filter(|admission| admission.covers(issued_s) && !store.is_removed(admission)))
            .map(drop)
            .ok_or(Refusal::USER_REMOVED)
    }

    /// Registers the socket to be closed when its user is removed, or when removals are overdue. Closes it at once if
    /// that has happened since `admission` was granted.
    pub(super) fn watch_user_removal(&self, store: &Store, admission: Admission, mailbox: &Arc<Mailbox>) {
        self.roster
            .sockets
            .lock()
            .insert(self.id, (admission, mailbox.clone()));
        if store.is_removed(&admission) {
            mailbox.close(Refusal::USER_REMOVED);
        } else if store.is_stale() {
            mailbox.close(Refusal::NOT_CURRENT);
        }
    }
}

impl Drop for RegisteredSocket {
    fn drop(&mut self) {
        self.roster.sockets.lock().remove(&self.id);
        self.roster.figures.sockets.fetch_sub(1, Relaxed);
        if self.account.sockets.fetch_sub(1, Relaxed) == 1 {
            self.roster.figures.users.fetch_sub(1, Relaxed);
        }
    }
}

impl Listener {
    pub(super) fn wanted_events(&self) -> WantedEvents {
        self.key.0
    }

    pub(super) fn start(&self, user: &User, mailbox: &Arc<Mailbox>) {
        let mut channels = self.roster.channels.lock();
        channels
            .entry(self.channel.clone())
            .or_default()
            .insert(self.key, (user.who(), mailbox.clone()));
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        self.account.subscriptions.fetch_sub(1, Relaxed);
        self.roster.figures.subscriptions.fetch_sub(1, Relaxed);
        let mut channels = self.roster.channels.lock();
        if let Some(listeners) = channels.get_mut(&self.channel) {
            listeners.remove(&self.key);
            if listeners.is_empty() {
                channels.remove(&self.channel);
            }
        }
    }
}

//! Tracks who is connected to this gateway, and to which channels. Also routes events to their sockets, except for
//! records.

use std::{
    collections::{BTreeMap, HashMap},
    hash::{BuildHasher as _, RandomState},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;
use tokio::time::Instant;
use wiber_client::witness::NOT_CURRENT;
use wiber_feeds::{AccessChange, SubscriptionAccess};
use wiber_protocol::chat::{calls::Changes, data::Data, rooms::Access};

use super::{
    limits::{Account, Limits},
    mailbox::{Mailbox, MailboxItem},
    news::PersonalNews,
    refusal::Refusal,
    rights::PERSONAL_PREFIX,
    store::Store,
    user::User,
    wire::reply::{ClientInfo, JoinOrLeave, Publication, PushEvent, Reply},
};
use crate::{
    app_figures::{AppFigures, Cause},
    people::{Admission, Event, Move, SocketIdentity},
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
type Listeners = BTreeMap<ListenerKey, Arc<Recipient>>;
/// The wanted events, a hash of the user's name, and a serial number.
type ListenerKey = (WantedEvents, u64, u64);

/// The part of a subscription that events reach.
pub(super) struct Recipient {
    who: Arc<SocketIdentity>,
    mailbox: Arc<Mailbox>,
    pub access: SubscriptionAccess,
    /// Until the client has its answer, a subscription gets only changes of its access.
    is_started: AtomicBool,
}

impl Recipient {
    fn change_access(&self, channel: &Arc<str>, log_index: u64, change: AccessChange) {
        self.access.change(log_index, change);
        self.mailbox.post(MailboxItem::Review(channel.clone()));
    }

    /// Returns whether the subscription gets the events that `user` causes. A blocked person gets only their own.
    fn hears_of(&self, user: &str) -> bool {
        let is_permitted =
            |access| !matches!(access, Access::ByToken { is_blocked: true, .. }) || self.who.user == user;
        self.is_started.load(Relaxed) && self.access.current().is_ok_and(is_permitted)
    }
}

pub(super) struct Roster {
    pub limits: Limits,
    pub figures: Arc<AppFigures>,
    accounts: Mutex<HashMap<String, Arc<Account>>>,
    sockets: Mutex<HashMap<u64, (Admission, Arc<Mailbox>)>>,
    channels: Mutex<HashMap<Arc<str>, Listeners>>,
    hasher: RandomState,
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
    pub recipient: Arc<Recipient>,
    key: ListenerKey,
}

impl Roster {
    pub(super) fn new(limits: Limits, figures: Arc<AppFigures>) -> Self {
        Self {
            limits,
            figures,
            accounts: Mutex::default(),
            sockets: Mutex::default(),
            channels: Mutex::default(),
            hasher: RandomState::new(),
            last_id: 0.into(),
        }
    }

    /// Registers a socket of `user`, or refuses it if the user has too many.
    pub(super) fn register_socket(self: &Arc<Self>, user: &str) -> Result<RegisteredSocket, Refusal> {
        let mut accounts = self.accounts.lock();
        let account = accounts
            .entry(user.to_owned())
            .or_insert_with(|| Account::new(self.limits, Instant::now()).into());
        let mut socket_ids = account.socket_ids.lock();
        if socket_ids.len() >= self.limits.sockets as usize {
            drop(socket_ids);
            self.find_dead_sockets(account, None);
            return Err(Refusal::TOO_MANY_SOCKETS);
        }
        let id = self.last_id.fetch_add(1, Relaxed);
        socket_ids.push(id);
        if socket_ids.len() == 1 {
            self.figures.users.fetch_add(1, Relaxed);
        }
        self.figures.sockets.fetch_add(1, Relaxed);
        Ok(RegisteredSocket {
            roster: self.clone(),
            account: account.clone(),
            id,
        })
    }

    /// Pings the sockets of a user who has met a limit, except for the `refused` one. A phone that changes its network
    /// leaves a dead socket behind, which would keep its place and its subscriptions until a regular ping fails.
    fn find_dead_sockets(&self, account: &Account, refused: Option<&Arc<Mailbox>>) {
        if !account.try_urgent_ping(Instant::now()) {
            return;
        }
        let ids = account.socket_ids.lock().clone();
        let sockets = self.sockets.lock();
        for (_, mailbox) in ids.iter().filter_map(|id| sockets.get(id)) {
            if refused.is_none_or(|refused| !Arc::ptr_eq(refused, mailbox)) {
                mailbox.request_ping();
            }
        }
    }

    /// Registers a subscription of `user`, or refuses it if the user has too many. The subscription gets events once
    /// [`Listener::start`] is called.
    pub(super) fn register_listener(
        self: &Arc<Self>,
        user: &User,
        mailbox: &Arc<Mailbox>,
        channel: &str,
        hears: WantedEvents,
    ) -> Result<Listener, Refusal> {
        let max = self.limits.subscriptions;
        let counted = user
            .account
            .subscriptions
            .try_update(Relaxed, Relaxed, |count| (count < max).then(|| count + 1));
        if counted.is_err() {
            self.find_dead_sockets(&user.account, Some(mailbox));
            // The error is temporary, because a retry succeeds once the dead sockets are closed.
            return Err(Refusal::too_fast(
                Cause::Subscriptions,
                &format!("a user has {max} subscriptions"),
            ));
        }
        self.figures.subscriptions.fetch_add(1, Relaxed);
        let recipient = Arc::new(Recipient {
            who: user.who(),
            mailbox: mailbox.clone(),
            access: SubscriptionAccess::default(),
            is_started: false.into(),
        });
        let (channel, key) = (
            Arc::<str>::from(channel),
            (
                hears,
                self.hasher.hash_one(user.name()),
                self.last_id.fetch_add(1, Relaxed),
            ),
        );
        self.channels
            .lock()
            .entry(channel.clone())
            .or_default()
            .insert(key, recipient.clone());
        Ok(Listener {
            roster: self.clone(),
            account: user.account.clone(),
            channel,
            recipient,
            key,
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
        match *event {
            Event::Moved {
                channel,
                who,
                direction,
                only_for,
            } => {
                self.push(channel, WantedEvents::Joins, who, only_for, || {
                    let info = Some(client_info(who));
                    match direction {
                        Move::Join => PushEvent::Join(JoinOrLeave { info }),
                        Move::Leave => PushEvent::Leave(JoinOrLeave { info }),
                    }
                });
            }
            Event::Typing { channel, who, data } => {
                self.push(channel, WantedEvents::Typing, who, None, || {
                    PushEvent::Pub(Publication {
                        data: to_embeddable_json(data),
                        info: Some(client_info(who)),
                        offset: 0,
                        tags: [("event".to_owned(), "typing".to_owned())].into(),
                    })
                });
            }
            Event::News(page) => {
                if page.lost {
                    store.room_followers.forget_all();
                }
                self.change_access(page);
                store
                    .room_followers
                    .apply(page, |user, news| self.tell(user, || news.into()));
                store
                    .room_followers
                    .tell_of_conversations(page, |user, news| self.tell(user, news));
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

    /// Tells the subscriptions how a page of news changes their access.
    fn change_access(&self, page: &Changes) {
        let channels = self.channels.lock();
        let change_all = |name: &str, log_index, change| {
            if let Some((channel, listeners)) = channels.get_key_value(name) {
                for each in listeners.values() {
                    each.change_access(channel, log_index, change);
                }
            }
        };
        for name in &page.queues {
            change_all(name, u64::MAX, AccessChange::Set(Access::Outsider));
        }
        if page.lost {
            for name in channels
                .keys()
                .filter(|name| page.has_rooms || name.starts_with(PERSONAL_PREFIX))
            {
                change_all(name, u64::MAX, AccessChange::Unknown);
            }
        }
        for event in &page.events {
            for (user, change) in AccessChange::of(&event.change) {
                let Some(user) = user else {
                    change_all(&event.topic, event.log_index, change);
                    continue;
                };
                let Some(listeners) = channels.get(&event.topic) else {
                    continue;
                };
                let hash = self.hasher.hash_one(user);
                let of_user = [WantedEvents::News, WantedEvents::Typing, WantedEvents::Joins]
                    .into_iter()
                    .flat_map(|hears| listeners.range((hears, hash, 0)..=(hears, hash, u64::MAX)));
                for (_, each) in of_user.filter(|(_, each)| each.who.user == user) {
                    each.change_access(&event.topic, event.log_index, change);
                }
            }
        }
    }

    /// Posts news to a user's personal channel.
    fn tell(&self, user: &str, news: impl FnOnce() -> PersonalNews) {
        if let Some(listeners) = self.channels.lock().get(&*[PERSONAL_PREFIX, user].concat()) {
            let news = Arc::new(news());
            for each in listeners.values().filter(|each| each.is_started.load(Relaxed)) {
                each.mailbox.post(MailboxItem::News(news.clone()));
            }
        }
    }

    /// Posts an event that `cause` has caused, and encodes it at most once for each codec. A socket does not get its own
    /// typing. With `only_for`, only that user gets the event.
    fn push(
        &self,
        channel: &str,
        hears: WantedEvents,
        cause: &SocketIdentity,
        only_for: Option<&str>,
        event: impl Fn() -> PushEvent,
    ) {
        let (channels, mut frames) = (self.channels.lock(), [None, None]);
        let Some(listeners) = channels.get(channel) else {
            return;
        };
        for (_, each) in listeners.range((hears, 0, 0)..) {
            if (hears != WantedEvents::Typing || cause.client != each.who.client)
                && only_for.is_none_or(|user| each.who.user == user)
                && each.hears_of(&cause.user)
            {
                let (mailbox, codec) = (&each.mailbox, each.mailbox.codec);
                let encode = || codec.encode(&Reply::push(channel, event()));
                mailbox.post(MailboxItem::Frame(
                    frames[codec as usize].get_or_insert_with(encode).clone(),
                ));
            }
        }
    }
}

/// Makes text from another process safe to embed in a JSON frame. Valid JSON stays JSON; other text becomes a JSON
/// string.
fn to_embeddable_json(json: &str) -> Vec<u8> {
    Data::from_body(json.as_bytes(), "", None, None)
        .to_json()
        .into_owned()
        .into()
}

pub(super) fn client_info(who: &SocketIdentity) -> ClientInfo {
    ClientInfo {
        user: who.user.clone(),
        client: who.client.clone(),
        conn_info: who.info.as_deref().map_or_default(to_embeddable_json),
    }
}

impl RegisteredSocket {
    /// Returns whether a further token of the socket's user is newer than the user's last removal. No node is asked, because
    /// a later removal closes the socket.
    pub(super) fn is_after_removal(&self, store: &Store, issued_s: Option<i64>) -> bool {
        let admission = self
            .roster
            .sockets
            .lock()
            .get(&self.id)
            .map(|(admission, _)| *admission);
        admission.is_some_and(|admission| admission.covers(issued_s) && !store.is_removed(&admission))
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
        let mut socket_ids = self.account.socket_ids.lock();
        socket_ids.retain(|id| *id != self.id);
        if socket_ids.is_empty() {
            self.roster.figures.users.fetch_sub(1, Relaxed);
        }
    }
}

impl Listener {
    pub(super) fn wanted_events(&self) -> WantedEvents {
        self.key.0
    }

    pub(super) fn start(&self) {
        self.recipient.is_started.store(true, Relaxed);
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

//! The state of an application's users that all gateways of a cluster share: changes to their conversations (called
//! *news*), removed users, and which users are present or typing. The number of connections to the nodes does not
//! depend on the number of users.

mod lookup;
mod presence;

use std::{
    collections::{HashMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::{Instant, sleep, timeout_at},
};
use wiber_client::{Client, Relay, RelayEvent, calls::CallError, witness::Witness};
use wiber_feeds::{NewsEvent, NewsPage, follow_news};
use wiber_protocol::{
    chat::{
        calls::{Request, Response, UnreadQuery},
        people::Removal,
        rooms::{ParticipantPage, RoomChange, RoomEvent},
    },
    denial,
    gateway::UserOutage,
};

use self::presence::{NoticeKind, Presence, Seat};
pub(crate) use self::{lookup::PresenceLookup, presence::SocketIdentity};

/// Changes to presence are batched for this long.
const BATCH_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of presence frames that are sent per round. This limits presence traffic to 6 MB a second. Further
/// changes wait for the next round.
const FRAMES_PER_ROUND: usize = 4;
/// How long a user waits for the first contact between this gateway and the cluster, and for the check of removals.
const START_TIMEOUT: Duration = Duration::from_secs(3);

/// Each socket of a user is present in this channel, so that every gateway knows who is online. No client can name the
/// channel, because it has a space.
const ONLINE_CHANNEL: &str = "all sockets";

/// An event that the gateway forwards to its sockets, if it concerns any of them.
#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    /// Conversations, rooms or blocks have changed, topics have become queues, or news were lost.
    News(&'a NewsPage),
    /// Some users were removed. Call [`People::is_removed`] to check a particular user.
    Removal,
    /// News and removals are overdue, so all users must look for another gateway.
    Stale,
    /// A socket has joined or left. A block makes it do so `only_for` the blocked person.
    Moved {
        channel: &'a str,
        who: &'a SocketIdentity,
        direction: Move,
        only_for: Option<&'a str>,
    },
    Typing {
        channel: &'a str,
        who: &'a SocketIdentity,
        data: &'a str,
    },
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Move {
    Join,
    Leave,
}

impl<'a> From<&'a (Seat, NoticeKind)> for Event<'a> {
    fn from((seat, kind): &'a (Seat, NoticeKind)) -> Self {
        let channel = &*seat.channel;
        let who = &*seat.who;
        let direction = match kind {
            NoticeKind::Join => Move::Join,
            NoticeKind::Leave => Move::Leave,
            NoticeKind::Typing(data) => return Event::Typing { channel, who, data },
        };
        Event::Moved {
            channel,
            who,
            direction,
            only_for: None,
        }
    }
}

/// The result of `People::admit`: proof that a user's token was issued after the user's last removal.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Admission {
    key: [u8; 16],
    removed_ms: i64,
}

impl From<&Removal> for Admission {
    fn from(removal: &Removal) -> Self {
        let hash = blake3::hash(removal.key.as_bytes());
        Self {
            key: std::array::from_fn(|at| hash.as_bytes()[at]),
            removed_ms: removal.at_ms,
        }
    }
}

impl Admission {
    /// Returns whether a token of the user that was issued at `iat_s` is newer than the last removal.
    pub(crate) fn covers(&self, iat_s: Option<i64>) -> bool {
        self.removed_ms == 0 || iat_s.is_some_and(|iat_s| iat_s.saturating_mul(1_000) > self.removed_ms)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAdmitted {
    Removed,
    /// No up-to-date node has answered, so it is unknown whether the user was removed.
    Unavailable,
}

/// The gateway's view of an application's users: conversation changes, removals and presence. Dropping it ends its
/// tasks.
pub(crate) struct People {
    shared: Arc<Shared>,
    _tasks: JoinSet<()>,
}

struct Shared {
    client: Client,
    /// When each user was removed, for the removals since this gateway started. The map stays bounded, because the
    /// cluster limits the number of removed users.
    removals: Mutex<HashMap<[u8; 16], i64>>,
    /// Whether the gateway has begun to follow changes to conversations. `admit` waits until this is true.
    follows_news: watch::Sender<bool>,
    /// The log index up to which the sink has got all news.
    news_index: watch::Sender<u64>,
    is_stale: AtomicBool,
    /// Why the last request for news has failed, if it has.
    failure: Mutex<Option<CallError>>,
    presence: Mutex<Presence>,
    /// The notices that were taken from `presence`, and that the sink has yet to get. Lock this before `presence`.
    pending_notices: Mutex<VecDeque<(Seat, NoticeKind)>>,
    presence_changed: Notify,
    presence_caught_up: Notify,
}

/// A user's socket. A gateway gets the presence and typing of other gateways only while it has any.
pub(crate) struct Attendance(Arc<Shared>);

impl Drop for Attendance {
    fn drop(&mut self) {
        self.0.presence.lock().remove_socket(Instant::now());
    }
}

/// A socket's presence in a channel. Dropping it leaves the channel.
pub(crate) struct PresenceGuard {
    shared: Arc<Shared>,
    number: u64,
}

impl PresenceGuard {
    /// Replaces what others see of the socket, without a leave or a join.
    pub(crate) fn update(&self, who: &Arc<SocketIdentity>) {
        self.shared.presence.lock().update(self.number, who);
        self.shared.presence_changed.notify_one();
    }
}

impl Drop for PresenceGuard {
    fn drop(&mut self) {
        self.shared.presence.lock().leave(self.number);
        self.shared.presence_changed.notify_one();
    }
}

type Sink = Arc<dyn Fn(Event<'_>) + Send + Sync>;

impl People {
    /// Starts the tasks. Only these tasks call `sink`, which may use [`People`], and must not block.
    pub(crate) fn start(
        client: Client,
        witness: Witness,
        uncounted: impl Fn(&NewsPage) -> Vec<UnreadQuery> + Send + Sync + 'static,
        sink: impl Fn(Event<'_>) + Send + Sync + 'static,
    ) -> Self {
        let shared = Arc::new(Shared {
            client,
            removals: Mutex::default(),
            is_stale: AtomicBool::new(false),
            failure: Mutex::default(),
            follows_news: watch::Sender::new(false),
            news_index: watch::Sender::new(0),
            presence: Mutex::new(Presence::new(rand::random())),
            pending_notices: Mutex::default(),
            presence_changed: Notify::new(),
            presence_caught_up: Notify::new(),
        });
        let (mut tasks, sink): (_, Sink) = (JoinSet::new(), Arc::new(sink));
        tasks.spawn(shared.clone().follow_news(witness, uncounted, sink.clone()));
        tasks.spawn(shared.clone().exchange_presence(sink));
        Self {
            shared,
            _tasks: tasks,
        }
    }

    /// Admits the user, unless the user was removed after the token was issued at `iat_s`. From this call on, the
    /// gateway is told of every change to a conversation and every removal of a user.
    pub(crate) async fn admit(&self, user: &str, iat_s: Option<i64>) -> Result<Admission, NotAdmitted> {
        let mut follows = self.shared.follows_news.subscribe();
        let until = Instant::now() + START_TIMEOUT;
        if timeout_at(until, follows.wait_for(|follows| *follows))
            .await
            .is_err()
        {
            return Err(NotAdmitted::Unavailable);
        }
        let call = Request::Removal(user.to_owned());
        let removal = Box::pin(self.shared.client.call(call, until, &mut 0, Response::removal))
            .await
            .map_err(|error| {
                tracing::debug!("cannot check whether a user was removed: {error}");
                NotAdmitted::Unavailable
            })?;
        let mut admission = Admission::from(&removal);
        admission.removed_ms = admission.removed_ms.max(self.removed_ms(&admission));
        admission
            .covers(iat_s)
            .then_some(admission)
            .ok_or(NotAdmitted::Removed)
    }

    /// Watches the log index up to which the sink has got all news.
    pub(crate) fn news_index(&self) -> watch::Receiver<u64> {
        self.shared.news_index.subscribe()
    }

    /// Sets [`wiber_protocol::chat::rooms::Participant::present`] in a page of a room.
    pub(crate) fn add_presence(&self, room: &str, page: &mut ParticipantPage) {
        let presence = self.shared.presence.lock();
        for participant in &mut page.participants {
            participant.present = Some(presence.has_user(room, &participant.user));
        }
    }

    /// Returns whether news and removals are [overdue](wiber_client::witness::STALE_AFTER).
    pub(crate) fn is_stale(&self) -> bool {
        self.shared.is_stale.load(SeqCst)
    }

    /// Returns why the gateway gets no news, and so admits nobody.
    pub(crate) fn outage(&self) -> Option<UserOutage> {
        match &*self.shared.failure.lock() {
            Some(CallError::Rejected(failure)) if denial::is_any(&failure.line) => Some(UserOutage::Rights),
            failure => (failure.is_some() || self.is_stale()).then_some(UserOutage::Unavailable),
        }
    }

    /// Returns whether the user has been removed since `admission` was granted.
    pub(crate) fn is_removed(&self, admission: &Admission) -> bool {
        self.removed_ms(admission) > admission.removed_ms
    }

    fn removed_ms(&self, admission: &Admission) -> i64 {
        self.shared
            .removals
            .lock()
            .get(&admission.key)
            .copied()
            .unwrap_or(0)
    }

    /// Counts a socket. The gateway's first sockets wait until it knows who is present at the other gateways.
    pub(crate) async fn attend(&self) -> Attendance {
        let caught_up = self.shared.presence_caught_up.notified();
        if self.shared.presence.lock().add_socket(Instant::now()) {
            self.shared.presence_changed.notify_one();
        }
        let attendance = Attendance(self.shared.clone());
        if self.shared.presence.lock().is_catching_up() {
            caught_up.await;
        }
        attendance
    }

    pub(crate) fn join(&self, channel: &str, who: &Arc<SocketIdentity>) -> PresenceGuard {
        let number = self.shared.presence.lock().join(channel, who);
        self.shared.presence_changed.notify_one();
        PresenceGuard {
            shared: self.shared.clone(),
            number,
        }
    }

    /// Shows the user of a socket as online.
    pub(crate) fn mark_online(&self, user: &str) -> PresenceGuard {
        let who = SocketIdentity {
            user: user.to_owned(),
            client: String::new(),
            info: None,
        };
        self.join(ONLINE_CHANNEL, &Arc::new(who))
    }

    /// Returns the sockets that are in `channel`, across all gateways.
    pub(crate) fn presence(&self, channel: &str) -> Vec<Arc<SocketIdentity>> {
        self.shared.presence.lock().present_in(channel)
    }

    /// Returns the numbers of sockets and of users in `channel`, across all gateways.
    pub(crate) fn presence_counts(&self, channel: &str) -> [usize; 2] {
        self.shared.presence.lock().counts(channel)
    }

    pub(crate) fn typing(&self, channel: &str, who: &Arc<SocketIdentity>, data: &str) {
        self.shared.presence.lock().typing(channel, who, data);
        self.shared.presence_changed.notify_one();
    }
}

impl Shared {
    async fn follow_news(
        self: Arc<Self>,
        witness: Witness,
        uncounted: impl Fn(&NewsPage) -> Vec<UnreadQuery> + Sync,
        sink: Sink,
    ) {
        let (has_users, mut failures) = (|| self.presence.lock().has_sockets(), 0_u64);
        let handle = |event| match event {
            NewsEvent::Page(page) => {
                (*self.failure.lock(), failures) = (None, 0);
                self.follows_news.send_replace(true);
                self.dispatch_news(&page, &sink);
            }
            NewsEvent::Failed(error) => {
                failures += 1;
                // Warn only at the second failure, because a single failure is normal while the nodes start or elect a
                // leader.
                if failures == 2 {
                    tracing::warn!("users cannot connect, and get no news of their conversations: {error}");
                }
                *self.failure.lock() = Some(error);
            }
            NewsEvent::Stale(is_stale) => {
                self.is_stale.store(is_stale, SeqCst);
                if is_stale {
                    sink(Event::Stale);
                }
            }
            NewsEvent::Rewound => {
                self.removals.lock().clear();
                self.news_index.send_replace(0);
            }
        };
        follow_news(&self.client, &witness, has_users, uncounted, handle).await;
    }

    fn dispatch_news(&self, page: &NewsPage, sink: &Sink) {
        for Admission { key, removed_ms } in page.removals.iter().map(Admission::from) {
            let mut removals = self.removals.lock();
            let known = removals.entry(key).or_default();
            *known = removed_ms.max(*known);
        }
        if !page.removals.is_empty() {
            sink(Event::Removal);
        }
        if page.lost {
            tracing::warn!("this gateway has missed news of conversations; its users will list them again");
        }
        let is_block = |change: &RoomChange| matches!(change, RoomChange::Block { .. });
        if page.events.iter().any(|event| is_block(&event.change)) {
            self.dispatch_with_blocks(page, sink);
        } else {
            sink(Event::News(page));
        }
        self.news_index.send_replace(page.next.log_index);
    }

    /// A blocked person hears nothing of the blocker. So the blocker's sockets leave just before a block takes effect, and
    /// join just after its end.
    fn dispatch_with_blocks(&self, page: &NewsPage, sink: &Sink) {
        let mut pending_notices = self.pending_notices.lock();
        let mut presence = self.presence.lock();
        pending_notices.extend(presence.take_notices());
        let present = |event: &RoomEvent| match event.change {
            RoomChange::Block { .. } => presence.present_in(&event.topic),
            _ => Vec::new(),
        };
        let sockets: Vec<_> = page.events.iter().map(present).collect();
        drop(presence);
        let dispatch = |wanted: Move| {
            for (event, sockets) in page.events.iter().zip(&sockets) {
                if let RoomChange::Block {
                    blocker,
                    blocked,
                    holds,
                } = &event.change
                    && *holds == (wanted == Move::Leave)
                {
                    for who in sockets.iter().filter(|who| who.user == **blocker) {
                        sink(Event::Moved {
                            channel: &event.topic,
                            who,
                            direction: wanted,
                            only_for: Some(blocked),
                        });
                    }
                }
            }
        };
        // The block would swallow an earlier leave that still waits.
        for notice in pending_notices.drain(..) {
            sink((&notice).into());
        }
        dispatch(Move::Leave);
        sink(Event::News(page));
        dispatch(Move::Join);
    }

    /// Passes the oldest notice to `sink`. Returns whether there was one.
    fn dispatch_notice(&self, sink: &Sink) -> bool {
        let mut pending_notices = self.pending_notices.lock();
        let Some(notice) = pending_notices.pop_front() else {
            return false;
        };
        sink((&notice).into());
        true
    }

    async fn exchange_presence(self: Arc<Self>, sink: Sink) {
        let (mut relay, mut next_round) = (self.client.relay(), Instant::now());
        let mut timer = std::pin::pin!(sleep(Duration::ZERO));
        loop {
            let now = Instant::now();
            if now >= next_round && self.send_presence(&mut relay, now) {
                next_round = now + BATCH_INTERVAL;
            }
            self.pending_notices
                .lock()
                .extend(self.presence.lock().take_notices());
            while self.dispatch_notice(&sink) {
                tokio::task::consume_budget().await;
            }
            // This follows the notices, so that the first users get no joins of those who were present before them.
            if self.presence.lock().finish_catching_up(now) {
                self.presence_caught_up.notify_waiters();
            }
            let due = self.presence.lock().next_due(now).max(next_round);
            timer.as_mut().reset(due);
            tokio::select! {
                (node, event) = relay.next_event() => match event {
                    RelayEvent::Connected => self.presence.lock().announce(),
                    RelayEvent::Disconnected => self.presence.lock().lose_node(node),
                    RelayEvent::Text(text) => match serde_json::from_str(&text) {
                        Ok(frame) => self.presence.lock().receive(node, frame, Instant::now()),
                        Err(error) => tracing::debug!("a relayed text is no frame of presence: {error}"),
                    },
                },
                () = self.presence_changed.notified() => {}
                () = &mut timer => {}
            }
        }
    }

    /// Sends the beacon and the numbered frames that are due. Returns whether there was a numbered one.
    fn send_presence(&self, relay: &mut Relay, now: Instant) -> bool {
        let mut send = |route, frame| {
            let result = match route {
                Some(node) => relay.send_through(node, frame),
                None => relay.send(frame),
            };
            if let Err(error) = result {
                tracing::warn!("a frame of presence was not sent: {error}");
            }
        };
        let (mut presence, mut has_sent) = (self.presence.lock(), false);
        presence.expire(now);
        if let Some(beacon) = presence.next_beacon(now) {
            send(None, beacon);
        }
        for _ in 0..FRAMES_PER_ROUND {
            let Some(frame) = presence.next_frame(now) else {
                break;
            };
            send(presence.choose_route(now), frame);
            has_sent = true;
        }
        has_sent
    }
}

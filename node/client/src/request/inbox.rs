//! The subscription that receives the replies to a client's requests. The first request starts it.
//!
//! If the cluster is replaced, the client must read the inbox topic from the beginning. A changed cluster id normally
//! reveals this, but nodes of the first release report no id. So after a reconnect, the client also checks whether the
//! inbox topic has become shorter.

use std::{
    collections::{BTreeMap, HashMap},
    sync::{Arc, Mutex, PoisonError},
};

use tokio::{
    sync::{OnceCell, oneshot, watch},
    time::{Instant, sleep, timeout_at},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    denial,
    line::{HEADER_CORRELATION_ID, RecordDetails, SubscribeStart},
};

use super::RequestError;
use crate::{
    Inner,
    read::{Read, ReadFrom},
    subscribe::{Subscribe, Subscription, SubscriptionEvent},
};

/// A client's inbox. It must not be a field of [`Inner`]: its task holds a reference to [`Inner`], so the two would
/// keep each other alive.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    open: OnceCell<OpenInbox>,
}

/// The subscription to the inbox, and the requests that wait for a reply.
#[derive(Debug)]
pub(super) struct OpenInbox {
    pub(super) topic: String,
    waiting: WaitingRequests,
    /// `Ok` after the first successful connection. Before that, the latest connection errors.
    ready: watch::Receiver<Result<(), String>>,
    _task: AbortOnDropHandle<()>,
}

/// The requests that wait for a reply, by correlation id. Dropping a [`PendingRequest`] removes its request.
type WaitingRequests = Arc<Mutex<HashMap<String, oneshot::Sender<RecordDetails>>>>;

impl Inbox {
    /// Starts the subscription to the inbox if necessary, and waits until it is ready.
    pub(super) async fn open(&self, client: &Arc<Inner>, until: Instant) -> Result<&OpenInbox, RequestError> {
        let open = self.open.get_or_init(async || OpenInbox::new(client)).await;
        let mut ready = open.ready.clone();
        let is_denial = |reason: &String| denial::is_any(reason);
        let is_ready = timeout_at(
            until,
            ready.wait_for(|ready| ready.as_ref().err().is_none_or(is_denial)),
        )
        .await
        .is_ok_and(|waited| waited.is_ok_and(|ready| ready.is_ok()));
        if is_ready {
            return Ok(open);
        }
        let reason = open.ready.borrow().clone().err().unwrap_or_default();
        Err(RequestError::NoInbox(reason))
    }
}

impl OpenInbox {
    fn new(client: &Arc<Inner>) -> Self {
        let topic = match client.outside.user_name() {
            Some(user) => format!("_inbox.{user}.{:x}", client.producer & 0xf),
            None => format!("_inbox.{:02x}", client.producer & 0xff),
        };
        let waiting = WaitingRequests::default();
        let (tell_ready, ready) = watch::channel(Err("no answer in time".to_owned()));
        let task = ReplyDispatcher {
            client: Arc::clone(client),
            topic: topic.clone(),
            waiting: Arc::clone(&waiting),
            ready: tell_ready,
        };
        Self {
            topic,
            waiting,
            ready,
            _task: AbortOnDropHandle::new(tokio::spawn(task.run())),
        }
    }

    /// Registers a request with the correlation id `id`. The returned value receives the reply.
    pub(super) fn wait_for(&self, id: &str) -> PendingRequest {
        let (sender, receiver) = oneshot::channel();
        lock(&self.waiting).insert(id.to_owned(), sender);
        PendingRequest {
            id: id.to_owned(),
            waiting: Arc::clone(&self.waiting),
            receiver,
        }
    }
}

/// Locks the map of waiting requests. Ignores a poisoned lock, because no code panics while it holds the lock.
fn lock(
    waiting: &Mutex<HashMap<String, oneshot::Sender<RecordDetails>>>,
) -> std::sync::MutexGuard<'_, HashMap<String, oneshot::Sender<RecordDetails>>> {
    waiting.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The task that reads the inbox, and passes each reply to the request that waits for it. Drops replies that belong to
/// another client or that arrive too late.
struct ReplyDispatcher {
    client: Arc<Inner>,
    topic: String,
    waiting: WaitingRequests,
    ready: watch::Sender<Result<(), String>>,
}

impl ReplyDispatcher {
    async fn run(self) {
        let mut subscription = self.subscribe(SubscribeStart::New);
        // The latest connection error of each node. Errors are collected only until the first connection succeeds.
        let mut lost = BTreeMap::new();
        // After a reconnect: the offset where the subscription continued, until it has been checked. If the topic ends
        // before this offset, the topic was replaced.
        let mut unverified = None;
        loop {
            let event = tokio::select! {
                biased;
                event = subscription.next() => event,
                is_new_topic = self.ends_before(unverified.unwrap_or(0)), if unverified.is_some() => {
                    unverified = None;
                    if is_new_topic {
                        subscription = self.subscribe(SubscribeStart::Beginning);
                    }
                    continue;
                }
            };
            match event {
                SubscriptionEvent::Connected { next_offset, .. } => {
                    let is_first = self.ready.borrow().is_err();
                    unverified = (!is_first).then_some(next_offset);
                    self.ready.send_modify(|ready| *ready = Ok(()));
                }
                SubscriptionEvent::Record(record) => {
                    unverified = None;
                    let id = record.headers.get(HEADER_CORRELATION_ID);
                    let asked = id.and_then(|id| lock(&self.waiting).remove(id));
                    if let Some(asked) = asked {
                        let _ = asked.send(*record);
                    }
                }
                // The subscription reconnects by itself. Until it has connected once, keep the reason for each failure,
                // so that a request that times out can report it.
                SubscriptionEvent::Disconnected { reason } => {
                    unverified = None;
                    if self.ready.borrow().is_err() {
                        let node = reason.split(':').next().unwrap_or_default().to_owned();
                        lost.insert(node, reason);
                        let reasons: Vec<&str> = lost.values().map(String::as_str).collect();
                        let reason = subscription.denial().unwrap_or_else(|| reasons.join("; "));
                        self.ready.send_modify(|ready| *ready = Err(reason));
                    }
                }
                SubscriptionEvent::ConnectedAfter { .. }
                | SubscriptionEvent::Lagging { .. }
                | SubscriptionEvent::Skipped { .. } => {}
            }
        }
    }

    fn subscribe(&self, start: SubscribeStart) -> Subscription {
        Subscription::open(
            &self.client,
            &Subscribe::new(&self.topic).start(start),
            None,
            None,
        )
        .expect("an inbox's name is a valid topic name")
    }

    /// Returns true if the topic now ends before `next_offset`. The client had already reached that offset, so the
    /// topic must have been replaced. Retries until a read succeeds.
    async fn ends_before(&self, next_offset: u64) -> bool {
        let last = Read::new(&self.topic, ReadFrom::Last).limit(1);
        let mut backoff = self.client.backoff();
        loop {
            if let Ok(page) = self.client.read_page(&last).await {
                return page.high_watermark.saturating_add(1) < next_offset;
            }
            sleep(backoff.next()).await;
        }
    }
}

/// A request that waits for its reply. Dropping this value removes the request from the inbox.
pub(super) struct PendingRequest {
    id: String,
    waiting: WaitingRequests,
    receiver: oneshot::Receiver<RecordDetails>,
}

impl PendingRequest {
    /// Waits for the first reply. Cancel safe. Must not be called again after it has returned.
    pub(super) async fn reply(&mut self) -> RecordDetails {
        match (&mut self.receiver).await {
            Ok(reply) => reply,
            // This cannot happen: the sender is dropped only after it has sent a reply, or together with `self`.
            Err(_) => std::future::pending().await,
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        lock(&self.waiting).remove(&self.id);
    }
}

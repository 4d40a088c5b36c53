//! Answers the commands of one client in their order, and writes the output of its subscriptions in between.

mod compat;
mod follow;
mod groups;
mod origin;
mod publishes;
mod reads;
mod steps;
mod subjects;
mod topics;
mod work;

use std::{collections::BTreeMap, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{io::AsyncWriteExt, sync::mpsc, task::AbortHandle, time::timeout};
use tokio_util::sync::CancellationToken;
use wiber_broker::{
    NOT_LOADED, Replica,
    budget::output::{Account, Charge, Room},
    platform::pauses::share_thread,
    read::own_writes::OwnWrites,
    rights::Rights,
};
use wiber_protocol::{clients::MAX_LISTED_SUBSCRIPTIONS, line::Reply};

use self::groups::Membership;
use super::{Clients, connection, subscription::Form};
use crate::socket::Output;

pub(super) use self::steps::{PublishStep, Step};

/// Output is written to the socket when it reaches this size in bytes, or when no command or page is waiting.
const FLUSH_BYTES: usize = 64 << 10;
/// A client counts as reading each time that it has taken this many bytes.
const PROGRESS_BYTES: usize = 128 << 10;
/// Maximum capacity that the output buffer keeps after a flush, in bytes.
const KEPT_OUT_BYTES: usize = 4 << 10;
/// Maximum number of pages that wait to be written to one client. At this limit, the client's subscriptions pause.
const PENDING_PAGES: usize = 2;
/// How long `SUB`, `HISTORY` and `GROUPS` wait for a node that is still starting.
const START_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of subscriptions of one connection. At this limit, a further subscription is refused.
const MAX_SUBSCRIPTIONS: usize = 1_024;

/// The error when the connection to the client is lost.
struct Disconnected;

impl From<std::io::Error> for Disconnected {
    fn from(_: std::io::Error) -> Self {
        Self
    }
}

/// Answers the commands of a client. Returns when the client sends no more commands and has all answers, or when the
/// connection is lost.
pub(super) async fn run(
    write: Output,
    steps: mpsc::Receiver<Step>,
    clients: Arc<Clients>,
    rights: Rights,
    address: Option<SocketAddr>,
    input_ended: CancellationToken,
) {
    let (pages, deliveries) = mpsc::channel(PENDING_PAGES);
    let account = Account::open(clients.broker.output());
    let mut responder = Responder {
        listed: clients.list(address, &rights, account.clone()),
        write,
        out: Vec::new(),
        clients,
        rights,
        address,
        input_ended,
        pages: Pages {
            queue: pages,
            account: account.clone(),
        },
        subscriptions: BTreeMap::new(),
        last_number: 0,
        own_writes: OwnWrites::default(),
    };
    let finished = tokio::select! {
        biased;
        finished = responder.answer_all(steps, deliveries) => finished,
        () = account.disconnected() => Err(Disconnected),
    };
    if finished.is_ok() {
        connection::close(responder.write).await;
    }
}

struct Responder {
    listed: super::register::Listed,
    write: Output,
    out: Vec<u8>,
    clients: Arc<Clients>,
    rights: Rights,
    /// The client's address, if it has one.
    address: Option<SocketAddr>,
    /// Cancelled when the client sends no more commands.
    input_ended: CancellationToken,
    pages: Pages,
    subscriptions: BTreeMap<(String, Form), Subscribed>,
    /// The number of this connection's newest subscription.
    last_number: u64,
    own_writes: OwnWrites,
}

/// A running subscription. Dropping it stops its task.
struct Subscribed {
    number: u64,
    task: AbortHandle,
    /// The group's name and this subscription's membership in the group. `None` for a subscription without a group.
    membership: Option<(String, Membership)>,
}

impl Drop for Subscribed {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// A page of output that a subscription sends to its connection.
pub(super) struct Delivery {
    pub key: (String, Form),
    pub number: u64,
    /// The lines to write, or `None` after a read error. Then the connection is closed, so that the client notices.
    pub page: Option<Arc<Vec<u8>>>,
    /// Whether the subscription ends with this page.
    pub last: bool,
    pub on_send: Option<OnSend>,
}

/// Runs when a page of a consumer group goes to the client. From then on, its delivery attempts are spent.
pub(super) type OnSend = Box<dyn FnOnce() + Send + Sync>;

/// The queue on which a connection's subscriptions send pages to its responder, and the budget that the pages count towards.
#[derive(Clone)]
pub(super) struct Pages {
    queue: mpsc::Sender<Queued>,
    account: Arc<Account>,
}

/// A page that counts towards the output budget while it waits.
type Queued = (Delivery, Charge);

impl Pages {
    /// Waits until the next page may be read. The result must be kept until the page is complete.
    pub(super) async fn room(&self) -> Room {
        share_thread().await;
        self.account.room_for_page().await
    }

    /// Returns `None` if the connection is closed.
    pub(super) async fn send(&self, delivery: Delivery) -> Option<()> {
        let charge = self
            .account
            .charge(delivery.page.as_deref().map_or(0, Vec::capacity));
        self.queue.send((delivery, charge)).await.ok()
    }
}

impl Responder {
    async fn answer_all(
        &mut self,
        mut steps: mpsc::Receiver<Step>,
        mut deliveries: mpsc::Receiver<Queued>,
    ) -> Result<(), Disconnected> {
        loop {
            share_thread().await;
            let step = tokio::select! {
                biased;
                step = steps.recv() => step,
                Some(delivery) = deliveries.recv() => {
                    self.deliver(delivery)?;
                    self.flush_if_idle(&steps, &deliveries).await?;
                    continue;
                }
            };
            if self.own_writes.has_changes()
                && step.as_ref().is_some_and(Step::reads_state)
                && let Some(replica) = self.clients.broker.replica()
            {
                self.flush().await?;
                self.own_writes.await_changes(&replica).await;
            }
            let before = (self.last_number, self.subscriptions.len());
            match step.map(|step| self.unless_forbidden(step)) {
                Some(Step::Publish(publish)) => self.publish(publish, &mut deliveries).await?,
                Some(Step::Line(line)) => self.out.extend_from_slice(&line),
                Some(Step::Sub { topic }) => self.sub(topic).await?,
                Some(Step::Subscribe(mut subscribe)) => match subscribe.member.take() {
                    Some(member) => self.subscribe_group(subscribe, member).await?,
                    None => self.subscribe(subscribe).await?,
                },
                Some(Step::Unsub { pattern }) => self.unsub(&pattern),
                Some(Step::History { topic, count }) => self.history(&topic, count).await?,
                Some(Step::Read(read)) => self.read(read).await?,
                Some(Step::Nack { topic, group, offset }) => self.nack(&topic, &group, offset).await,
                Some(Step::Groups { pattern }) => self.groups(pattern.as_deref()).await?,
                Some(Step::Topics {
                    pattern,
                    after,
                    limit,
                }) => {
                    self.topics(pattern.as_deref(), after.as_deref(), limit).await?;
                }
                Some(Step::Work(key, request)) => Box::pin(self.work(key, *request, &mut deliveries)).await?,
                Some(Step::Delayed { topic, after, limit }) => self.delayed(&topic, &after, limit).await?,
                Some(Step::Nodes) => self.nodes(),
                Some(Step::Origin { topic }) => self.origin(&topic),
                Some(Step::Quit) => {
                    Reply::Bye.write(&mut self.out);
                    return self.flush().await;
                }
                None => return self.flush().await,
            }
            if before != (self.last_number, self.subscriptions.len()) {
                self.list_subscriptions();
            }
            // A client that keeps sending commands must still get the records of its subscriptions.
            if let Ok(delivery) = deliveries.try_recv() {
                self.deliver(delivery)?;
            }
            self.flush_if_idle(&steps, &deliveries).await?;
        }
    }

    /// Adds a page to the output, unless its subscription has ended or was replaced.
    fn deliver(&mut self, (delivery, _charge): Queued) -> Result<(), Disconnected> {
        let is_current = self
            .subscriptions
            .get(&delivery.key)
            .is_some_and(|active| active.number == delivery.number);
        if is_current {
            self.check_running(&delivery.key.0)?;
            let page = delivery.page.as_ref().ok_or(Disconnected)?;
            self.out.extend_from_slice(page);
            self.listed.facts.lock().received += memchr::memchr_iter(b'\n', page).count() as u64;
            if let Some(on_send) = delivery.on_send {
                on_send();
            }
            if delivery.last {
                self.subscriptions.remove(&delivery.key);
                self.list_subscriptions();
            }
        }
        Ok(())
    }

    fn list_subscriptions(&self) {
        let names =
            self.subscriptions
                .iter()
                .map(|((pattern, _), subscribed)| match &subscribed.membership {
                    Some((group, _)) => format!("{pattern} in {group}"),
                    None => pattern.clone(),
                });
        let mut facts = self.listed.facts.lock();
        (facts.subscription_count, facts.subscriptions) =
            (names.len() as u64, names.take(MAX_LISTED_SUBSCRIPTIONS).collect());
    }

    async fn flush_if_idle(
        &mut self,
        steps: &mpsc::Receiver<Step>,
        deliveries: &mpsc::Receiver<Queued>,
    ) -> Result<(), Disconnected> {
        if self.out.len() >= FLUSH_BYTES || (steps.is_empty() && deliveries.is_empty()) {
            self.flush().await?;
        }
        Ok(())
    }

    async fn flush(&mut self) -> Result<(), Disconnected> {
        if !self.out.is_empty() {
            let account = &self.pages.account;
            let _charge = (self.out.capacity() > KEPT_OUT_BYTES).then(|| account.charge(self.out.capacity()));
            for part in self.out.chunks(PROGRESS_BYTES) {
                account.writing();
                self.write.write_all(part).await?;
            }
            self.write.flush().await?;
            account.written(self.out.len());
            self.out.clear();
            if self.out.capacity() > KEPT_OUT_BYTES {
                // The next connection then gets the same memory, which is still in the processor's cache.
                self.out = Vec::new();
            }
        }
        Ok(())
    }

    async fn await_caught_up(&mut self, replica: &Replica) -> Result<(), Disconnected> {
        if !replica.is_caught_up() {
            self.flush().await?;
            replica.await_caught_up().await;
        }
        Ok(())
    }

    /// Returns the replica. If this node does not serve clients now, answers `ERR unavailable` and returns `None`.
    fn replica(&mut self) -> Option<Arc<Replica>> {
        let serving = self.clients.broker.serving();
        serving
            .map_err(|reason| {
                Reply::Unavailable {
                    reason: &reason.to_string(),
                }
                .write(&mut self.out)
            })
            .ok()
    }

    /// Returns the replica. Waits up to [`START_TIMEOUT`] for a node that is still starting. If it is not ready by
    /// then, answers `ERR unavailable` and returns `None`.
    async fn replica_in_time(&mut self) -> Result<Option<Arc<Replica>>, Disconnected> {
        if self.clients.broker.replica().is_none() {
            self.flush().await?;
            // `replica` reports a node that is still starting.
            drop(timeout(START_TIMEOUT, self.clients.broker.loaded()).await);
        }
        Ok(self.replica())
    }

    /// Answers `NODES` from the membership that this node knows.
    fn nodes(&mut self) {
        match self.replica().map(|replica| replica.nodes()) {
            Some(Some(nodes)) => nodes.write(&mut self.out),
            Some(None) => Reply::Unavailable { reason: NOT_LOADED }.write(&mut self.out),
            None => {}
        }
    }

    /// Answers `UNSUB`: ends the subscriptions to `pattern`, whether they were started with `SUB` or with `SUBSCRIBE`.
    /// The client gets none of their records after the answer.
    fn unsub(&mut self, pattern: &str) {
        let before = self.subscriptions.len();
        self.subscriptions
            .retain(|(subscribed, _), _| subscribed != pattern);
        let reply = if self.subscriptions.len() < before {
            Reply::Unsubscribed { pattern }
        } else {
            Reply::NotSubscribed { pattern }
        };
        reply.write(&mut self.out);
    }

    fn can_subscribe(&mut self, key: &(String, Form)) -> bool {
        let is_allowed = self.subscriptions.len() < MAX_SUBSCRIPTIONS || self.subscriptions.contains_key(key);
        if !is_allowed {
            let text = format!("too_many_subscriptions a connection has at most {MAX_SUBSCRIPTIONS}");
            Reply::Refused { text: &text }.write(&mut self.out);
        }
        is_allowed
    }
}

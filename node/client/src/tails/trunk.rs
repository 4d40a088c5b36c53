//! A *trunk* is one connection that carries many subscriptions (*tails*). When its node fails or falls behind, they all
//! move to the next node together.

use std::{
    convert::Infallible,
    pin::pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::{
    sync::Notify,
    time::{Instant, sleep, sleep_until},
};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::position::PositionCommand;

use super::positions::{Positions, TailState};
use crate::{
    Inner,
    connection_error::ConnectionError,
    dialer::ConnectionPurpose,
    reasons::Reason,
    wire::Wire,
    witness::{Audit, AuditStep, Witness},
};

/// During an outage, the latest error is reported to the connection's subscriptions at this interval.
const REMINDER_INTERVAL: Duration = Duration::from_secs(5);
/// After reading this many bytes, the connection's task yields, so that the subscribers can process their records.
const YIELD_AFTER_BYTES: usize = 64 << 10;
/// An `UNSUB` waits up to this long for other commands, so that they wake the node only once.
const UNSUB_INTERVAL: Duration = Duration::from_millis(100);

pub(super) enum TailChange {
    Add(Arc<str>, Box<TailState>),
    Remove(Arc<str>, u64),
}

/// Subscriptions to add or remove, queued for the connection's task. There are at most two changes per subscription.
#[derive(Default)]
struct PendingChanges {
    waiting: Mutex<Vec<TailChange>>,
    added: Notify,
}

impl PendingChanges {
    fn waiting(&self) -> MutexGuard<'_, Vec<TailChange>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn apply(&self, positions: &mut Positions, audit: &mut Audit) {
        let changes = std::mem::take(&mut *self.waiting());
        for change in changes {
            match change {
                TailChange::Add(topic, followed) => {
                    positions.add(&topic, followed);
                    audit.forget_progress();
                }
                TailChange::Remove(topic, id) => positions.remove(&topic, id),
            }
        }
    }
}

/// One connection that carries many tails (subscriptions that follow a topic). Dropping this value closes it.
pub(super) struct Trunk {
    pub first_node: usize,
    changes: Arc<PendingChanges>,
    _task: AbortOnDropHandle<()>,
}

impl Trunk {
    pub(super) fn open(client: Arc<Inner>, witness: &Witness, first_node: usize) -> Self {
        let (changes, audit) = (
            Arc::<PendingChanges>::default(),
            Audit::new(witness, Instant::now()),
        );
        Self {
            _task: AbortOnDropHandle::new(tokio::spawn(run(client, first_node, changes.clone(), audit))),
            first_node,
            changes,
        }
    }

    pub(super) fn queue_change(&self, change: TailChange) {
        self.changes.waiting().push(change);
        self.changes.added.notify_one();
    }
}

/// The error that ended a connection, and the index of the node to try next, if a more up-to-date node is known.
struct LostConnection(ConnectionError, Option<usize>);

impl LostConnection {
    fn to_better_node(reason: &Reason, node: usize) -> Self {
        Self(ConnectionError::Refused(reason.to_string()), Some(node))
    }
}

impl From<ConnectionError> for LostConnection {
    fn from(error: ConnectionError) -> Self {
        Self(error, None)
    }
}

async fn run(client: Arc<Inner>, first_node: usize, changes: Arc<PendingChanges>, mut audit: Audit) {
    let (mut positions, mut backoff) = (Positions::default(), client.backoff());
    let (mut node, mut reminded_at) = (first_node, Instant::now());
    // At the start, try every node before telling the subscriptions about a connection failure. The first node was
    // chosen only to spread the load, and they have not lost a connection yet.
    let mut untold_attempts = client.nodes.count().saturating_sub(1);
    loop {
        let (began, target) = (Instant::now(), client.nodes.get(node));
        let mut connecting = pin!(Wire::connect(&client, &target, ConnectionPurpose::Reads));
        let connected = loop {
            tokio::select! {
                biased;
                () = sleep_until(audit.due_at()) => review(&mut audit, &mut positions),
                connected = &mut connecting => break connected,
            };
        };
        changes.apply(&mut positions, &mut audit);
        audit.reconnect(Instant::now());
        let Err(LostConnection(error, better)) = match connected {
            Ok(wire) => {
                untold_attempts = 0;
                positions.on_connected(&target.spec.id, wire.cluster.clone());
                receive_from_node(&client, node, wire, &changes, &mut positions, &mut audit).await
            }
            Err(_) if untold_attempts > 0 => {
                (untold_attempts, node) = (untold_attempts - 1, client.next_node_after(node));
                continue;
            }
            Err(error) => Err(error.into()),
        };
        audit.reconnect(Instant::now());
        let repeats = reminded_at.elapsed() >= REMINDER_INTERVAL;
        if repeats {
            reminded_at = Instant::now();
        }
        positions.on_disconnected(&client.prefix_node_name(node, &error.to_string()).into(), repeats);
        if began.elapsed() >= client.options.keepalive {
            backoff.reset();
        }
        // After a long-lived connection to another node ends, return to the first node. Always moving on to the next
        // node would gather all connections at one node during a rolling restart.
        let is_away = node != first_node && began.elapsed() >= client.options.attempt_timeout * 3;
        node = better.unwrap_or_else(|| {
            client
                .nodes
                .first_used_from(if is_away { first_node } else { node + 1 })
        });
        sleep(backoff.next()).await;
    }
}

fn review(audit: &mut Audit, positions: &mut Positions) -> Option<AuditStep> {
    let now = Instant::now();
    let step = audit.review(now);
    positions.tell_staleness(audit.is_stale(now), now);
    step
}

async fn receive_from_node(
    client: &Inner,
    node: usize,
    mut wire: Wire,
    changes: &PendingChanges,
    positions: &mut Positions,
    audit: &mut Audit,
) -> Result<Infallible, LostConnection> {
    let watch = |topic: Arc<str>| async move { client.await_newer_node(node, &topic, None, true).await };
    let (mut newer, mut watched_since) = (pin!(watch(positions.any_topic())), Instant::now());
    let mut added = pin!(changes.added.notified());
    let mut retry = pin!(sleep(Duration::ZERO));
    let mut unsub_due = pin!(sleep(Duration::ZERO));
    let mut review_due = pin!(sleep_until(audit.due_at()));
    let mut turn_bytes = 0;
    loop {
        if std::mem::take(&mut positions.is_urgent) {
            wire.queue_line(&std::mem::take(&mut positions.out));
        }
        tokio::select! {
            biased;
            () = &mut added => {
                added.set(changes.added.notified());
                changes.apply(positions, audit);
            }
            () = &mut review_due => {
                match review(audit, positions) {
                    Some(AuditStep::Ask) => wire.queue_line(&PositionCommand::Progress.line()),
                    Some(AuditStep::Move(current)) if let Some(better) = client.node_instead_of(node, current) => {
                        return Err(LostConnection::to_better_node(&Reason::behind_the_cluster(), better));
                    }
                    _ => {}
                }
                review_due.as_mut().reset(audit.due_at());
            }
            () = &mut retry, if positions.has_postponed => {
                retry.set(sleep(client.options.backoff_max));
                positions.subscribe_rest();
            }
            () = &mut unsub_due, if !positions.out.is_empty() => {
                unsub_due.set(sleep(UNSUB_INTERVAL));
                wire.queue_line(&std::mem::take(&mut positions.out));
            }
            line = wire.next() => {
                let line = line?;
                let text = str::from_utf8(&line).map_err(ConnectionError::NotUtf8)?;
                match audit.take_answer(text) {
                    // The node does not have every subscription yet, so its answer proves nothing.
                    Some(_) if positions.has_postponed => {}
                    Some(log_index) => _ = audit.reach(log_index, Instant::now()),
                    None => positions.handle_line(text)?,
                }
                turn_bytes += line.len();
                if line.starts_with(b"RECORD ") && watched_since.elapsed() >= client.options.keepalive / 2 {
                    newer.set(watch(positions.any_topic()));
                    watched_since = Instant::now();
                }
            }
            (reason, better) = &mut newer => return Err(LostConnection::to_better_node(&reason, better)),
        }
        if turn_bytes >= YIELD_AFTER_BYTES {
            turn_bytes = 0;
            tokio::task::yield_now().await;
        }
    }
}

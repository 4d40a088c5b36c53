//! A gateway's feeds, news and pages, with the gateway's own code, while a few people talk.
//!
//! Besides the nodes' faults, the gateway's links are cut or slow, and nodes are cut off from their peers. These faults
//! outlast [`BOUND`].

mod news;
mod paging;
mod readers;

use std::{
    collections::VecDeque,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};
use wiber_client::{Client, ClientOptions, Holding, Meter, Need, Room};
use wiber_feeds::{Budget, Feeds, Permit};

use super::{
    Program,
    outside::{LinkFault, Links, SimulatedOutside},
};
use crate::{clients::Clients, cluster::Cluster, count::Count, say, topic_names::CONVERSATIONS};

/// Within this time of a commit, a reader that keeps up has the record, or has been told that it is not current.
const BOUND: Duration = Duration::from_secs(15);
/// How long the faults last.
pub(crate) const FAULT_PHASE_DURATION: Duration = Duration::from_secs(45);
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// After the faults, every reader must be current within this time.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(15);

/// The newest offset of each of the [`CONVERSATIONS`].
type Ends = [u64; CONVERSATIONS.len()];

/// The feeds of a simulated gateway.
pub struct Gateway {
    pub client: Client,
    pub feeds: Arc<Feeds>,
    pub links: Links,
}

impl Gateway {
    /// Starts a gateway whose connections break only by the faults in [`Self::links`].
    pub fn steady(cluster: &Cluster) -> Self {
        let clients = Clients::without_tasks(cluster, 0);
        clients.winding_down.store(true, Relaxed);
        Self::start(&clients, 1)
    }

    pub(super) fn start(clients: &Clients, number: u64) -> Self {
        let mut outside = SimulatedOutside::new(clients, clients.dice("gateway", number));
        let links = outside.links.insert(Links::default()).clone();
        let config = &clients.cluster.hosts[0].config;
        let client = Client::within(Arc::new(outside), config, ClientOptions::default());
        Self {
            feeds: Feeds::start(client.clone()),
            client,
            links,
        }
    }

    /// Returns a budget without limits.
    pub fn budget() -> Arc<dyn Budget> {
        Arc::new(Unlimited)
    }
}

#[derive(Debug)]
struct Unlimited;

impl Meter for Unlimited {
    fn add(&self, _: Holding, _: usize) {}

    fn release(&self, _: Holding, _: usize) {}

    fn is_scarce(&self, _: Holding) -> bool {
        false
    }

    fn pause(&self) -> Option<BoxFuture<'_, ()>> {
        None
    }

    fn room(&self, _: Need) -> BoxFuture<'_, Room> {
        Box::pin(async { Box::new(()) as Room })
    }

    fn backoff_factor(&self) -> u32 {
        1
    }
}

impl Budget for Unlimited {
    fn acquire_catch_up_permit(&self) -> BoxFuture<'_, Permit<'_>> {
        Box::pin(async { Box::new(()) as Permit<'_> })
    }
}

/// The gateway, and what the oracle knows of the times of commits.
struct Watched {
    gateway: Gateway,
    program: Program,
    /// The ends at each check, back to the newest check that is at least [`BOUND`] ago.
    ends: Mutex<VecDeque<(Instant, Ends)>>,
}

/// Whether one reader must have the records that are older than [`BOUND`].
struct Duty {
    /// Since when the reader has kept up without being told that it is not current. `None` while it is told.
    since: Option<Instant>,
    /// When the faults ended.
    healed_at: Option<Instant>,
}

impl Duty {
    fn new() -> Self {
        Self {
            since: Some(Instant::now()),
            healed_at: None,
        }
    }

    /// Checks the bound for a reader that has all records up to `has`. Returns true once the faults have ended and the
    /// reader is current.
    fn check(&mut self, watched: &Watched, who: &str, has: &Ends) -> bool {
        let (due, newest) = {
            let ends = watched.ends.lock();
            let due = ends.front().filter(|(at, _)| at.elapsed() >= BOUND);
            (due.map(|(_, ends)| *ends), ends.back().map(|(_, ends)| *ends))
        };
        let has_all = |ends: &Ends| has.iter().zip(ends).all(|(has, end)| has >= end);
        if let Some(due) = due.filter(|_| self.since.is_some_and(|since| since.elapsed() >= BOUND)) {
            watched.program.world().count(Count::GatewayBound);
            if !has_all(&due) {
                watched
                    .program
                    .fail(&format!("{who} has {has:?} instead of {due:?}, and is not told"));
            }
        }
        if !watched.program.clients.is_winding_down() {
            return false;
        }
        if self.healed_at.get_or_insert_with(Instant::now).elapsed() > RECOVERY_TIMEOUT {
            watched
                .program
                .fail(&format!("{who} stays behind at {has:?} after the faults"));
        }
        self.since.is_some() && newest.is_some_and(|newest| has_all(&newest))
    }
}

impl Clients {
    pub(super) fn start_gateway(&self) {
        let watched = Arc::new(Watched {
            gateway: Gateway::start(self, 1),
            program: self.program("gateway", 0),
            ends: Mutex::default(),
        });
        tokio::spawn(watched.clone().note_ends());
        tokio::spawn(watched.clone().inject_faults());
        tokio::spawn(watched.clone().page_backwards());
        self.busy.fetch_add(1 + readers::COUNT, Relaxed);
        tokio::spawn(watched.clone().follow_news());
        for number in 0..readers::COUNT {
            tokio::spawn(watched.clone().read(number));
        }
    }
}

impl Watched {
    async fn note_ends(self: Arc<Self>) {
        loop {
            let now = self
                .program
                .oracle()
                .with_chat(|chat| CONVERSATIONS.map(|name| chat.talk(name).newest()));
            {
                let mut ends = self.ends.lock();
                ends.push_back((Instant::now(), now));
                while ends.get(1).is_some_and(|(at, _)| at.elapsed() >= BOUND) {
                    ends.pop_front();
                }
            }
            if self.gateway.feeds.witness.rewinds().count > 0 {
                self.program
                    .fail("a rewind is reported, but no folder was put back");
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn inject_faults(self: Arc<Self>) {
        let (Program { clients, dice, .. }, links) = (&self.program, &self.gateway.links);
        let (network, count) = (&clients.cluster.network, clients.cluster.hosts.len());
        let end = Instant::now() + FAULT_PHASE_DURATION;
        loop {
            sleep(dice.duration_between(500, 6_000)).await;
            let (node, kind) = (dice.index(count), dice.index(6));
            let until = end.min(Instant::now() + dice.duration_between(3_000, 30_000));
            if Instant::now() >= until {
                return;
            }
            say!(
                self.program.world(),
                "FAULT",
                "of the gateway, kind {kind} at n{}",
                node + 1
            );
            let others = || (0..count).filter(|other| *other != node);
            match kind {
                0 => links.set(node, LinkFault::Cut),
                1 => links.set(node, LinkFault::Slow),
                2 => (0..count).for_each(|any| links.set(any, LinkFault::Cut)),
                3 => (0..count).for_each(|any| links.set(any, LinkFault::Slow)),
                4 => others().for_each(|other| links.set(other, LinkFault::Cut)),
                _ => {}
            }
            // The end of another fault unblocks all links, so block again and again.
            while Instant::now() < until {
                for other in others().filter(|_| kind >= 4) {
                    network.block(node, other);
                    network.block(other, node);
                }
                sleep(CHECK_INTERVAL.min(until - Instant::now())).await;
            }
            links.heal();
            if kind >= 4 {
                network.unblock_all();
            }
        }
    }

    /// Waits until the oracle knows every entry that a node has applied.
    async fn await_oracle(&self) {
        crate::wait::until(|| {
            self.program.clients.cluster.run_oracle_checks();
            self.program.oracle().current_index().is_some()
        })
        .await;
    }

    fn end_task(&self) {
        self.program.clients.busy.fetch_sub(1, Relaxed);
    }
}

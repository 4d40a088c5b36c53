//! Simulated programs that use the client library, like the gateway and the command line.
//!
//! The programs check the guarantees that the client library adds to the nodes' guarantees:
//!
//! - A message that was reported as not stored is never stored.
//! - If the connection of a subscription breaks, the subscription continues without gaps.
//! - A request gets its own reply.
//! - Once a call has succeeded, no other attempt of that call takes effect.

mod calls;
mod chat;
pub(super) mod gateway;
mod member;
pub(super) mod outside;
mod publisher;
mod queues;
mod reader;
mod request;
mod rooms;
mod schedules;
mod steps;
mod subscriber;
mod tasks;
mod workers;

use std::sync::{Arc, atomic::Ordering::Relaxed};

use wiber_client::{Client, ClientOptions};

use self::outside::SimulatedOutside;
use super::{Clients, PATTERNS, TOPICS};
use crate::{
    cluster::Cluster,
    dice::Dice,
    world::{
        World,
        oracle::{Oracle, Publish},
    },
};

/// A simulated program with its own instance of the client library.
pub(super) struct Program {
    clients: Clients,
    client: Client,
    name: String,
    dice: Dice,
}

impl Clients {
    /// Starts the programs that use the client library. To stay short, each simulation randomly omits some kinds of
    /// programs.
    pub(super) fn start_library(&self) {
        let dice = self.dice("programs", 0);
        let is_in = |chance| dice.permille(chance);
        if is_in(600) {
            self.busy.fetch_add(1, Relaxed);
            tokio::spawn(self.program("lpub", 0).publish());
        }
        if self.has_servers() {
            self.busy.fetch_add(1, Relaxed);
            tokio::spawn(self.program("lask", 0).send_requests());
            for number in 0..2 {
                tokio::spawn(self.program("lsrv", number).serve());
            }
        }
        if is_in(300) {
            for number in 0..2 {
                tokio::spawn(self.program("lmem", number).work());
            }
        }
        if is_in(500) {
            tokio::spawn(self.program("lread", 0).read());
        }
        if is_in(500) {
            tokio::spawn(self.program("lsub", 0).follow_topic(TOPICS[0]));
        }
        if is_in(300) {
            tokio::spawn(self.program("lpat", 0).follow_pattern(PATTERNS[1]));
        }
        if is_in(300) {
            tokio::spawn(self.program("lord", 0).follow_by_origin(PATTERNS[0]));
        }
    }

    /// Returns whether this simulation has servers that reply to requests.
    fn has_servers(&self) -> bool {
        let settings = self.cluster.world.settings();
        settings.nats.is_none()
            && settings.tasks.is_none()
            && settings.steps.is_none()
            && settings.chat.is_none()
            && settings.workers_after.or(settings.queues_after).is_none()
            && self.dice("servers", 0).permille(400)
    }

    /// Returns a new instance of the client library.
    pub(crate) fn library_client(&self, kind: &str, number: u64) -> Client {
        self.program(kind, number).client
    }

    /// Returns an instance of the client library whose connections do not break at random.
    pub fn steady_client(cluster: &Cluster) -> Client {
        let clients = Self::without_tasks(cluster, 0);
        clients.winding_down.store(true, Relaxed);
        clients.library_client("steady", 0)
    }

    /// Returns a client for each node that reaches only that node.
    fn pinned_clients(&self) -> Vec<Client> {
        let pinned = self.cluster.hosts.iter().map(|host| {
            let mut outside = SimulatedOutside::new(self, self.dice("pinned", host.index as u64));
            outside.only_host = Some(host.index);
            Client::within(Arc::new(outside), &host.config, ClientOptions::default())
        });
        pinned.collect()
    }

    fn program(&self, kind: &str, number: u64) -> Program {
        self.program_with(kind, number, ClientOptions::default())
    }

    fn program_with(&self, kind: &str, number: u64, options: ClientOptions) -> Program {
        let outside = SimulatedOutside::new(self, self.dice(kind, 1_000 + number));
        let config = &self.cluster.hosts[0].config;
        Program {
            clients: self.clone(),
            client: Client::within(Arc::new(outside), config, options),
            name: format!("{kind}{number}"),
            dice: self.dice(kind, number),
        }
    }
}

impl Program {
    fn world(&self) -> &World {
        &self.clients.cluster.world
    }

    fn oracle(&self) -> &Oracle {
        self.world().oracle()
    }

    fn register_publish(&self, publish: Publish) {
        self.oracle().register_publish(self.world(), publish);
    }

    /// Makes sure that the simulation's checker (the oracle) has seen the record at `offset` of `topic`. If it has not,
    /// it reads the nodes' logs now.
    fn ensure_oracle_knows(&self, topic: &str, offset: u64) {
        if self.oracle().high_watermark(topic) < offset {
            self.clients.cluster.run_oracle_checks();
        }
    }

    fn fail(&self, text: &str) {
        self.world().fail(format!("{}: {text}", self.name));
    }
}

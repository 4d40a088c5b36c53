//! A simulated client that sends several requests at once, and retries each until it gets a definite answer. It also
//! resends completed requests, even if their topic has been deleted since.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use tokio::time::sleep;
use wiber_protocol::{line::Reply, record::Record};

use super::{commands::command, workload::Workload};
use crate::{
    clients::{Clients, TIMEOUT, Wire},
    count::Count,
    dice::Dice,
    say,
};

/// The timeout for most attempts. It is short, so that the client keeps writing while a node is unreachable.
const IMPATIENT_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Writer {
    clients: Clients,
    name: String,
    dice: Dice,
    workload: Workload,
    /// The requests without a definite answer.
    open: Vec<Vec<Record>>,
    done: Vec<Vec<Record>>,
}

impl Clients {
    pub(super) fn writer(&self, number: u64) -> Writer {
        let name = format!("write{number}");
        Writer {
            clients: self.clone(),
            dice: self.dice("writer", number),
            workload: Workload::new(&self.cluster.world, &name),
            name,
            open: Vec::new(),
            done: Vec::new(),
        }
    }
}

impl Writer {
    pub(super) async fn create_topics(mut self) {
        for request in self.workload.first_requests() {
            self.add(request);
        }
        self.finish().await;
    }

    pub(super) async fn run(mut self) {
        while !self.clients.is_winding_down() {
            for _ in 0..self.dice.between(1, 6) {
                let request = self.workload.random_request();
                self.add(request);
            }
            if self.dice.permille(200) {
                self.open
                    .extend(self.done.iter().rev().nth(self.dice.index(40)).cloned());
            }
            self.finish().await;
        }
        self.clients.busy.fetch_sub(1, Relaxed);
    }

    fn add(&mut self, request: Vec<Record>) {
        let world = &self.clients.cluster.world;
        world.oracle().register_request(world, &request);
        self.open.push(request);
    }

    async fn finish(&mut self) {
        while !self.open.is_empty() {
            sleep(self.dice.duration_between(5, 200)).await;
            self.send_open_requests().await;
        }
    }

    async fn send_open_requests(&mut self) -> Option<()> {
        let world = self.clients.cluster.world.clone();
        let mut wire = self.clients.connect(&self.dice)?;
        for request in &self.open {
            if request.len() > 1 {
                wire.send(&format!("BATCH {}", request.len())).await?;
            }
            for record in request {
                wire.send(&command(record)).await?;
            }
        }
        let patience = self
            .dice
            .pick(&[IMPATIENT_TIMEOUT, IMPATIENT_TIMEOUT, IMPATIENT_TIMEOUT, TIMEOUT]);
        for request in self.open.clone() {
            let lines = self.read_answer(&mut wire, &request, patience).await?;
            if lines.iter().all(|line| is_retryable_answer(line)) {
                world.count(Count::ClientRetry);
                continue;
            }
            self.clients.count_operation();
            world.oracle().record_answer(&wire.node, &request[0].id, lines);
            self.open.retain(|other| other[0].id != request[0].id);
            self.done.push(request);
        }
        Some(())
    }

    /// Reads one line for each record of a request.
    async fn read_answer(
        &self,
        wire: &mut Wire,
        request: &[Record],
        patience: Duration,
    ) -> Option<Vec<String>> {
        let world = &self.clients.cluster.world;
        if request.len() > 1 {
            let line = wire
                .read_line(patience)
                .await
                .filter(|line| !is_retryable_answer(line))?;
            if line != format!("OK batch {}", request.len()) {
                world.fail(format!("{} answered BATCH with: {line}", wire.node));
            }
        }
        let mut lines = Vec::new();
        for record in request {
            let line = wire.read_line(patience).await?;
            say!(
                world,
                self.name,
                "{} {}: {line}",
                wire.node,
                command(record).lines().next()?
            );
            lines.push(line);
        }
        Some(lines)
    }
}

/// Returns whether an answer tells the client to try again.
fn is_retryable_answer(line: &str) -> bool {
    matches!(
        Reply::parse(line),
        Some(
            Reply::NotLeader
                | Reply::TimeoutWaitingCommit
                | Reply::Redirect { .. }
                | Reply::Unavailable { .. }
        )
    )
}

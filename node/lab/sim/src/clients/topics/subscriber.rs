//! A simulated client that subscribes to a topic with keys, with and without `--table`, and resumes at other nodes.

use std::time::Duration;

use wiber_protocol::line::{Ended, RecordDetails, Reply};

use super::{
    TABLE_TOPIC,
    commands::{format_flag, format_option},
};
use crate::{
    clients::{Clients, Wire},
    count::Count,
    dice::Dice,
    say,
    world::oracle::{Page, Query},
};

/// If no record arrives for this long, the subscriber disconnects and connects to a random node.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) struct TableSubscriber {
    clients: Clients,
    dice: Dice,
    /// The subscriber is up to date for all offsets below this one.
    next: u64,
}

impl Clients {
    pub(super) fn table_subscriber(&self) -> TableSubscriber {
        TableSubscriber {
            clients: self.clone(),
            dice: self.dice("table subscriber", 0),
            next: 1,
        }
    }
}

impl TableSubscriber {
    pub(super) async fn run(mut self) {
        loop {
            tokio::time::sleep(self.dice.duration_between(1, 500)).await;
            self.follow().await;
        }
    }

    async fn follow(&mut self) -> Option<()> {
        let world = self.clients.cluster.world.clone();
        let mut wire = self.clients.connect(&self.dice)?;
        let (is_table, resumes) = self.dice.pick(&[(true, false), (true, true), (false, true)]);
        if !resumes {
            self.next = 1;
        }
        let command = format!(
            "SUBSCRIBE {TABLE_TOPIC}{}{}",
            format_flag("table", is_table),
            format_option("from", resumes.then_some(self.next))
        );
        wire.send(&command).await?;
        let (mut query, mut since) = (Query::All, wire.applied_at_start);
        while !self.dice.permille(50) {
            let line = wire.read_line(IDLE_TIMEOUT).await?;
            if let Ok(record) = RecordDetails::parse(&line) {
                let log_index = record.log_index;
                self.check(&wire, query, since, record.offset, &[record])?;
                since = since.max(log_index);
                continue;
            }
            say!(world, "table", "{} {command}: {line}", wire.node);
            let words: Vec<_> = line.split(' ').collect();
            match (&words[..], query) {
                (["OK", "subscribed", TABLE_TOPIC, _, "table", end], Query::All) if is_table => {
                    query = Query::Table {
                        end: end.parse().ok()?,
                        has_tombstones: resumes,
                    };
                }
                (["OK", "subscribed", TABLE_TOPIC, _], _) if !is_table => {}
                (["LAG", TABLE_TOPIC, _], _) => {}
                (["LIVE", TABLE_TOPIC], Query::Table { end, .. }) => {
                    self.check(&wire, query, since, end, &[])?;
                    world.count(Count::TableSubscription);
                    query = Query::All;
                }
                _ => return self.handle_subscription_end(&wire, &line),
            }
        }
        Some(())
    }

    fn handle_subscription_end(&mut self, wire: &Wire, line: &str) -> Option<()> {
        let world = &self.clients.cluster.world;
        match Reply::parse(line) {
            Some(
                Reply::OffsetOutOfRange { start, .. }
                | Reply::Ended {
                    reason: Ended::OffsetOutOfRange { start, .. },
                    ..
                },
            ) if start > self.next => {
                world
                    .oracle()
                    .record_reported_deletion(world, TABLE_TOPIC, start, "table");
                self.next = start;
            }
            Some(Reply::Unavailable { .. } | Reply::NotLeader) => {}
            _ => world.fail(format!(
                "{} sent a subscriber of {TABLE_TOPIC} at offset {}: {line}",
                wire.node, self.next
            )),
        }
        None
    }

    /// Checks that `records` are exactly the records that the subscriber must receive, from `self.next` up to the
    /// offset `last`.
    fn check(
        &mut self,
        wire: &Wire,
        query: Query,
        since: u64,
        last: u64,
        records: &[RecordDetails],
    ) -> Option<()> {
        let cluster = &self.clients.cluster;
        cluster.hosts[wire.host].check_log();
        let page = Page {
            topic: TABLE_TOPIC,
            query,
            offsets: self.next..=last,
            ends: None,
            entries: since..=wire.applied()?,
        };
        self.next = self.next.max(last + 1);
        cluster
            .world
            .oracle()
            .check_page(&cluster.world, &wire.node, &page, records)
            .then_some(())
    }
}

//! A simulated program that reads single pages and whole topics with the client library.

use wiber_client::{Consistency, Read, ReadError, ReadFrom};

use super::Program;
use crate::{clients::TOPICS, count::Count, say, world::oracle::ReceivedRecord};

/// The number that identifies this reader in its reports to the oracle. No other reader has it.
const READER_NUMBER: usize = 100;

impl Program {
    pub(super) async fn read(self) {
        while !self.clients.is_winding_down() {
            tokio::time::sleep(self.dice.duration_between(5, 300)).await;
            let topic = self.dice.pick(&TOPICS);
            if self.dice.permille(500) {
                self.read_newest_records(topic).await;
            } else {
                self.read_whole_topic(topic).await;
            }
        }
    }

    /// Reads the newest records of a topic with strong consistency, and checks them.
    async fn read_newest_records(&self, topic: &str) {
        let world = self.world();
        let floor = self.oracle().strong_read_begins(topic, READER_NUMBER);
        let count = self.dice.between(1, 30);
        let read = Read::new(topic, ReadFrom::Last).limit(count);
        let page = match self.client.read_page(&read).await {
            Ok(page) => page,
            Err(error) => {
                self.oracle().strong_read_failed(topic, READER_NUMBER);
                return self.check_read_error(&error);
            }
        };
        self.clients.cluster.run_oracle_checks();
        self.oracle().check_strong_read(
            world,
            topic,
            READER_NUMBER,
            floor,
            page.high_watermark,
            &self.name,
        );
        let first = page.first_of_last(count);
        for (expected, record) in (first..).zip(page.records) {
            if record.offset != expected {
                self.fail(&format!(
                    "read offset {} of {topic} instead of {expected}",
                    record.offset
                ));
            }
            self.oracle()
                .check_received_record(world, ReceivedRecord::from_record_line(record), &self.name);
        }
    }

    /// Reads a topic page by page from a random position, and checks the records. Stops after a random number of
    /// records, or at the offset where the topic ended when the read began.
    async fn read_whole_topic(&self, topic: &str) {
        let known = self.oracle().high_watermark(topic);
        let from = match self.dice.between(0, 3) {
            0 => ReadFrom::Last,
            1 => ReadFrom::Since(0),
            _ => ReadFrom::Offset(self.dice.between(0, known + 2)),
        };
        let limit = self.dice.pick(&[10, 100, u64::MAX]);
        let consistency = self.dice.pick(&[Consistency::Strong, Consistency::Local]);
        // A strong read must return every record that was acknowledged before the read began.
        let floor = match consistency {
            Consistency::Strong => self.oracle().floor(topic),
            Consistency::Local => 0,
        };
        let read = Read::new(topic, from)
            .limit(limit)
            .max_bytes(self.dice.index(20_000))
            .consistency(consistency);
        let mut records = self.client.read_all(read);
        let mut next = match from {
            ReadFrom::Offset(offset) => Some(offset.max(1)),
            _ => None,
        };
        let mut left = limit;
        loop {
            let record = match records.next().await {
                Ok(Some(record)) => record,
                Ok(None) => break,
                Err(error) => return self.check_read_error(&error),
            };
            self.ensure_oracle_knows(topic, record.offset);
            self.check_skipped_offsets(topic, next, record.offset);
            next = Some(record.offset + 1);
            left -= 1;
            self.oracle().check_received_record(
                self.world(),
                ReceivedRecord::from_record_line(record),
                &self.name,
            );
        }
        say!(self.world(), self.name, "read {topic} from {from:?} to {next:?}");
        self.world().count(Count::ReadThrough);
        if left > 0 && next.unwrap_or(1) <= floor {
            self.clients.cluster.run_oracle_checks();
            self.oracle()
                .record_reported_deletion(self.world(), topic, floor + 1, &self.name);
        }
    }

    /// Checks the offset of a record that a read returned. `next` is the expected offset. A higher offset is allowed
    /// only if retention deleted the records in between.
    fn check_skipped_offsets(&self, topic: &str, next: Option<u64>, offset: u64) {
        match next {
            Some(next) if offset < next => {
                self.fail(&format!("read offset {offset} of {topic} instead of {next}"));
            }
            Some(next) if offset > next => {
                self.oracle()
                    .record_reported_deletion(self.world(), topic, offset, &self.name);
            }
            _ => {}
        }
    }

    /// Checks the error of a failed read. Only errors that failing nodes or retention can cause are allowed.
    fn check_read_error(&self, error: &ReadError) {
        say!(self.world(), self.name, "{error}");
        if !matches!(
            error,
            ReadError::Unavailable(_) | ReadError::OffsetOutOfRange { .. }
        ) {
            self.fail(&format!("a read failed with: {error}"));
        }
    }
}

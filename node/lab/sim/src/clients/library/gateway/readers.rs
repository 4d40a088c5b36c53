//! Sockets that read feeds. They come and go, and some stop reading until their feed has dropped their records.

use std::sync::Arc;

use futures_util::StreamExt as _;
use tokio::time::{Instant, sleep, timeout};
use wiber_client::{Subscribe, SubscribeStart, SubscriptionEvent};
use wiber_feeds::{Event, Notice, Reader, Record};

use super::{CHECK_INTERVAL, Duty, Ends, Gateway, Watched};
use crate::{count::Count, say, topic_names::CONVERSATIONS, world::oracle::chat::Verdict};

/// Readers 0 to 3 follow the first two conversations, and the others the first one through a pattern.
pub(super) const COUNT: u64 = 6;
const FIRST_OF_PATTERN: u64 = 4;

struct Socket<'a> {
    watched: &'a Watched,
    name: String,
    /// The index of the conversation.
    at: usize,
    is_pattern: bool,
    /// The offset and the Lamport time of the last record that the socket has got or was told to have lost.
    last: (u64, u64),
    duty: Duty,
    /// Whether the socket reads records that it has missed by its own choice.
    is_catching_up: bool,
}

impl Watched {
    pub(super) async fn read(self: Arc<Self>, number: u64) {
        let is_pattern = number >= FIRST_OF_PATTERN;
        let mut socket = Socket {
            watched: &self,
            name: format!("reader {number}"),
            at: usize::from(!is_pattern && number >= 2),
            is_pattern,
            last: (0, 0),
            duty: Duty::new(),
            is_catching_up: true,
        };
        if let Err(text) = socket.run(number % 2 == 1).await {
            self.program
                .fail(&format!("{} after offset {}: {text}", socket.name, socket.last.0));
        }
        self.end_task();
    }
}

impl Socket<'_> {
    fn open(&mut self) -> Reader {
        let subscribe = if self.is_pattern {
            Subscribe::new(">").start(SubscribeStart::After(self.last.1))
        } else {
            Subscribe::new(CONVERSATIONS[self.at]).start(SubscribeStart::From(self.last.0 + 1))
        };
        (self.duty.since, self.is_catching_up) = (Some(Instant::now()), true);
        Reader::new(self.watched.gateway.feeds.clone(), Gateway::budget(), &subscribe)
            .expect("a valid subscription")
    }

    /// A socket that `is_restless` sometimes pauses or connects again.
    async fn run(&mut self, is_restless: bool) -> Verdict {
        let (program, mut reader) = (&self.watched.program, self.open());
        loop {
            if let Ok(event) = timeout(CHECK_INTERVAL, reader.next()).await {
                match event.ok_or("the stream has ended")? {
                    Event::Record(record) => self.check_record(&record).await?,
                    Event::Notice(notice) => self.check_notice(&notice).await?,
                    Event::Live => return Err("a table is complete that nobody has asked for".to_owned()),
                }
            }
            let mut has: Ends = [u64::MAX; CONVERSATIONS.len()];
            has[self.at] = self.last.0;
            if self.duty.check(self.watched, &self.name, &has) {
                return Ok(());
            }
            if is_restless && !program.clients.is_winding_down() && program.dice.permille(15) {
                sleep(program.dice.duration_between(0, 14_000)).await;
                program.world().count(Count::GatewayRejoined);
                if program.dice.permille(500) {
                    reader = self.open();
                }
                (self.duty.since, self.is_catching_up) = (self.duty.since.map(|_| Instant::now()), true);
            }
        }
    }

    async fn check_record(&mut self, record: &Record) -> Verdict {
        let (program, topic) = (&self.watched.program, CONVERSATIONS[self.at]);
        if self.is_catching_up {
            self.duty.since = self.duty.since.map(|_| Instant::now());
        }
        if self.is_pattern && std::mem::replace(&mut self.last.1, record.logical_time) >= record.logical_time
        {
            return Err(format!("the Lamport time {} comes again", record.logical_time));
        }
        if record.topic != topic {
            return Ok(());
        }
        self.watched.await_oracle().await;
        program.world().count(Count::GatewayRecord);
        program.clients.count_operation();
        let newest = program.oracle().with_chat(|chat| {
            chat.talk(topic)
                .check_delivered(self.last.0, record.offset, &record.id)?;
            Ok::<_, String>(chat.talk(topic).newest())
        })?;
        self.last.0 = record.offset;
        // A pattern's own subscription ends its catching up later, with its first proof.
        self.is_catching_up &= self.is_pattern || record.offset < newest;
        Ok(())
    }

    async fn check_notice(&mut self, notice: &Notice) -> Verdict {
        let program = &self.watched.program;
        say!(program.world(), self.name, "{:?}", notice.event);
        match notice.event {
            // The port for users ignores a `Disconnected` that is not stale. It follows no patterns.
            SubscriptionEvent::Disconnected { .. } if notice.is_stale || self.is_pattern => {
                program.world().count(Count::GatewayTold);
                self.duty.since = None;
            }
            SubscriptionEvent::Connected { .. } | SubscriptionEvent::ConnectedAfter { .. } => {
                self.duty.since.get_or_insert_with(Instant::now);
            }
            SubscriptionEvent::Skipped { .. } if notice.restart.is_some() => {
                return Err(format!("the reader begins again: {:?}", notice.restart));
            }
            SubscriptionEvent::Skipped { to, .. } if !self.is_pattern => {
                self.watched.await_oracle().await;
                (program.oracle()).with_chat(|chat| chat.talk(CONVERSATIONS[self.at]).check_skipped(to))?;
                self.last.0 = self.last.0.max(to - 1);
            }
            _ => {}
        }
        Ok(())
    }
}

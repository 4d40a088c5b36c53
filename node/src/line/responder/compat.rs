//! Answers the older verbs `SUB` and `HISTORY`.

use wiber_broker::read::render::WriteRecord;
use wiber_protocol::line::Reply;
use wiber_state::Query;

use super::{
    Disconnected, Responder,
    reads::{Refusal, newest::start_of_last},
};
use crate::line::subscription::Form;

impl Responder {
    /// Answers `SUB`: delivers new records in `MSG` lines of nine fields.
    pub(super) async fn sub(&mut self, topic: String) -> Result<(), Disconnected> {
        let Some(replica) = self.replica_in_time().await? else {
            return Ok(());
        };
        let key = (topic, Form::Msg);
        if !self.can_subscribe(&key) {
            return Ok(());
        }
        self.flush().await?;
        let cursor = replica.follow_anyway(&key.0, &self.own_writes).await;
        Reply::Subscribed {
            topic: &key.0,
            next_offset: None,
        }
        .write(&mut self.out);
        if !self.subscriptions.contains_key(&key) {
            self.start(key, cursor, None);
        }
        Ok(())
    }

    /// Answers `HISTORY`: the last records of a topic, from this node.
    pub(super) async fn history(&mut self, topic: &str, records: u64) -> Result<(), Disconnected> {
        let Some(replica) = self.replica_in_time().await? else {
            return Ok(());
        };
        self.await_caught_up(&replica).await?;
        self.own_writes
            .await_messages(&replica, |written| written == topic)
            .await;
        if let Err(text) = self.check_read(topic, None) {
            self.refuse_read(topic, Refusal::Forbidden(text), false);
            return Ok(());
        }
        let query = Query {
            limit: records,
            ..Query::new(topic, start_of_last(&replica, topic, records).await)
        };
        let write: WriteRecord = |committed, out| committed.view().write_history(out);
        match self.pages(&replica, query, usize::MAX, write).await? {
            Ok(_) => Reply::HistoryEnd.write(&mut self.out),
            Err(error) => self.refuse_read(topic, Refusal::Fetch(error), false),
        }
        Ok(())
    }
}

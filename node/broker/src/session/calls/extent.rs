//! A topic's offsets and epoch at one moment, against which a call checks a client's position.

use wiber_protocol::calls::{Absence, Declined, Epoch, Origin};
use wiber_state::{Query, Start, State};

use crate::{read::fetch::FetchError, replica::Replica};

pub(super) struct Extent<'a> {
    pub topic: &'a str,
    pub epoch: Epoch,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The offset of the newest record that still exists, or 0.
    pub newest: u64,
}

fn now_ms(replica: &Replica) -> i64 {
    replica.cluster_clock.moment().corrected_us / 1_000
}

impl<'a> Extent<'a> {
    pub(super) fn new(replica: &Replica, state: &State, name: &'a str) -> Self {
        let topic = state.topics.get(name);
        let origin = match topic {
            Some(topic) => Origin::Created(topic.created_index),
            None => Origin::Absent(Absence {
                log_index: state.next_index().saturating_sub(1),
                at_ms: now_ms(replica),
            }),
        };
        let cluster = replica.links.cluster_id().unwrap_or_default().to_string().into();
        Self {
            topic: name,
            epoch: Epoch { cluster, origin },
            log_start_offset: topic.map_or(1, |topic| topic.log_start_offset),
            high_watermark: topic.map_or(0, |topic| topic.high_watermark),
            newest: topic
                .and_then(|topic| topic.previous_stored(u64::MAX))
                .unwrap_or(0),
        }
    }

    /// Fails for a topic that is closed to users.
    pub(super) fn for_user(replica: &Replica, name: &'a str) -> Result<Self, Declined> {
        let state = replica.state.read();
        (!state.is_queue(name))
            .then(|| Self::new(replica, &state, name))
            .ok_or(Declined::Denied)
    }

    /// Requests records that the topic had at this moment. The read fails if the topic has been replaced since.
    pub(super) fn query(&self, start: Start, limit: u64) -> Query<'a> {
        Query {
            end: self.high_watermark + 1,
            limit,
            created_index: self.epoch.created_index(),
            ..Query::new(self.topic, start)
        }
    }

    /// Returns whether `epoch` is that of the topic, or is from the time before the topic and holds for it.
    pub(super) async fn has_epoch(&self, replica: &Replica, epoch: &str) -> Result<bool, FetchError> {
        let Some((cluster, absence)) = Absence::parse(epoch) else {
            return Ok(epoch == self.epoch.to_string());
        };
        let (deletions, now_ms) = (replica.state.read().deletions_of(self.topic), now_ms(replica));
        if *self.epoch.cluster != *cluster || deletions.created != self.epoch.created_index() {
            return Ok(false);
        }
        if absence.is_ended_by(&deletions, now_ms, now_ms) {
            return Ok(true);
        }
        // The client may have been away for long. The oldest record then shows that the topic is old enough.
        let (oldest, _) = Box::pin(replica.query(&self.query(Start::AtLeast(1), 1), 1)).await?;
        Ok((oldest.iter())
            .any(|first| absence.is_ended_by(&deletions, first.record.corrected_us / 1_000, now_ms)))
    }
}

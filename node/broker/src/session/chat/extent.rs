//! A topic's offsets and epoch at one moment, against which a call checks a client's position.

use wiber_protocol::chat::{
    calls::{Absence, Caller, Declined, Epoch, Origin},
    rooms::{Access, Right},
};
use wiber_state::{Query, Start, State};

use crate::{read::fetch::FetchError, replica::Replica};

pub(super) struct Extent<'a> {
    pub topic: &'a str,
    pub epoch: Epoch,
    pub log_start_offset: u64,
    pub high_watermark: u64,
    /// The offsets of the oldest and the newest record that still exist, or 0.
    pub oldest: u64,
    pub newest: u64,
    /// The offset of the room's newest notice of an erasure, or 0.
    pub erasure_notice: u64,
    pub access: Access,
    /// The newest applied log entry.
    pub log_index: u64,
}

fn now_ms(replica: &Replica) -> i64 {
    replica.cluster_clock.moment().corrected_us / 1_000
}

impl<'a> Extent<'a> {
    pub(super) fn new(replica: &Replica, state: &State, name: &'a str, access: Access) -> Self {
        let (topic, log_index) = (state.topics.get(name), state.next_index().saturating_sub(1));
        let first = access.floor().saturating_add(1);
        let origin = match topic {
            Some(topic) => Origin::Created(topic.created_index),
            None => Origin::Absent(Absence {
                log_index,
                at_ms: now_ms(replica),
            }),
        };
        let cluster = replica.links.cluster_id().unwrap_or_default().to_string().into();
        Self {
            topic: name,
            epoch: Epoch { cluster, origin },
            log_start_offset: topic.map_or(1, |topic| topic.log_start_offset).max(first),
            oldest: topic.and_then(|topic| topic.next_stored(first)).unwrap_or(0),
            high_watermark: topic.map_or(0, |topic| topic.high_watermark),
            newest: topic
                .and_then(|topic| topic.previous_stored(u64::MAX))
                .filter(|newest| *newest >= first)
                .unwrap_or(0),
            erasure_notice: state.rooms.erasure_notice(name).unwrap_or(0),
            access,
            log_index,
        }
    }

    /// Describes the part of a topic that a user may see. Fails if the user lacks `right`, or the topic is a queue.
    pub(super) fn for_user(
        replica: &Replica,
        name: &'a str,
        caller: &Caller,
        right: Right,
    ) -> Result<Self, Declined> {
        let state = replica.state.read();
        let access = state.rooms.access(name, &caller.person);
        (!state.is_queue(name) && access.permits(right, caller.is_granted))
            .then(|| Self::new(replica, &state, name, access))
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

    /// Returns whether a client can page by the offsets of `epoch`. An empty one stands for any history.
    pub(super) async fn has_offsets_of(&self, replica: &Replica, epoch: &str) -> Result<bool, FetchError> {
        match self.epoch.created_index() {
            _ if epoch.is_empty() => Ok(true),
            Some(_) => self.has_epoch(replica, epoch).await,
            None => Ok(epoch.split('_').next() == Some(&self.epoch.cluster)),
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

//! Moves read markers, which say how far a person has read in a conversation or a room.

use wiber_protocol::{
    chat::{
        conversation::{Mark, side_of},
        op::{ChatOp, ChatOutcome},
        rooms::Right,
    },
    rpc::PublishOutcome,
};

use super::hidden::NotStored;
use crate::{
    read::fetch::FetchError,
    replica::Replica,
    session::{AccessError, Session},
};

impl Session {
    /// Moves read markers in one commit, and returns the resulting offset of each marker. A marker never moves
    /// backwards or past the end of its topic.
    ///
    /// The user needs the right to read the topics, as for an acknowledgement. An error does not mean that nothing
    /// changed: some of the markers might have moved.
    pub async fn mark_read(&self, marks: &[Mark]) -> Result<Vec<u64>, NotStored> {
        self.mark_read_in(marks, None).await
    }

    /// Like [`Self::mark_read`]. With `created`, marks nothing in a topic that another log entry has created.
    pub(crate) async fn mark_read_in(
        &self,
        marks: &[Mark],
        created: Option<u64>,
    ) -> Result<Vec<u64>, NotStored> {
        for mark in marks {
            self.check_reader(&mark.topic)?;
        }
        let replica = self.broker.serving_replica().map_err(AccessError::from)?;
        let is_outsider = |mark: &Mark| {
            side_of(&mark.topic, &mark.person).is_none()
                && !replica
                    .state
                    .read()
                    .rooms
                    .access(&mark.topic, &mark.person)
                    .permits(Right::Subscribe, false)
        };
        if marks.iter().any(is_outsider) {
            self.strong_replica().await?;
            if marks.iter().any(is_outsider) {
                return Err(NotStored::NoParticipant);
            }
        }
        // A commit is decided by the newest state. Any other answer needs a node that is known to be current.
        if unmoved_markers(&replica, marks).is_some() {
            self.strong_replica().await?;
            if let Some(offsets) = unmoved_markers(&replica, marks) {
                return Ok(offsets);
            }
        }
        self.commit_markers(&replica, marks, created).await
    }

    async fn commit_markers(
        &self,
        replica: &Replica,
        marks: &[Mark],
        created: Option<u64>,
    ) -> Result<Vec<u64>, NotStored> {
        let (stamper, mut records) = (self.broker.stamper(), Vec::new());
        for mark in marks {
            let old = replica.old_markers(&mark.topic).await?.into_iter().flatten();
            records.extend(old.map(|marker| stamper.chat_op(&mark.topic, marker.adoption())));
        }
        let adoptions = records.len();
        // The highest offset goes first, so that a marker that is named twice has one answer.
        let mut order: Vec<_> = marks.iter().enumerate().collect();
        order.sort_by_key(|(_, mark)| std::cmp::Reverse(mark.offset));
        records.extend(order.iter().map(|(_, mark)| {
            let (person, offset) = (mark.person.clone(), mark.offset);
            stamper.chat_op(
                &mark.topic,
                ChatOp::Read {
                    person,
                    offset,
                    created,
                },
            )
        }));
        let (outcomes, mut offsets) = (self.commit_change(replica, records).await?, vec![0; marks.len()]);
        for ((at, _), outcome) in order.iter().zip(&outcomes[adoptions..]) {
            offsets[*at] = match outcome {
                PublishOutcome::Chat(ChatOutcome::Read(offset)) => *offset,
                PublishOutcome::Chat(ChatOutcome::Denied) => return Err(NotStored::NoParticipant),
                // The topic has been replaced.
                PublishOutcome::Chat(_) => return Err(FetchError::OutOfRange { start: 1, end: 0 }.into()),
                _ => return Err(NotStored::Unconfirmed),
            };
        }
        Ok(offsets)
    }
}

/// Returns the markers if `marks` would move none of them in this node's state.
fn unmoved_markers(replica: &Replica, marks: &[Mark]) -> Option<Vec<u64>> {
    let state = replica.state.read();
    let unmoved = marks.iter().map(|mark| {
        if state.rooms.is_room(&mark.topic) {
            let read = state.rooms.participation(&mark.topic, &mark.person)?.read;
            return (read >= mark.offset.min(state.topics.high_watermark(&mark.topic))).then_some(read);
        }
        let (Some(topic), Some(side)) = (
            state.topics.existing(&mark.topic),
            side_of(&mark.topic, &mark.person),
        ) else {
            return Some(0);
        };
        let read = topic.markers()[side];
        (read >= mark.offset.min(topic.high_watermark) && state.old_marker(&mark.topic, side).is_none())
            .then_some(read)
    });
    unmoved.collect()
}

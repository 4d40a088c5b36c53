//! Conversations in log format 6, where a [read marker is a record](crate::read::old_markers), and gateways of earlier releases.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::timeout;
use wiber_protocol::{
    chat::{
        calls::{Call, Declined, NewMessage, Reply},
        conversation::{MARKERS_TOPIC, Mark, marker_key, side_of},
        op::PARTICIPANTS_FORMAT,
        people::NewsKind,
        requests::{Request, Response, Stored},
    },
    topic_op::Discard,
};

use super::{
    CallError, Calls,
    hidden::{HiddenTopic, KeyWrite, NotStored},
    repeats::{Checked, Repeat},
    sending::{Submitted, headers_of},
    summaries::counts,
};
use crate::{
    platform::pauses::yield_if_slice_used,
    refusal::Unavailable,
    replica::Replica,
    session::{AccessError, Session},
    write::log_format::Release,
};

const MARKERS: HiddenTopic = HiddenTopic {
    name: MARKERS_TOPIC,
    share_of_tracked: 4,
    discard: Discard::Old,
};

/// The answer to a message waits this long for its sender's marker.
const MARK_TIMEOUT: Duration = Duration::from_secs(1);

impl Calls {
    /// Stores a message, and then moves its sender's marker with a second commit. The node must be current.
    pub(super) async fn send_in_format_6(
        &self,
        new: &NewMessage,
        cost: &mut u64,
    ) -> Result<Stored, CallError> {
        if new.is_quiet {
            return Err(Declined::NeedsFormat.into());
        }
        let replica = self.replica()?;
        let headers = headers_of(new);
        if let Checked::Repeated(first) = self.check(&replica, new, Repeat::OldMessage, cost).await? {
            return first.answer(new, &headers);
        }
        let Submitted::Stored(stored) = self.submit(self.checked_message(new, &headers).await?).await? else {
            return Err(Declined::Denied.into());
        };
        if let Some(offset) = stored.offset {
            let marked = timeout(MARK_TIMEOUT, Box::pin(self.mark_sent(&replica, new, offset))).await;
            if !matches!(marked, Ok(Ok(()))) {
                tracing::debug!(?marked, "a stored message may count as unread for its sender");
            }
        }
        Ok(stored)
    }

    async fn mark_sent(&self, replica: &Replica, new: &NewMessage, mut offset: u64) -> Result<(), NotStored> {
        let Some(side) = side_of(&new.topic, &new.person) else {
            return Ok(());
        };
        if let Some(seen) = new.seen.as_ref().filter(|seen| seen.offset + 1 < offset)
            && (counts(replica, &new.topic.as_str().into(), &mut 0).await?)
                .is_none_or(|(row, _)| row.read[side] + 1 < offset)
        {
            offset = seen.offset;
        }
        let mark = Mark {
            topic: new.topic.clone(),
            person: new.person.clone(),
            offset,
        };
        self.session.mark_read(&[mark]).await.map(drop)
    }

    /// Like [`Self::serve`], for a client of 0.5.0. In log format 8, its users' port would show the edits of hidden
    /// messages, so that port gets no news, and admits nobody.
    pub async fn serve_older_client(&self, request: Request, cost: &mut u64) -> Result<Response, CallError> {
        if matches!(request, Request::Call(Call::News { .. } | Call::Removal(_))) {
            self.session.refuse_old_gateway(Release::V0_5).await?;
        }
        let mut response = match self.serve(request, cost).await? {
            Response::Labelled(_, reply) => reply.into(),
            response => response,
        };
        if let Response::Reply(Reply::News(changes)) = &mut response {
            changes.news.retain(|(news, _)| news.kind != NewsKind::Changed);
        }
        Ok(response)
    }
}

impl Session {
    /// Makes one attempt to move markers in the hidden topic. Returns `None` if another change got in between.
    pub(super) async fn mark_in_hidden_topic(
        &self,
        replica: &Replica,
        marks: &[Mark],
    ) -> Result<Option<Vec<u64>>, NotStored> {
        let (mut offsets, mut writes) = (BTreeMap::new(), Vec::new());
        for mark in marks {
            let highest = offsets.entry((&mark.topic, &mark.person)).or_insert(0);
            *highest = mark.offset.max(*highest);
        }
        for ((topic, person), offset) in &mut offsets {
            yield_if_slice_used().await;
            let markers = replica.old_markers(topic).await?;
            let state = replica.await_complete_state().await?;
            let (Some(side), Some(found)) = (side_of(topic, person), state.topics.existing(topic)) else {
                *offset = 0;
                continue;
            };
            let read = markers[side].map_or(0, |marker| marker.read_in(found.created_index));
            *offset = (*offset).min(found.high_watermark).max(read);
            if *offset > read {
                writes.push(KeyWrite {
                    key: marker_key(topic, side),
                    replaces: markers[side].map(|marker| marker.record),
                    body: format!("{} {offset}", found.created_index),
                });
            }
        }
        let is_done = replica.log_format.current() < PARTICIPANTS_FORMAT
            && (writes.is_empty() || self.write_hidden(replica, &MARKERS, writes).await?);
        Ok(is_done.then(|| {
            marks
                .iter()
                .map(|mark| offsets[&(&mark.topic, &mark.person)])
                .collect()
        }))
    }

    /// Notes whether a relayed text comes from a gateway of an earlier release.
    pub(crate) fn note_relayed(&self, text: &str) {
        if let (Some(from), Some(replica)) = (self.from, self.broker.replica.get()) {
            (replica.log_format.old_gateways).note_relayed(from.ip(), self.user(), text);
        }
    }

    /// Refuses a session with the address and the login of a gateway of `release`, if the log's format is too new for it.
    pub(super) async fn refuse_old_gateway(&self, release: Release) -> Result<(), AccessError> {
        let replica = self.broker.serving_replica()?;
        let format = replica.log_format.current();
        if let Some(address) = self.from.map(|from| from.ip())
            && format >= release.first_unknown_format()
            && (replica.log_format.old_gateways)
                .has(replica.started, release, address, self.user())
                .await
        {
            return Err(Unavailable::OutOfService(format!(
                "the gateway of {release} at {address} cannot serve users in log format {format}; upgrade that gateway"
            ))
            .into());
        }
        Ok(())
    }
}

//! Sends dead letters back for another attempt (a redrive), or drops them. Works in steps, with one commit per step.

use std::{ops::Range, time::Duration};

use tokio::time::Instant;
use wiber_protocol::{
    rpc::PublishOutcome,
    work::{Letters, Settled},
    work_op::{Letter, WorkAction, WorkOutcome},
};
use wiber_state::{Key, Kind};

use super::{GroupRefusal, GroupRequests, exists};
use crate::{
    delivery::redrive::{FoundDeadLetter, LETTERS_PER_STEP},
    replica::Replica,
};

/// The time budget of one request to redrive or drop all dead letters. After this time the request starts no further
/// commit, and the client sends another request for the rest.
const REQUEST_TIME: Duration = Duration::from_millis(500);

/// The state of one request to redrive or drop dead letters.
struct DeadLetterRequest<'a> {
    requests: GroupRequests<'a>,
    replica: &'a Replica,
    key: Key,
    redrives: bool,
    scope: u64,
    result: Settled,
}

impl GroupRequests<'_> {
    /// Redrives or drops the selected dead letters whose offsets are in the range `within`. If no group has the name in
    /// `key`, the NATS consumer of that name is used.
    pub(crate) async fn redrive_or_drop(
        &self,
        replica: &Replica,
        mut key: Key,
        redrives: bool,
        letters: Letters,
        mut within: Range<u64>,
    ) -> Result<Settled, GroupRefusal> {
        replica.await_read_index().await?;
        let scope = {
            let state = replica.state.read();
            if !exists(&state, &key) {
                key.kind = Kind::Nats;
            }
            if !exists(&state, &key) {
                return Err(GroupRefusal::Refused(PublishOutcome::NoSuchGroup));
            }
            // Limit the range to the dead letters that exist now. Otherwise, redriven records could fail again, become
            // new dead letters, and keep the request running.
            within.end = within.end.min(state.topics.next_offset(&key.dead_topic()));
            state
                .topics
                .get(&key.dead_topic())
                .map_or(0, |dead| dead.created_index)
        };
        let mut request = DeadLetterRequest {
            requests: *self,
            replica,
            key,
            redrives,
            scope,
            result: Settled::default(),
        };
        let keeps_letters = (replica.state.read().consumers.get(&request.key))
            .is_none_or(|consumer| consumer.definition.rules.has_dead_letters);
        let settled = match letters {
            Letters::Offsets(offsets) if !keeps_letters && scope == 0 => {
                request.process_given_up(Some(&offsets)).await
            }
            Letters::Offsets(offsets) => request.process_offsets(offsets, within).await,
            _ => request.process_all(within).await,
        };
        match settled {
            // Earlier commits of this request have taken effect. Report an unknown result, because a refusal would tell
            // the client that nothing has changed.
            Err(_) if request.result.count > 0 => Err(GroupRefusal::Unknown),
            settled => settled.map(|()| request.result),
        }
    }
}

impl DeadLetterRequest<'_> {
    /// Redrives or drops the dead letters at `offsets`. Validates all offsets before changing anything.
    async fn process_offsets(
        &mut self,
        mut offsets: Vec<u64>,
        mut within: Range<u64>,
    ) -> Result<(), GroupRefusal> {
        offsets.sort_unstable();
        offsets.dedup();
        let mut found = Vec::new();
        while !within.is_empty() {
            found.extend(
                self.replica
                    .next_letters(&self.key, &mut within, Some(&offsets))
                    .await?,
            );
        }
        for (at, offset) in offsets.into_iter().enumerate() {
            match found.get(at).filter(|found| found.letter.dead_offset == offset) {
                None => return Err(GroupRefusal::NoDeadLetter(offset)),
                Some(FoundDeadLetter {
                    is_outdated: true, ..
                }) if self.redrives => return Err(GroupRefusal::OutdatedLetter(offset)),
                Some(_) => {}
            }
        }
        for step in found.chunks(LETTERS_PER_STEP) {
            self.commit(step.iter().map(|found| found.letter).collect())
                .await?;
        }
        Ok(())
    }

    async fn process_all(&mut self, mut within: Range<u64>) -> Result<(), GroupRefusal> {
        let until = Instant::now() + REQUEST_TIME;
        while !self.result.is_full {
            if Instant::now() >= until {
                self.result.rest = Some(within);
                break;
            }
            if within.is_empty() {
                let parked = self.replica.parked_without_letter(&self.key);
                let is_last = parked.len() < LETTERS_PER_STEP;
                self.commit(parked).await?;
                if is_last {
                    // Also process the messages that a NATS consumer gave up on without writing a dead letter.
                    self.process_given_up(None).await?;
                    break;
                }
                self.replica.await_read_index().await?;
                continue;
            }
            let found = self.replica.next_letters(&self.key, &mut within, None).await?;
            let usable = found.iter().filter(|found| !(found.is_outdated && self.redrives));
            let letters: Vec<_> = usable.map(|found| found.letter).collect();
            self.result.outdated += (found.len() - letters.len()) as u64;
            self.commit(letters).await?;
        }
        Ok(())
    }

    /// Redrives or drops the messages that a NATS consumer gave up on without writing a dead letter. `named` lists the
    /// offsets to process. `None` processes all of these messages.
    async fn process_given_up(&mut self, named: Option<&[u64]>) -> Result<(), GroupRefusal> {
        let all: Vec<_> = self
            .replica
            .state
            .read()
            .consumers
            .get(&self.key)
            .iter()
            .flat_map(|of| of.given_up_offsets(0))
            .collect();
        let offsets = named.unwrap_or(&all);
        if let Some(other) = offsets.iter().find(|offset| all.binary_search(offset).is_err()) {
            return Err(GroupRefusal::NoDeadLetter(*other));
        }
        for step in offsets.chunks(LETTERS_PER_STEP) {
            self.commit(step.iter().copied().map(Letter::given_up).collect())
                .await?;
        }
        Ok(())
    }

    async fn commit(&mut self, letters: Vec<Letter>) -> Result<(), GroupRefusal> {
        if letters.is_empty() || self.result.is_full {
            return Ok(());
        }
        let action = WorkAction::Settle {
            redrives: self.redrives,
            scope: self.scope,
            letters: letters.clone(),
        };
        let outcome = self.requests.change_group(&self.key, action).await?;
        if let WorkOutcome::Done(count) | WorkOutcome::Full(count) = outcome {
            self.result.count += count;
            if self.redrives && self.key.is_queue() && count < letters.len() as u64 {
                self.replica.await_read_index().await?;
                let state = self.replica.state.read();
                let is_skipped = |letter: &&Letter| state.skips_redrive(&self.key.topic, letter.offset);
                self.result.skipped += letters.iter().filter(is_skipped).count() as u64;
            }
        }
        self.result.is_full = matches!(outcome, WorkOutcome::Full(_));
        Ok(())
    }
}

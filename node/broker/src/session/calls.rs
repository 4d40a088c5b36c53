//! Serves [the calls of people who talk](wiber_protocol::calls). Each takes one commit or one shared read index.

mod extent;
mod reading;
mod sending;

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};
use wiber_protocol::{
    calls::{Call, Declined, Position, Reply},
    conversation::Mark,
};

use self::extent::Extent;
use super::{AccessError, NotStored, ReadError, RecordNames, Session, WriteError};
use crate::{
    budget::output::{Account, PageReservation},
    read::fetch::FetchError,
    replica::{Replica, leader::Leader},
    write::PublishResult,
};

/// How many pages, and how many searches, one connection reads at once. Others wait, while all other calls pass them.
const MAX_LOG_READERS: usize = 8;
/// A call that waits this long for its turn to read the log is declined, well before its caller gives up.
const MAX_WAIT_FOR_TURN: Duration = Duration::from_secs(1);

/// The calls of one connection.
pub struct Calls {
    session: Session,
    account: Arc<Account>,
    page_turns: Semaphore,
    search_turns: Semaphore,
}

pub enum Served {
    Reply(Reply),
    /// A message has the same results as a publish.
    Sent(RecordNames, PublishResult),
}

#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error(transparent)]
    Declined(#[from] Declined),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error(transparent)]
    Other(NotStored),
}

impl<E: Into<ReadError>> From<E> for CallError {
    fn from(error: E) -> Self {
        match error.into() {
            ReadError::Fetch(FetchError::OutOfRange { .. }) => Declined::LostPosition.into(),
            error => Self::Other(error.into()),
        }
    }
}

impl Session {
    /// `account` pays for the memory of the pages that the calls read.
    pub fn calls(&self, account: Arc<Account>) -> Calls {
        Calls {
            session: self.clone(),
            account,
            page_turns: Semaphore::new(MAX_LOG_READERS),
            search_turns: Semaphore::new(MAX_LOG_READERS),
        }
    }
}

impl Calls {
    /// Serves a call, and adds [its work](wiber_protocol::calls::Answer::cost) to `cost`.
    pub async fn serve(&self, call: Call, cost: &mut u64) -> Result<Served, CallError> {
        call.check().map_err(WriteError::Invalid)?;
        Ok(Served::Reply(match call {
            Call::Send(message) => return Box::pin(self.send(&message, cost)).await,
            Call::Read {
                topic,
                person,
                position,
            } => Reply::Read(Box::pin(self.read(topic, person, &position)).await?),
            Call::Open { topic, saved } => Reply::Opened(Box::pin(self.open(&topic, saved)).await?),
            Call::History {
                topic,
                start,
                epoch,
                limit,
            } => Reply::History(Box::pin(self.history(&topic, (start, &epoch), limit, cost)).await?),
            Call::List {
                person,
                after,
                limit,
                listable,
            } => Reply::List(Box::pin(self.list(person, (after, limit), &listable, cost)).await?),
            Call::Removal(person) => {
                Reply::Removal(Box::pin(self.session.last_removals(&[person])).await?.remove(0))
            }
            Call::News { after, with_rows } => {
                Reply::News(Box::pin(self.session.changes_for_gateway(after, with_rows)).await?)
            }
        }))
    }

    /// Returns the host and the client port of the leader, if that is another node.
    pub fn other_leader(&self) -> Option<(String, u32)> {
        match self.session.broker.replica.get()?.leader() {
            Leader::Other { member, .. } => Some((member.host.clone(), member.port.into())),
            Leader::Own { .. } | Leader::Unknown => None,
        }
    }

    async fn read(&self, topic: String, person: String, position: &Position) -> Result<u64, CallError> {
        self.session.check_reader(&topic)?;
        let replica = self.replica()?;
        let check = async || {
            let extent = Extent::for_user(&replica, &topic)?;
            let holds = position.epoch.is_empty()
                || position.offset == 0
                || extent.has_epoch(&replica, &position.epoch).await?;
            let created = extent
                .epoch
                .created_index()
                .filter(|_| !position.epoch.is_empty());
            holds
                .then_some(created)
                .ok_or(CallError::Declined(Declined::LostPosition))
        };
        let mut created = check().await;
        if created.is_err() || replica.log_format.current() < wiber_protocol::chat_op::PARTICIPANTS_FORMAT {
            // This node may only be behind.
            self.session.strong_replica().await?;
            created = check().await;
        }
        let marks = [Mark {
            topic,
            person,
            offset: position.offset,
        }];
        Ok(self
            .session
            .mark_read_in(&marks, created?)
            .await
            .map_err(|error| match error {
                NotStored::Read(error) => error.into(),
                error => CallError::Other(error),
            })?[0])
    }

    fn replica(&self) -> Result<Arc<Replica>, AccessError> {
        Ok(self.session.broker.serving_replica()?)
    }

    async fn turn_to_read<'a>(
        &self,
        turns: &'a Semaphore,
    ) -> Result<(SemaphorePermit<'a>, PageReservation), Declined> {
        let waiting = async {
            Some((
                turns.acquire().await.ok()?,
                self.account.reserve_answer_page(0).await,
            ))
        };
        let turn = timeout(MAX_WAIT_FOR_TURN, waiting).await.ok().flatten();
        // One read index can wake thousands of calls. Without this yield, each would read its page before the next
        // even began to wait, and later sends would queue behind all of them.
        tokio::task::yield_now().await;
        turn.ok_or(Declined::Overloaded)
    }
}

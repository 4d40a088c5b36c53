//! Serves [the calls of people who talk](wiber_protocol::chat::calls). Each takes one commit or one shared read index.

mod amending;
mod announcing;
mod deleting;
mod directory;
mod erasing;
mod error;
mod exporting;
mod extent;
mod hidden;
mod importing;
mod importing_lines;
mod labels;
mod lists;
mod markers;
mod messages;
mod news;
mod reading;
mod removals;
mod repeats;
mod reporting;
mod rooms;
mod sending;
mod summaries;
mod surveying;
mod walk;

use std::{sync::Arc, time::Duration};

use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit},
    time::timeout,
};
use wiber_protocol::chat::{
    calls::{Caller, Declined, Position, Repeated, Request, Response},
    conversation::{Mark, side_of},
    rooms::Right,
};

use self::extent::Extent;
pub use self::{directory::Titles, error::CallError, hidden::NotStored, lists::ConversationWatch};
use super::{AccessError, Session, WriteError};
use crate::{
    budget::output::{Account, PageReservation},
    replica::{Replica, leader::Leader},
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
    /// Serves a request, and adds [its work](wiber_protocol::chat::calls::Answer::cost) to `cost`.
    #[expect(clippy::too_many_lines, reason = "one arm for each request")]
    pub async fn serve(&self, request: Request, cost: &mut u64) -> Result<Response, CallError> {
        request.check().map_err(WriteError::Invalid)?;
        Ok(match request {
            Request::Send(message) => Response::Stored(Box::pin(self.send(&message, cost)).await?),
            Request::Amend(amendment) => Response::Stored(Box::pin(self.amend(&amendment, cost)).await?),
            Request::Recognise(Repeated(request)) => {
                Response::Stored(Box::pin(self.recognise(*request, cost)).await?)
            }
            Request::Read {
                topic,
                person,
                position,
            } => Response::Read(Box::pin(self.read(topic, person, &position)).await?),
            Request::Open {
                topic,
                caller,
                right,
                saved,
            } => Response::Opened(Box::pin(self.open(&topic, (&caller, right), saved)).await?),
            Request::History {
                topic,
                caller,
                start,
                epoch,
                limit,
            } => Response::History(
                Box::pin(self.history((&topic, &caller), (start, &epoch), limit, cost)).await?,
            ),
            Request::Messages(query) => Response::Messages(Box::pin(self.messages(&query, cost)).await?),
            Request::List {
                person,
                after,
                limit,
                listable,
            } => Response::List(Box::pin(self.list(person, (after, limit), &listable, cost)).await?),
            Request::Row { person, channel } => {
                Response::List(Box::pin(self.row(&person, &channel, cost)).await?)
            }
            Request::Rows { person, after } => {
                Response::Rows(Box::pin(self.personal_rows(&person, after.as_deref(), cost)).await?)
            }
            Request::Unread(query) => Response::Unread(Box::pin(self.unread(&query, cost)).await?),
            Request::UnreadTotal(person) => {
                Response::UnreadTotal(Box::pin(self.unread_total(&person, cost)).await?)
            }
            Request::Removal(person) => {
                Response::Removal(Box::pin(self.session.removals(&[person])).await?.remove(0))
            }
            Request::News { after, with_rows } => {
                Response::News(Box::pin(self.session.changes_for_gateway(after, with_rows)).await?)
            }
            Request::Add { room, person, change } => {
                Response::Joined(Box::pin(self.join(&room, &person, change)).await?)
            }
            Request::Leave { room, person, is_own } => {
                Response::Changed(Box::pin(self.leave(&room, &person, is_own)).await?)
            }
            Request::Participants {
                room,
                after,
                limit,
                user,
            } => Response::Participants(
                Box::pin(self.participants(&room, (after.as_deref(), limit), user.as_deref(), cost)).await?,
            ),
            Request::Rooms { after, limit } => {
                Response::Rooms(Box::pin(self.rooms(after.as_deref(), limit)).await?)
            }
            Request::RoomData(room) => Response::RoomData(Box::pin(self.room_data(&room)).await?),
            Request::SetRoomData { room, data } => {
                Response::Changed(Box::pin(self.set_room_data(&room, data)).await?)
            }
            Request::Set(setting) => Response::Changed(Box::pin(self.set(setting)).await?),
            Request::Block {
                blocker,
                blocked,
                holds,
                is_own,
            } => Response::Changed(Box::pin(self.block([&blocker, &blocked], holds, is_own)).await?),
            Request::Blocks { person, after, limit } => {
                Response::Blocks(Box::pin(self.blocks(&person, after.as_deref(), limit, cost)).await?)
            }
            Request::Report(report) => Response::Reported(Box::pin(self.report(&report, cost)).await?),
            Request::Delete(deletion) => Response::Changed(Box::pin(self.delete(&deletion, cost)).await?),
            Request::Erase { person, messages } => {
                Response::Erased(Box::pin(self.erase(&person, messages)).await?)
            }
            Request::Announce { queue, limit } => {
                Response::Changed(Box::pin(self.announce(&queue, limit)).await?)
            }
            Request::AnnounceEvents { queue, limit } => {
                Response::Changed(Box::pin(self.announce_events(&queue, limit)).await?)
            }
            Request::Export { person, after } => {
                Response::Exported(Box::pin(self.export(person.as_deref(), after.as_deref())).await?)
            }
            Request::Import(steps) => Response::Imported(Box::pin(self.import(steps)).await?),
            Request::ImportLines(import) => {
                Response::ImportedLines(Box::pin(self.import_lines(import)).await?)
            }
        })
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
        // The gateway has checked the user's tokens for a conversation. Any other topic must be a room.
        let caller = Caller {
            is_granted: side_of(&topic, &person).is_some(),
            person: person.clone(),
        };
        let check = async || {
            let extent = Extent::for_user(&replica, &topic, &caller, Right::Subscribe)?;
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
        if created.is_err() {
            // This node may only be behind.
            self.session.strong_replica().await?;
            created = check().await;
        }
        let marks = [Mark {
            topic,
            person,
            offset: position.offset,
        }];
        Ok(self.session.mark_read_in(&marks, created?).await?[0])
    }

    fn replica(&self) -> Result<Arc<Replica>, AccessError> {
        Ok(self.session.broker.serving_replica()?)
    }

    /// Waits for a turn to search the log. A person has one at a time, so that nobody takes all of them.
    async fn turn_to_search(
        &self,
        person: &str,
    ) -> Result<(OwnedSemaphorePermit, SemaphorePermit<'_>, PageReservation), Declined> {
        let turns = self.session.broker.search_turns.of(&person.to_owned());
        let own = timeout(MAX_WAIT_FOR_TURN, turns.acquire_owned()).await;
        let own = own.ok().and_then(Result::ok).ok_or(Declined::Overloaded)?;
        let (turn, page) = self.turn_to_read(&self.search_turns).await?;
        Ok((own, turn, page))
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

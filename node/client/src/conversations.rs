//! Direct messages between two people, the list of a person's conversations, and read markers.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use wiber_protocol::{
    chat::{
        calls::{Declined, NewMessage, Position, Request, Response},
        conversation::{ConversationPage, Mark, check_person, people_of, topic_of},
        data::Data,
        list_lines::{ConversationCommand, ConversationQuery, ConversationReply},
        rooms::check_room,
    },
    line::{LineError, check_topic},
};

use crate::{
    Client, DEFAULT_PUBLISH_DEADLINE, PublishError, Published, ReadError, RoomError,
    backoff::Backoff,
    calls::CallError,
    gathered::Batchable,
    link::Answer,
    own_connection::{ask_node, judge_reply},
    read::ReadVerdict,
    reasons::{Reason, Reasons},
    refusal::{NOT_A_ROOM, NOT_PERMITTED, UNKNOWN_SEEN, explain_answer},
    wire::Wire,
};

/// A conversation watch checks whether its node is up to date each time that this many
/// [`crate::ClientOptions::keepalive`] intervals have passed.
const KEEPALIVES_BEFORE_PROBE: u32 = 2;

/// A message from one person to another or to a room, for [`Client::send_direct`].
#[derive(Clone, Debug)]
pub struct DirectMessage {
    message: NewMessage,
    id: Option<String>,
    deadline: Duration,
}

impl DirectMessage {
    /// Creates a message. It is stored as `<from>: <text>` with the header `sender`. The prefix shows the sender even
    /// to a reader that gets no headers. Fails if a name is empty or too long, or if the text is only white space.
    pub fn new(from: &str, to: &str, text: &str) -> Result<Self, LineError> {
        Self::with_data(from, &topic_of(from, to)?, text)
    }

    /// Creates a message of a participant in a room.
    pub fn in_room(from: &str, room: &str, text: &str) -> Result<Self, LineError> {
        check_room(room)?;
        Self::with_data(from, room, text)
    }

    /// Creates a message with a text, a JSON value or bytes. `channel` is a room, or the topic of a conversation of `from`.
    pub fn with_data(from: &str, channel: &str, data: impl Into<Data>) -> Result<Self, LineError> {
        check_topic(channel).and(check_person(from))?;
        let data = data.into();
        if matches!(&data, Data::Text(text) if text.trim().is_empty()) {
            return Err(LineError::Usage("the message is empty"));
        }
        let message = NewMessage {
            topic: channel.to_owned(),
            person: from.to_owned(),
            body: data.body_from_backend(from),
            ..NewMessage::default()
        };
        Ok(Self {
            message,
            id: None,
            deadline: DEFAULT_PUBLISH_DEADLINE,
        })
    }

    /// Sends the message to another spelling of the conversation's topic.
    #[doc(hidden)]
    #[must_use]
    pub fn in_topic(mut self, topic: &str) -> Self {
        topic.clone_into(&mut self.message.topic);
        self
    }

    /// Returns the topic of the conversation.
    pub fn topic(&self) -> &str {
        &self.message.topic
    }

    /// See [`Publish::id`].
    #[must_use]
    pub fn id(mut self, id: &str) -> Self {
        self.id = Some(id.to_owned());
        self
    }

    /// See [`Publish::deadline`].
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Self {
        self.deadline = deadline;
        self
    }

    /// Names the newest offset that the sender had read when writing. The sender's marker then moves only that far, and
    /// over the sender's own messages. A repeat with the same id and offset is recognised however late it comes. If the
    /// cluster cannot tell, the error is [`crate::Refusal::UnknownSeen`].
    #[must_use]
    pub fn seen(mut self, offset: u64) -> Self {
        self.message.seen = Some(Position {
            offset,
            epoch: String::new(),
        });
        self
    }

    /// Makes the message quiet: it is stored and delivered, but is never unread or the last line of the conversation.
    #[must_use]
    pub fn quiet(mut self, is_quiet: bool) -> Self {
        self.message.is_quiet = is_quiet;
        self
    }
}

impl Client {
    /// Stores a message, and moves the sender's read marker to that message, or as far as [`DirectMessage::seen`] says.
    pub async fn send_direct(&self, message: &DirectMessage) -> Result<Published, PublishError> {
        let (until, mut new) = (Instant::now() + message.deadline, message.message.clone());
        new.id = message.id.clone().unwrap_or_else(|| self.make_id());
        let rejected = |line: &str| Err(PublishError::Rejected(explain_answer(line)));
        match Box::pin(self.send_as_person(new, until, &mut 0)).await {
            Ok(result) => result,
            Err(CallError::OldNodes) => rejected("ERR unknown"),
            Err(CallError::Declined(Declined::LostPosition | Declined::CannotTell)) => rejected(UNKNOWN_SEEN),
            Err(CallError::Declined(Declined::Denied)) => rejected(NOT_PERMITTED),
            Err(CallError::Declined(Declined::NotARoom)) => rejected(NOT_A_ROOM),
            Err(CallError::Rejected(failure)) => Err(PublishError::Rejected(failure.line)),
            Err(CallError::Unknown(reason)) => Err(PublishError::Unknown(reason)),
            Err(error) => Err(PublishError::Unavailable(error.to_string())),
        }
    }

    /// Records that `person` has read the conversation or room `topic` up to `offset`, and returns the marker's resulting
    /// offset. The marker never moves backwards or past the end. So `u64::MAX` marks everything as read, and a call is
    /// safe to repeat. Concurrent calls share one connection and one commit.
    pub async fn mark_read(&self, topic: &str, person: &str, offset: u64) -> Result<u64, ReadError> {
        let (topic, person) = (topic.to_owned(), person.to_owned());
        if people_of(&topic).is_none() {
            // Only a node knows who is in a room, and its refusal would fail all markers of a shared command.
            let position = Position {
                offset,
                epoch: String::new(),
            };
            let marked = self
                .request_as_backend(
                    Request::Read {
                        topic,
                        person,
                        position,
                    },
                    Response::marker,
                )
                .await;
            return marked.map_err(|error| match error {
                RoomError::Invalid(error) => error.into(),
                RoomError::Declined(_) => LineError::NOT_A_PARTICIPANT.into(),
                RoomError::Rejected(line) => {
                    ReadError::Rejected(line.replacen("ERR not_stored ", "ERR not_marked ", 1))
                }
                RoomError::Unconfirmed(reasons) => ReadError::Unavailable(reasons),
            });
        }
        Box::pin(self.inner.marks.ask(
            &self.inner,
            Mark {
                topic,
                person,
                offset,
            },
        ))
        .await
    }

    /// Returns one page of a person's conversations, newest first, with their last messages and unread counts.
    pub async fn conversations(&self, query: &ConversationQuery) -> Result<ConversationPage, ReadError> {
        let line = ConversationCommand::List(query.clone()).line()?.into();
        let judge = |Answer { reply, .. }| judge_reply(&reply, parse_page);
        self.inner.ask_in_turn(&line, query.consistency, judge).await
    }

    /// Returns a watch that yields one page of a person's conversations, and yields it again whenever it changes.
    pub fn watch_conversations(&self, query: &ConversationQuery) -> Result<ConversationWatch, LineError> {
        let mut probe = ConversationQuery::new(&query.person);
        probe.after = Some("0-end".to_owned());
        Ok(ConversationWatch {
            line: ConversationCommand::Watch(query.clone()).line()?,
            probe: ConversationCommand::List(probe).line()?,
            client: self.clone(),
            node: self.inner.preferred_node(),
            connection: None,
            backoff: self.inner.backoff(),
        })
    }

    /// Waits until `node` fails to answer `probe` while another node answers it, which shows that `node` is out of
    /// date. If the cluster has no majority, keeps waiting, because switching nodes would not help.
    async fn await_outdated(&self, node: usize, probe: &[u8]) -> Reason {
        loop {
            sleep(self.inner.options.keepalive * KEEPALIVES_BEFORE_PROBE).await;
            let Ok(Err(reason)) = self.ask_on_new_connection(node, probe).await else {
                continue;
            };
            let mut other = node;
            for _ in 1..self.inner.nodes.count() {
                other = self.inner.next_node_after(other);
                if matches!(self.ask_on_new_connection(other, probe).await, Ok(Ok(_))) {
                    return reason;
                }
            }
        }
    }

    /// Sends `line` on a new connection, so that waiting for the answer delays no other command.
    async fn ask_on_new_connection(&self, node: usize, line: &[u8]) -> ReadVerdict<(ConversationPage, Wire)> {
        ask_node(&self.inner, node, None, line, parse_page).await
    }
}

/// A page of conversations that is kept current; made by [`Client::watch_conversations`].
pub struct ConversationWatch {
    client: Client,
    line: Vec<u8>,
    /// A request that tests whether a node is up to date. It is a strong read of an empty page, which only an
    /// up-to-date node answers. The request needs no access right.
    probe: Vec<u8>,
    node: usize,
    /// The connection, and the task that ends when its node is outdated. A node that is behind can still send pages.
    connection: Option<(Wire, AbortOnDropHandle<Reason>)>,
    backoff: Backoff,
}

impl ConversationWatch {
    /// Returns the page. The first call returns it at once. Later calls wait until the page changes or comes from another
    /// node. [`ReadError::Unavailable`] means that no node has answered; the next call tries again.
    pub async fn next(&mut self) -> Result<ConversationPage, ReadError> {
        let (inner, mut reasons) = (&self.client.inner, Reasons::default());
        for _ in 0..=inner.nodes.count() {
            let reply = match &mut self.connection {
                Some((wire, outdated)) => tokio::select! {
                    biased;
                    reason = outdated => Err(reason.unwrap_or_else(|error| Reason::Said(error.to_string()))),
                    line = wire.next() => match line {
                        Ok(line) => judge_reply(&String::from_utf8_lossy(&line), parse_page)?,
                        Err(error) => Err(Reason::Said(error.to_string())),
                    },
                },
                None => Box::pin(self.client.ask_on_new_connection(self.node, &self.line))
                    .await?
                    .map(|(reply, wire)| {
                        let (client, node, probe) = (self.client.clone(), self.node, self.probe.clone());
                        let outdated = tokio::spawn(async move { client.await_outdated(node, &probe).await });
                        self.connection = Some((wire, AbortOnDropHandle::new(outdated)));
                        reply
                    }),
            };
            match reply {
                Ok(page) => {
                    self.backoff = inner.backoff();
                    return Ok(page);
                }
                Err(reason) => reasons.record_no_effect(self.node, reason),
            }
            (self.connection, self.node) = (None, inner.next_node_after(self.node));
            sleep(self.backoff.next()).await;
        }
        Err(ReadError::Unavailable(inner.format_reasons(&reasons)))
    }
}

fn parse_page(line: &str) -> Option<ConversationPage> {
    match ConversationReply::parse(line)? {
        ConversationReply::Page(page) | ConversationReply::Changed(page) => Some(page),
        ConversationReply::Marked(_) => None,
    }
}

impl Batchable for Mark {
    type Answer = u64;

    fn line(requests: &[Self]) -> Result<Vec<u8>, LineError> {
        ConversationCommand::Mark(requests.to_vec()).line()
    }

    fn answers(line: &str) -> Option<Vec<u64>> {
        match ConversationReply::parse(line)? {
            ConversationReply::Marked(offsets) => Some(offsets),
            _ => None,
        }
    }
}

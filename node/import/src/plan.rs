//! Checks the lines of an import against each other, and turns them into its steps (`wiber_protocol::chat::import`).
//!
//! The file gives edits and reactions no offsets. Each takes the next offset that no message has, and so the same file
//! always gives the same steps. The plan keeps the participants of one chat, and the name of each.

mod chat;

use std::{
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use anyhow::{Context as _, bail, ensure};
use wiber_protocol::chat::{
    conversation::{people_of, topic_of},
    import::{Place, Step, StepKind, check_chat},
};

use self::chat::OpenChat;
use crate::{
    lines::{self, Line},
    spool::Spool,
};

const MISSING_PAGE: &str =
    "a chat lacks a page of its export; pass all of its pages together, or use `wiber chats import`";

/// Takes the steps of a plan.
pub trait Steps {
    fn add(&mut self, step: Step) -> impl Future<Output = anyhow::Result<()>>;

    /// Lets the next step begin another log entry.
    fn end_entry(&mut self) -> impl Future<Output = anyhow::Result<()>>;
}

/// A line that has passed all checks.
pub struct CheckedLine(Checked);

enum Checked {
    Nothing,
    Chat(Box<OpenChat>),
    Message(chat::CheckedMessage),
    Block(Step),
}

/// A row that the import moves to the top of its lists, in the order of this type. Of two rows with the same `order`, a
/// list shows the lower name first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    order: i64,
    channel: Reverse<Arc<str>>,
    person: Option<Arc<str>>,
}

pub struct Plan {
    chat: Option<Box<OpenChat>>,
    /// A chat whose first line has a mistake. Its other lines are checked only by themselves.
    broken_chat: Option<String>,
    /// The number of the line with which each chat has begun.
    begun: BTreeMap<Arc<str>, u64>,
    ranks: Vec<Rank>,
    /// The edits and reactions of `chat` that have no offset yet.
    amendments: Box<dyn Spool>,
    is_export_open: bool,
    /// Whether the last line was the end of a page within a chat.
    is_paused: bool,
    now_ms: i64,
    pub messages: u64,
}

impl Plan {
    pub fn new(now_ms: i64, amendments: Box<dyn Spool>) -> Self {
        Self {
            chat: None,
            broken_chat: None,
            begun: BTreeMap::new(),
            ranks: Vec::new(),
            amendments,
            is_export_open: false,
            is_paused: false,
            now_ms,
            messages: 0,
        }
    }

    pub fn chats(&self) -> u64 {
        self.begun.len() as u64
    }

    /// Fails with the mistake of the line `number`. Otherwise [`Self::add`] must follow.
    pub fn check(&mut self, number: u64, text: &str) -> anyhow::Result<CheckedLine> {
        let now_ms = self.now_ms;
        let is_export = self.is_export_open;
        let line = Line::parse(text)?;
        let was_paused = std::mem::replace(&mut self.is_paused, matches!(line, Line::Pause));
        ensure!(was_paused == matches!(line, Line::Resume), MISSING_PAGE);
        let checked = match line {
            Line::Pause | Line::Resume => Checked::Nothing,
            Line::Start => {
                let was_open = std::mem::replace(&mut self.is_export_open, true);
                ensure!(
                    !was_open,
                    "the export before this line is not whole; export again"
                );
                Checked::Nothing
            }
            Line::End => {
                self.is_export_open = false;
                Checked::Nothing
            }
            Line::Room(line) => self.check_chat(number, line, true)?,
            Line::Conversation(line) => self.check_chat(number, line, false)?,
            Line::Participant(line) => {
                if let Some(chat) = self.open_chat(&line.channel.0)? {
                    chat.add_participant(line)?;
                }
                Checked::Nothing
            }
            Line::Message(line) => match self.open_chat(&line.channel.0)? {
                Some(chat) => {
                    // A backend may have published under any name, and its export must be accepted.
                    if !is_export {
                        chat.check_people(&line)?;
                    }
                    Checked::Message(chat.check_message(line, now_ms)?)
                }
                None => Checked::Nothing,
            },
            Line::Block(lines::Block { user, other, .. }) => {
                let channel = topic_of(&user.0, &other.0).map_err(chat::mistake)?.into();
                let kind = StepKind::Block {
                    blocker: user.0.into(),
                    blocked: other.0.into(),
                };
                kind.check().map_err(chat::mistake)?;
                Checked::Block(Step { channel, kind })
            }
        };
        Ok(CheckedLine(checked))
    }

    fn check_chat(&mut self, number: u64, line: lines::Chat, is_room: bool) -> anyhow::Result<Checked> {
        self.broken_chat = Some(line.channel.0.clone());
        let channel: Arc<str> = line.channel.0.as_str().into();
        check_chat(&channel).map_err(chat::mistake).context("`channel`")?;
        ensure!(
            is_room == people_of(&channel).is_none(),
            "`channel`: a conversation is named dm:<name>:<name>, and a room is not"
        );
        ensure!(is_room || line.data.is_none(), "only a room has `data`");
        if let Some(first) = self.begun.get(&channel) {
            bail!("{channel} has begun in line {first} already; all lines of a chat must stand together");
        }
        let chat = OpenChat::new(channel.clone(), line)?;
        self.begun.insert(channel, number);
        self.broken_chat = None;
        Ok(Checked::Chat(Box::new(chat)))
    }

    /// Returns `None` if the chat's first line had a mistake.
    fn open_chat(&mut self, channel: &str) -> anyhow::Result<Option<&mut OpenChat>> {
        if self.broken_chat.as_deref() == Some(channel) {
            return Ok(None);
        }
        let chat = self.chat.as_deref_mut().filter(|chat| *chat.channel == *channel);
        let channel = channel.replace(char::is_control, " ");
        let misplaced = || {
            format!(
                "this line must follow the line of the type room or conversation for {channel}, before any other chat begins"
            )
        };
        chat.map(Some).with_context(misplaced)
    }

    pub async fn add(&mut self, line: CheckedLine, steps: &mut impl Steps) -> anyhow::Result<()> {
        match line.0 {
            Checked::Nothing => Ok(()),
            Checked::Block(step) => steps.add(step).await,
            Checked::Chat(chat) => {
                self.close_chat(steps).await?;
                self.chat = Some(chat);
                Ok(())
            }
            Checked::Message(message) => {
                self.messages += 1;
                let chat = self.chat.as_mut().context("a line was checked by another plan")?;
                chat.add_message(message, &mut *self.amendments, steps).await
            }
        }
    }

    async fn close_chat(&mut self, steps: &mut impl Steps) -> anyhow::Result<()> {
        if let Some(chat) = self.chat.take() {
            self.ranks.extend(chat.ranks());
            chat.end(&mut *self.amendments, steps).await?;
        }
        Ok(())
    }

    /// Fails if the file is an export without its last line, or ends within a chat.
    pub fn check_end(&self) -> anyhow::Result<()> {
        ensure!(!self.is_paused, MISSING_PAGE);
        ensure!(
            !self.is_export_open,
            "the export is not whole, because its last line is missing; export again"
        );
        Ok(())
    }

    /// Ends the last chat, and gives each its place in the lists.
    pub async fn finish(&mut self, steps: &mut impl Steps) -> anyhow::Result<()> {
        self.close_chat(steps).await?;
        steps.end_entry().await?;
        self.ranks.sort_unstable();
        let last_ranks: BTreeMap<_, _> = self
            .ranks
            .iter()
            .enumerate()
            .map(|(at, rank)| (&rank.channel.0, at))
            .collect();
        // Those who have a row in the current entry. A room can concern anybody.
        let mut people = BTreeSet::new();
        for (
            at,
            Rank {
                channel: Reverse(channel),
                person,
                ..
            },
        ) in self.ranks.iter().enumerate()
        {
            let concerned: Vec<_> = match person {
                Some(person) => vec![(**person).into()],
                None => people_of(channel).map_or_default(Vec::from),
            };
            if concerned.is_empty() || concerned.iter().any(|name| people.contains(name)) {
                steps.end_entry().await?;
                people.clear();
            }
            let kind = StepKind::Place(Place {
                person: person.clone(),
                is_last: last_ranks[channel] == at,
            });
            steps
                .add(Step {
                    channel: channel.clone(),
                    kind,
                })
                .await?;
            if concerned.is_empty() {
                steps.end_entry().await?;
            }
            people.extend(concerned);
        }
        steps.end_entry().await
    }
}

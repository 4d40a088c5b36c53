//! The gateway's answers about people: search results, one person, the reports, and the chat's health.

use serde::{Deserialize, Serialize};
use wiber_protocol::chat::directory::{FoundRoom, PersonFacts};

use crate::console::RefusalCount;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FoundNames {
    /// At most 50 people. Names that begin with the text come first.
    pub people: Vec<FoundPerson>,
    pub has_more_people: bool,
    /// At most 50 rooms.
    pub rooms: Vec<FoundRoom>,
    pub has_more_rooms: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct FoundPerson {
    pub name: String,
    /// The person's open sockets on all gateways.
    pub sockets: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct Person {
    /// The person's open sockets on all gateways.
    pub sockets: u64,
    pub facts: PersonFacts,
    /// What the person has stored through this gateway within a day. `null` without a port for users.
    pub today_bytes: Option<u64>,
    /// What one user may store in a day.
    pub budget_bytes: Option<u64>,
    /// One page of the person's conversations and rooms, newest first.
    pub chats: Vec<ChatOfPerson>,
    /// The `after` of the next page.
    pub next_after: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChatOfPerson {
    pub topic: String,
    /// The other person. Empty for a room.
    pub with: String,
    /// The number of a room's participants.
    pub participants: Option<u64>,
    pub title: Option<String>,
    /// The newest message.
    pub last: Option<ShownMessage>,
}

/// What kind of chat a topic is.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChatKind {
    pub topic: String,
    pub is_room: bool,
    pub title: Option<String>,
}

/// The start of a message.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ShownMessage {
    pub offset: u64,
    pub user: Option<String>,
    /// In Unix milliseconds.
    pub at_ms: i64,
    /// `null` for the role `look`.
    pub text: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OpenReports {
    /// The queue that has the reports.
    pub queue: String,
    pub reports: Vec<OpenReport>,
    /// The number of jobs that were passed over, because they are named `report` and have other data.
    pub unreadable: u64,
    /// The `next` of the following page.
    pub next: Option<String>,
}

/// A report whose job has not ended, or is dead.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct OpenReport {
    /// The id of its job. Empty for the role `look`.
    pub id: String,
    pub serial: Option<u64>,
    /// When the report was made, in Unix milliseconds.
    pub at_ms: i64,
    pub reporter: String,
    /// `null` for the role `look`.
    pub reason: Option<String>,
    pub channel: String,
    pub is_room: bool,
    /// The room's title. `null` for the role `look`.
    pub title: Option<String>,
    /// The reported message as it was sent, and after each of its newest edits.
    pub versions: Vec<ShownMessage>,
    /// The number of edits between these, which only the job has.
    pub older_edits: u64,
    /// Whether the message is still stored. `null` if its chat cannot be read now.
    pub is_stored: Option<bool>,
    /// The messages around it as they are now, oldest first.
    pub context: Vec<ShownMessage>,
}

/// How the users' port of one gateway is doing.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(schemars::JsonSchema))]
pub struct ChatHealth {
    /// The users who are connected now.
    pub users: u64,
    /// The messages that they have stored in the last minute.
    pub messages: u64,
    /// The mean time from the arrival of these messages to their confirmation.
    pub mean_delay_us: u64,
    pub max_delay_us: u64,
    /// The refusals of the last minute. The most frequent cause comes first.
    pub refusals: Vec<RefusalCount>,
}

//! The *labels* of a row of the list: a room's data, such as its title, and a person's settings for one chat.

use std::sync::Arc;

pub use crate::chat::{json::Json, update::SettingsChange};
use crate::{
    chat::{
        conversation::Conversation,
        portable::{check_keys, check_portable},
        rooms::Participation,
    },
    codec::Compact,
    line::{LineError, words::ensure},
    wire,
};

pub const MAX_ROOM_DATA_BYTES: usize = 1 << 10;
pub const MAX_OWN_BYTES: usize = 256;

impl Json {
    /// Checks the `data` of a room.
    pub fn check_as_room_data(&self) -> Result<(), LineError> {
        let rule = "a room's `data` has at most 1024 bytes and 64 levels";
        check_keys(self.as_str().as_bytes())?;
        ensure(self.fits(MAX_ROOM_DATA_BYTES), LineError::Usage(rule))
    }

    /// Checks the `own` of a person's settings.
    pub fn check_as_own(&self) -> Result<(), LineError> {
        let rule = "`own` has at most 256 bytes and 64 levels";
        check_keys(self.as_str().as_bytes())?;
        ensure(self.fits(MAX_OWN_BYTES), LineError::Usage(rule))
    }

    fn fits(&self, max_bytes: usize) -> bool {
        self.counted_bytes() <= max_bytes
            && check_portable(self.as_str().as_bytes()).is_ok()
            && !self.as_str().contains('\n')
    }
}

/// What one person has set for one conversation or room.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub muted: bool,
    /// The row is hidden while no message lies after this offset.
    pub hidden_at: Option<u64>,
    pub own: Option<Json>,
}

impl Settings {
    /// `line` is the offset of the chat's newest message that is not quiet.
    pub fn is_hidden(&self, line: u64) -> bool {
        self.hidden_at.is_some_and(|end| line <= end)
    }

    /// Returns the settings after `change`, in a chat whose newest offset is `end`.
    #[must_use]
    pub fn with(&self, change: &SettingsChange, end: u64) -> Self {
        Self {
            muted: change.muted.unwrap_or(self.muted),
            hidden_at: change.hidden.map_or(self.hidden_at, |hides| hides.then_some(end)),
            own: change.own.as_ref().unwrap_or(&self.own).clone(),
        }
    }
}

impl SettingsChange {
    pub fn check(&self) -> Result<(), LineError> {
        self.own.iter().flatten().try_for_each(Json::check_as_own)
    }
}

/// A change of labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelEvent {
    pub topic: Arc<str>,
    /// The topic's newest offset at that time.
    pub end: u64,
    /// A person's new settings. `None` if the row has changed for everybody.
    pub settings: Option<(Arc<str>, Settings)>,
}

/// What all people's rows of one chat need for their labels.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChatLabel {
    pub topic: Arc<str>,
    /// See [`Settings::is_hidden`].
    pub line: u64,
    pub data: Option<Json>,
}

impl ChatLabel {
    /// Labels the row of a person with these settings.
    pub fn apply(&self, settings: Option<&Settings>, row: &mut Conversation) {
        row.data.clone_from(&self.data);
        if let Some(settings) = settings {
            row.muted = settings.muted;
            row.hidden = settings.is_hidden(self.line);
            row.own.clone_from(&settings.own);
        }
    }
}

/// The labels in a page of news.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Labels {
    pub events: Vec<LabelEvent>,
    /// For each chat that the page describes and that has labels, sorted by topic.
    pub chats: Vec<ChatLabel>,
}

/// A page of what a gateway keeps of a person who follows their news.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PersonalRows {
    pub participations: Vec<(Arc<str>, Participation)>,
    pub settings: Vec<(Arc<str>, Settings)>,
    pub next_after: Option<String>,
}

wire! { Compact:
    struct Settings { muted, hidden_at, own }
    struct LabelEvent { topic, end, settings }
    struct ChatLabel { topic, line, data }
    struct Labels { events, chats }
    struct PersonalRows { participations, settings, next_after }
}

//! The chats whose import has not finished.

use std::sync::Arc;

use wiber_protocol::{codec::Compact, wire};

use super::Rooms;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ImportPhase {
    /// The chat takes only imported records.
    Filling,
    /// The chat had the newest offset `end` when it was complete, and waits for its place in the lists.
    Filled { end: u64 },
}

wire! { Compact: enum ImportPhase { 0 => Filling, 1 => Filled { end } } }

impl Rooms {
    pub fn import_phase(&self, chat: &str) -> Option<ImportPhase> {
        self.imports.get(chat).copied()
    }

    #[inline]
    pub fn is_filling(&self, chat: &str) -> bool {
        self.import_phase(chat) == Some(ImportPhase::Filling)
    }

    pub(crate) fn set_import_phase(&mut self, chat: &Arc<str>, phase: Option<ImportPhase>) {
        match phase {
            Some(phase) => self.imports.insert(chat.clone(), phase),
            None => _ = self.imports.remove(chat),
        }
    }
}

//! Gives the tour access to the conversation on the Cluster page.

use leptos::prelude::*;

use super::Context;

/// The conversation that the page shows. Holds `None` while the conversation loads. Also holds `None` for the role
/// `look`, which is not allowed to read messages.
#[derive(Clone, Copy, Default)]
pub struct OpenConversation(RwSignal<Option<Context>>);

impl OpenConversation {
    pub(super) fn register(context: Context) {
        if let Some(Self(open)) = use_context() {
            Effect::new(move |_| open.set(Some(context)));
        }
    }

    pub fn topic(self) -> Option<String> {
        self.0.get()?.convo.try_get_value()
    }

    /// Returns two facts about the messages that this page sent: the offset of the newest stored message, and whether
    /// any message is still unconfirmed.
    pub fn sent_messages_state(self) -> Option<(Option<u64>, bool)> {
        let transcript = self.0.get()?.transcript;
        transcript.try_with(|transcript| (transcript.newest_own_offset(), transcript.has_unsent()))
    }

    /// Puts `text` into the message box, unless the user has written something there.
    pub fn prefill_draft(self, text: &str) {
        if let Some(context) = self.0.get_untracked() {
            context.draft.update(|draft| {
                if draft.trim().is_empty() {
                    text.clone_into(draft);
                }
            });
        }
    }
}

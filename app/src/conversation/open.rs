//! Gives the figure access to the conversation on the Cluster page.

use leptos::prelude::*;

use super::{Context, state::KnownMessage};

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

    /// Returns the message `id` of `topic`, if the page shows it.
    pub fn message(self, topic: &str, id: &str) -> Option<KnownMessage> {
        let transcript = self
            .0
            .get()
            .filter(|_| self.topic().as_deref() == Some(topic))?
            .transcript;
        transcript.try_with(|transcript| transcript.message(id))?
    }

    /// Returns the oldest message that this page is still sending, or else the newest one that it has sent.
    pub fn newest_sent(self) -> Option<KnownMessage> {
        let context = self.0.get()?;
        let name = context.sender.try_get()?;
        (context.transcript)
            .try_with(|transcript| transcript.message(transcript.current_own_id(name.trim())?))?
    }
}

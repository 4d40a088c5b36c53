//! What a messenger derives from all messages on the screen: short Lamport times, and where the unread ones begin.

use leptos::prelude::*;
use wiber_api::service::MessageView;
use wiber_protocol::chat::conversation::split_sender;

use super::{Context, delivery::OWN_ID_PREFIX};
use crate::{reactive::memo, timeline::numbering::Numbering};

/// A messenger's Lamport times count on from a round number after each pause of this many ticks.
const PAUSE_TICKS: u64 = 1_000;

#[derive(Clone, Copy)]
pub(super) struct Marks {
    pub numbering: Memo<Numbering>,
    /// The offset of the first message that was unread when the conversation was opened.
    pub first_unread: Memo<Option<u64>>,
}

impl Marks {
    pub(super) fn new(Context { transcript, seat, .. }: Context) -> Self {
        let numbering = memo(move || {
            let transcript = transcript.read();
            Numbering::with_jumps_from(PAUSE_TICKS, transcript.stored().map(|view| view.logical_time))
        });
        let first_unread = memo(move || {
            let (read, person) = (seat?.unread_after.get()?, seat?.person.read_value());
            let transcript = transcript.read();
            let mut later = transcript
                .stored()
                .filter(|view| view.offset > read && !view.quiet);
            let is_own = |view: &MessageView| {
                split_sender(&view.text, &view.topic, view.sender.as_deref()).0 == Some(&person)
            };
            Some(later.find(|view| !is_own(view))?.offset)
        });
        if let Some(seat) = seat {
            let has_users = memo(move || {
                transcript
                    .read()
                    .stored()
                    .any(|view| !view.is_event() && !view.message_id.starts_with(OWN_ID_PREFIX))
            });
            Effect::new(move |_| has_users.get().then(|| seat.has_users.set(true)));
        }
        Self {
            numbering,
            first_unread,
        }
    }
}

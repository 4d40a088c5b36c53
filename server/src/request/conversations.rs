//! The request for a person's conversations, which a route and a WebSocket share.

use schemars::JsonSchema;
use wiber_api::role::UserRole;
use wiber_client::{ConversationPage, ConversationQuery};
use wiber_protocol::{
    chat::conversation::{DEFAULT_CONVERSATIONS, MAX_CONVERSATIONS, check_person},
    line::check_topic,
};

use super::from_params;

#[derive(JsonSchema)]
pub(crate) struct ConversationsQuery {
    /// Whose conversations to list. Required.
    person: String,
    /// Lists only this conversation or room.
    topic: Option<String>,
    /// The `next_after` of the previous page.
    after: Option<String>,
    /// Maximum number of conversations. The default is 20.
    #[schemars(range(min = 1, max = 200))]
    limit: u64,
}

from_params!(ConversationsQuery {
    person: checked(check_person) => given,
    topic: checked(check_topic),
    after: text(),
    limit: number_in(1..=MAX_CONVERSATIONS).unwrap_or(DEFAULT_CONVERSATIONS),
});

impl From<ConversationsQuery> for ConversationQuery {
    fn from(asked: ConversationsQuery) -> Self {
        let mut query = Self::new(asked.person);
        (query.topic, query.after, query.limit) = (asked.topic, asked.after, asked.limit);
        query.rooms = true;
        query
    }
}

/// Removes each conversation's last message if `role` is `look`, because that role must not see message contents.
pub(crate) fn redact_for_role(role: UserRole, mut page: ConversationPage) -> ConversationPage {
    for conversation in &mut page.conversations {
        conversation.last.take_if(|_| role == UserRole::Look);
        conversation.own.take_if(|_| role == UserRole::Look);
        conversation.data.take_if(|_| role == UserRole::Look);
    }
    page
}

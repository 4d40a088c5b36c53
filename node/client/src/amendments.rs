//! Edits and reactions, and pages of messages that show them.

use wiber_protocol::chat::{
    calls::{Amendment, MessagesQuery, Request, Response, Stored},
    message::MessagePage,
};

use crate::{Client, RoomError};

impl Client {
    /// Edits a message, or adds or takes back a reaction. An empty [`Amendment::id`] is replaced by a new one.
    ///
    /// ```no_run
    /// # async fn example(client: wiber_client::Client) -> Result<(), wiber_client::RoomError> {
    /// use wiber_client::Amendment;
    ///
    /// client.amend(Amendment::edit("dm:ada:bob", 7, "Lunch at one?")).await?;
    /// client.amend(Amendment::react("dm:ada:bob", 7, "bob", "👍", true)).await?;
    /// # Ok(()) }
    /// ```
    pub async fn amend(&self, mut amendment: Amendment) -> Result<Stored, RoomError> {
        let has_id = !amendment.id.is_empty();
        if !has_id {
            amendment.id = self.make_id();
        }
        let mut stored = self
            .request_as_backend(Request::Amend(amendment), Response::stored)
            .await?;
        // With a new id, only this call's own first attempt can have stored the record.
        stored.duplicate &= has_id;
        Ok(stored)
    }

    /// Returns a page of a conversation or a room as people see it: each message with its newest data and its reactions,
    /// and no quiet records.
    pub async fn messages(&self, query: MessagesQuery) -> Result<MessagePage, RoomError> {
        self.request_as_backend(Request::Messages(query), Response::messages)
            .await
    }
}

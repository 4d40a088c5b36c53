//! Wiber's own remote calls, which clients send with the command `rpc`. Their arguments and results are JSON in both
//! encodings.

use serde::Serialize;
use wiber_protocol::chat::calls::{Asked, Request, Response};

use super::Session;
use crate::app_port::{
    check::Turn,
    news::Row,
    publication::stored_publication,
    refusal::Refusal,
    store::admit_call,
    user::User,
    wire::{Codec, command::Rpc, reply::Publication},
};

#[derive(Serialize)]
struct ListResult<'a> {
    conversations: Vec<Row<'a>>,
    next_after: Option<String>,
    unread_total: u64,
}

#[derive(Serialize)]
struct RowResult<'a> {
    conversation: Option<Row<'a>>,
}

#[derive(Serialize)]
struct HistoryResult {
    publications: Vec<Publication>,
    offset: u64,
    epoch: String,
    more: bool,
}

impl Session {
    pub(super) async fn call(&self, user: &User, rpc: &Rpc, turn: &Turn) -> Result<Vec<u8>, Refusal> {
        let store = &self.port.store;
        let json = match admit_call(user, rpc)? {
            Asked::Message(draft) => serde_json::to_vec(&store.send(user, draft, turn).await?),
            Asked::Typing(typing) => {
                let is_plain = self.channel(&typing.channel).is_plain;
                store.typing(user, typing, is_plain).await?;
                Ok(b"{}".to_vec())
            }
            Asked::Request(request) => Box::pin(self.answer_request(user, request, turn)).await?,
        };
        Ok(json.expect("an answer has only valid JSON"))
    }

    /// Serves a request. Rows and publications get the form that they have elsewhere on this port.
    async fn answer_request(
        &self,
        user: &User,
        request: Request,
        turn: &Turn,
    ) -> Result<serde_json::Result<Vec<u8>>, Refusal> {
        let is_one_row = matches!(request, Request::Row { .. });
        let channel = match &request {
            Request::History { topic, .. } => topic.clone(),
            _ => String::new(),
        };
        Ok(match self.port.store.serve(user, request, turn).await? {
            Response::List(page) => {
                let mut rows = page.rows.iter().filter_map(|row| Row::for_user(row, user));
                if is_one_row {
                    serde_json::to_vec(&RowResult {
                        conversation: rows.next(),
                    })
                } else {
                    serde_json::to_vec(&ListResult {
                        conversations: rows.collect(),
                        next_after: page.next_after,
                        unread_total: page.unread_total,
                    })
                }
            }
            Response::History(page) => serde_json::to_vec(&HistoryResult {
                publications: (page.messages.iter())
                    .map(|record| stored_publication(Codec::Json, &channel, record))
                    .collect(),
                offset: page.high_watermark,
                epoch: page.epoch.to_string(),
                more: page.may_have_more,
            }),
            response => serde_json::to_vec(&response),
        })
    }
}
